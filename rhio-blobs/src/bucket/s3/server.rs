//! A server, and how it is reached.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use reqwest::{Client, Url};
use thiserror::Error;

use super::keyring::{Keyring, S3Login};
use super::retry::{Retrier, S3Stats};
use super::{S3Bucket, send};
use crate::bucket::STALL;

/// How a server is reached.
#[derive(Clone, Debug)]
pub struct S3Config {
    /// `http://host:port` or `https://host`, perhaps with a path.
    pub endpoint: String,
    /// What signatures name; most servers other than Amazon's take any.
    pub region: String,
    /// With what requests are signed.
    pub login: S3Login,
    /// The bucket is the first part of the path (what most servers want) and not of the host's name.
    pub path_style: bool,
    /// Certificates (PEM) to trust besides the system's.
    pub ca_pem: Option<Vec<u8>>,
    /// How long a request may take in which no byte moves: [`STALL`].
    pub stall: Duration,
    /// What time it is: signatures say it.
    pub clock: fn() -> SystemTime,
}

impl S3Config {
    /// A server in path style, whose requests are not signed.
    pub fn new(endpoint: impl Into<String>, region: impl Into<String>) -> Self {
        Self {
            endpoint: endpoint.into(),
            region: region.into(),
            login: S3Login::Nobody,
            path_style: true,
            ca_pem: None,
            stall: STALL,
            clock: SystemTime::now,
        }
    }
}

/// What requests are signed with.
#[derive(Clone)]
pub struct S3Credentials {
    /// Names the user.
    pub access_key: String,
    /// Proves it.
    pub secret_key: String,
    /// Comes with credentials that end.
    pub session_token: Option<String>,
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Credentials").finish_non_exhaustive()
    }
}

/// Why a server can't be used at all.
#[derive(Debug, Error)]
pub enum S3Error {
    /// The endpoint is no URL that names a host over HTTP.
    #[error(
        "invalid S3 endpoint: expected http://host:port or https://host:port, without credentials, query or fragment"
    )]
    Endpoint,
    /// The certificates are not readable, or TLS does not work here.
    #[error("failed to set up TLS for S3: {0}")]
    Tls(String),
    /// It can't be part of a host's name.
    #[error("invalid bucket name '{0}'")]
    Name(String),
}

/// A server with its connections, which its buckets share. Clones are the same server.
#[derive(Clone, Debug)]
pub struct S3Server(Arc<Shared>);

#[derive(Debug)]
pub(super) struct Shared {
    pub(super) client: Client,
    pub(super) endpoint: Url,
    pub(super) config: S3Config,
    pub(super) keyring: Keyring,
    pub(super) retrier: Retrier,
    listed: Mutex<HashMap<String, Instant>>,
}

impl Shared {
    /// When each bucket was last listed. A bucket is removed by any failure that may concern all of it.
    pub(super) fn listed(&self) -> MutexGuard<'_, HashMap<String, Instant>> {
        self.listed.lock()
    }
}

impl S3Server {
    /// Makes ready for requests, without sending one.
    ///
    /// # Errors
    /// When the configuration makes no sense.
    pub fn connect(config: S3Config) -> Result<Self, S3Error> {
        let endpoint = Url::parse(config.endpoint.trim_end_matches('/')).map_err(|_| S3Error::Endpoint)?;
        let odd = endpoint.query().is_some() || endpoint.fragment().is_some() || !endpoint.username().is_empty();
        if !matches!(endpoint.scheme(), "http" | "https") || !endpoint.has_host() || odd {
            return Err(S3Error::Endpoint);
        }
        let client = send::client(&endpoint, config.ca_pem.as_deref()).map_err(S3Error::Tls)?;
        let keyring = Keyring::new(&config.login, config.ca_pem.as_deref());
        Ok(Self(Arc::new(Shared {
            client,
            endpoint,
            config,
            keyring,
            retrier: Retrier::default(),
            listed: Mutex::default(),
        })))
    }

    /// Where the credentials are from that requests are signed with now, in words; `None` when they are not signed.
    ///
    /// # Errors
    /// Why there are none although a place for them is set up.
    pub async fn signed_with(&self) -> Result<Option<&'static str>, String> {
        Ok(self.0.keyring.now().await?.map(|(_, place)| place))
    }

    /// Signs further requests with this login, for all of its buckets. Requests in flight and multipart uploads continue.
    pub fn set_login(&self, login: &S3Login) {
        self.0.keyring.set(login, self.0.config.ca_pem.as_deref());
        self.0.listed().clear();
    }

    /// When this bucket was last listed, unless a request to it has failed since in a way that may concern all of it.
    pub fn last_listed(&self, bucket: &str) -> Option<Instant> {
        self.0.listed().get(bucket).copied()
    }

    /// Counters of the requests to all of its buckets.
    pub fn stats(&self) -> S3Stats {
        self.0.retrier.stats()
    }

    /// One of its buckets, which need not exist.
    ///
    /// # Errors
    /// When no bucket can have this name.
    pub fn bucket(&self, name: &str) -> Result<S3Bucket, S3Error> {
        let bad = || S3Error::Name(name.to_owned());
        // Names that are more than one step of a path, or none, would name something else.
        let good = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(good) {
            return Err(bad());
        }
        let mut base = self.0.endpoint.clone();
        if self.0.config.path_style {
            let path = format!("{}/{name}", base.path().trim_end_matches('/'));
            base.set_path(&path);
        } else {
            let host = format!("{name}.{}", base.host_str().unwrap_or_default());
            base.set_host(Some(&host)).map_err(|_| bad())?;
        }
        Ok(S3Bucket::new(Arc::clone(&self.0), name.to_owned(), base))
    }
}
