//! Creates the client for the node's own storage from the `s3` section, and opens buckets by name. The storage is an S3
//! server, a directory with one folder for each bucket, or absent.

mod exclusive;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use rhio_blobs::bucket::folder::{FolderBucket, FolderRoot, root};
use rhio_blobs::bucket::s3::{ConditionGuard, S3Config, S3Credentials, S3Login, S3Server, S3Stats, WriteOptions};
use rhio_blobs::bucket::{Bucket, BucketError};
use rhio_core::settings::router;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

pub use exclusive::ExclusiveScopes;

/// The timeout for listing all buckets, and for a file system that hangs.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The local buckets. Clones share one client, which can outlive a router.
#[derive(Clone, Debug)]
pub struct Buckets(Option<Backend>, Arc<ExclusiveScopes>);

#[derive(Clone, Debug)]
enum Backend {
    Server(S3Server, Writes),
    Folder(FolderRoot),
}

/// What applies to the writes to every bucket of a server.
#[derive(Clone, Debug)]
struct Writes {
    options: WriteOptions,
    guard: Arc<ConditionGuard>,
}

/// The part of a bucket that a publication or subscription needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BucketUse {
    /// Checks list only this key prefix, because the S3 access policy may deny everything outside it.
    pub prefix: String,
    /// Objects are written there.
    pub is_written: bool,
}

impl Buckets {
    /// Creates the client without sending a request. Fails as [`server`] does.
    pub fn open(s3: Option<&router::S3>) -> Result<Self> {
        let exclusive = Arc::new(ExclusiveScopes::default());
        let backend = |s3: &router::S3| match &s3.endpoint {
            router::S3Endpoint::Folder(path) => Ok(Backend::Folder(FolderRoot::open(path))),
            router::S3Endpoint::Server(endpoint) => {
                let guard = Arc::new(ConditionGuard::new(Arc::<ExclusiveScopes>::clone(&exclusive)));
                Ok(Backend::Server(server(s3, endpoint)?, Writes { options: write_options(s3), guard }))
            }
        };
        let backend: Result<_> = s3.map(backend).transpose();
        Ok(Self(backend?, exclusive))
    }

    /// The keys that are changed even if the server enforces no condition.
    pub fn exclusive(&self) -> &ExclusiveScopes {
        &self.1
    }

    pub(crate) fn are_folders(&self) -> bool {
        matches!(self.0, Some(Backend::Folder(_)))
    }

    pub fn folder(&self, name: &str) -> Option<FolderBucket> {
        let Some(Backend::Folder(root)) = &self.0 else { return None };
        root.bucket(name).ok()
    }

    /// The names of all buckets that an entry could name. Fails unless the list is complete.
    pub async fn names(&self) -> Result<BTreeSet<String>, Diagnostic> {
        match self.0.as_ref().ok_or_else(no_s3)? {
            Backend::Server(server, _) => server_names(server).await,
            Backend::Folder(folder) => in_root(folder.path(), "list", root::names).await,
        }
    }

    /// Like [`names`](Self::names), but does not open a directory, which would delete a daemon's temporary files.
    pub async fn names_at(s3: Option<&router::S3>) -> Result<BTreeSet<String>, Diagnostic> {
        if let Some(router::S3Endpoint::Folder(path)) = s3.map(|s3| &s3.endpoint) {
            return in_root(path, "list", root::names).await;
        }
        let unusable = |error| Diagnostic::new(ErrorCode::BucketUnavailable, format!("{error:#}"));
        Self::open(s3).map_err(unusable)?.names().await
    }

    /// The path and the identity of the directory that holds the buckets. `None` for an S3 server.
    pub(crate) async fn root(&self) -> Result<Option<(&Path, String)>, Diagnostic> {
        let Some(Backend::Folder(folder)) = &self.0 else { return Ok(None) };
        Ok(Some((folder.path(), in_root(folder.path(), "open", root::identity).await?)))
    }

    /// Creates a bucket, unless it exists and can be listed under `prefix`.
    pub(crate) async fn create(&self, name: &str, prefix: &str) -> Result<(), Diagnostic> {
        match self.0.as_ref().ok_or_else(no_s3)? {
            Backend::Server(server, _) => {
                let bucket = server.bucket(name).map_err(|error| invalid(&error))?.with_prefix(prefix);
                let action = format!("create bucket '{name}' (s3:CreateBucket)");
                bucket.create().await.map_err(|error| failed(&action, &error, ErrorCode::BucketNotCreated))
            }
            Backend::Folder(folder) => {
                let name = name.to_owned();
                in_root(folder.path(), &format!("create '{name}' in"), move |path| root::create(path, &name)).await
            }
        }
    }

    /// A bucket, which need not exist. Fails if the configuration has no `s3`, or the name is invalid.
    pub fn find(&self, name: &str) -> Result<Arc<dyn Bucket>, Diagnostic> {
        self.find_in(name, "")
    }

    /// Like [`find`](Self::find), but listings, access checks and rhio's test writes stay within a key prefix.
    pub fn find_in(&self, name: &str, prefix: &str) -> Result<Arc<dyn Bucket>, Diagnostic> {
        Ok(match &self.0 {
            None => return Err(no_s3()),
            Some(Backend::Server(server, Writes { options, guard })) => {
                let bucket = server.bucket(name).map_err(|error| invalid(&error))?;
                Arc::new(bucket.with_options(options.clone()).with_prefix(prefix).with_guard(Arc::clone(guard)))
            }
            Some(Backend::Folder(root)) => {
                Arc::new(root.bucket(name).map_err(|error| invalid(&error))?.with_prefix(prefix))
            }
        })
    }

    /// Checks that a bucket can be listed, and a folder written, as its uses need. An S3 bucket that was listed within
    /// `max_age` costs no request; `None` ignores earlier results.
    pub async fn check(&self, name: &str, uses: &[BucketUse], max_age: Option<Duration>) -> Result<(), Diagnostic> {
        let count = match self.listing_age(name).zip(max_age) {
            Some((age, max_age)) if age < max_age => 0,
            // No request has failed since, so one prefix stands for all.
            Some(_) => 1,
            None => uses.len(),
        };
        for BucketUse { prefix, is_written } in uses.iter().take(count) {
            self.find_in(name, prefix)?.check().await.map_err(|error| Diagnostic::from(&error))?;
            if *is_written && let Some(folder) = self.folder(name) {
                folder.with_prefix(prefix).check_writable().await.map_err(|error| Diagnostic::from(&error))?;
            }
        }
        Ok(())
    }

    /// Whether an S3 bucket was listed this recently, and no request to it has failed since. Never so for a folder.
    pub fn is_listed_within(&self, name: &str, max_age: Duration) -> bool {
        self.listing_age(name).is_some_and(|age| age < max_age)
    }

    fn listing_age(&self, name: &str) -> Option<Duration> {
        let Some(Backend::Server(server, _)) = &self.0 else { return None };
        server.last_listed(name).map(|at| at.elapsed())
    }

    /// Whether a bucket keeps deleted versions. A folder does not.
    pub async fn has_versioning(&self, name: &str) -> Result<bool, BucketError> {
        let Some(Backend::Server(server, _)) = &self.0 else { return Ok(false) };
        server.bucket(name).map_err(|error| BucketError::Unsuitable(error.to_string()))?.is_versioned().await
    }

    /// The S3 client's request counters. `None` without an S3 server.
    pub fn stats(&self) -> Option<S3Stats> {
        let Some(Backend::Server(server, _)) = &self.0 else { return None };
        Some(server.stats())
    }

    /// Signs further requests with these keys; without any, with those of the AWS credential chain.
    pub fn set_credentials(&self, keys: Option<&router::S3Credentials>) {
        if let Some(Backend::Server(server, _)) = &self.0 {
            server.set_login(&login(keys));
        }
    }
}

fn no_s3() -> Diagnostic {
    Diagnostic::new(ErrorCode::NoS3, "the configuration has no 's3' section")
}

fn invalid(error: &dyn std::error::Error) -> Diagnostic {
    Diagnostic::new(ErrorCode::BucketName, error.to_string())
}

/// A denial keeps its own code, and other errors get `code`.
fn failed(action: &str, error: &BucketError, code: ErrorCode) -> Diagnostic {
    match error {
        BucketError::Forbidden { reason, .. } => Diagnostic::new(error.into(), format!("failed to {action}: {reason}")),
        BucketError::Unavailable { reason, .. } => Diagnostic::new(code, format!("failed to {action}: {reason}")),
        _ => Diagnostic::new(code, format!("failed to {action}: {error}")),
    }
}

async fn server_names(server: &S3Server) -> Result<BTreeSet<String>, Diagnostic> {
    let code = ErrorCode::BucketUnavailable;
    match timeout(TIMEOUT, server.bucket_names()).await {
        Ok(names) => names.map_err(|error| failed("list buckets (s3:ListAllMyBuckets)", &error, code)),
        Err(_) => Err(Diagnostic::new(code, format!("listing buckets timed out after {} s", TIMEOUT.as_secs()))),
    }
}

/// Runs a blocking operation on the directory that holds the buckets.
async fn in_root<T: Send + 'static>(
    path: &Path,
    action: &str,
    operation: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
) -> Result<T, Diagnostic> {
    // Patterns poll, so a file system that hangs would otherwise take one more thread with each timeout.
    static THREADS: Semaphore = Semaphore::const_new(8);
    let owned = path.to_owned();
    let running = async {
        let permit = THREADS.acquire().await;
        let task = spawn_blocking(move || {
            let _permit = permit;
            operation(&owned)
        });
        task.await.unwrap_or_else(|error| Err(error.into()))
    };
    timeout(TIMEOUT, running).await.unwrap_or_else(|elapsed| Err(elapsed.into())).map_err(|error| {
        Diagnostic::new(ErrorCode::BucketRoot, format!("failed to {action} '{}': {error}", path.display()))
    })
}

/// Creates the client for an endpoint, with the other settings from `s3`, and sends no request. Fails if `s3.ca` cannot
/// be read, or the endpoint is invalid.
pub fn server(s3: &router::S3, endpoint: &str) -> Result<S3Server> {
    let read = |path: &Path| std::fs::read(path).with_context(|| format!("failed to read 's3.ca' {}", path.display()));
    let config = S3Config {
        login: login(s3.credentials.as_ref()),
        path_style: s3.path_style,
        ca_pem: s3.ca.as_deref().map(read).transpose()?,
        ..S3Config::new(endpoint, s3.region.clone())
    };
    S3Server::connect(config).context("failed to create the S3 client from the 's3' section")
}

fn write_options(s3: &router::S3) -> WriteOptions {
    let mut options = WriteOptions::default();
    options.encryption.clone_from(&s3.encryption);
    options.kms_key_id.clone_from(&s3.kms_key_id);
    options.storage_class.clone_from(&s3.storage_class);
    options.part_size = s3.part_size;
    options
}

fn login(keys: Option<&router::S3Credentials>) -> S3Login {
    keys.map_or_else(S3Login::surroundings, |keys| {
        S3Login::Keys(S3Credentials {
            access_key: keys.access_key.clone(),
            secret_key: keys.secret_key.expose().to_owned(),
            session_token: keys.session_token.as_ref().map(|token| token.expose().to_owned()),
        })
    })
}
