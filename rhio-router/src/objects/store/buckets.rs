//! The client for the local buckets: an S3 server, a folder, or neither.

use std::sync::Arc;

use anyhow::{Context, Result};
use rhio_blobs::bucket::Bucket;
use rhio_blobs::bucket::folder::FolderRoot;
use rhio_blobs::bucket::s3::{S3Config, S3Credentials, S3Login, S3Server};

use crate::settings;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// The local buckets. Clones share one client, which can outlive a router.
#[derive(Clone, Debug)]
pub struct Buckets(Option<Backend>);

#[derive(Clone, Debug)]
enum Backend {
    Server(S3Server),
    Folder(FolderRoot),
}

impl Buckets {
    /// Prepares the client without sending a request.
    ///
    /// # Errors
    /// As [`server`].
    pub fn open(s3: Option<&settings::S3>) -> Result<Self> {
        let backend = |s3: &settings::S3| match &s3.endpoint {
            settings::S3Endpoint::Folder(path) => Ok(Backend::Folder(FolderRoot::open(path))),
            settings::S3Endpoint::Server(endpoint) => server(s3, endpoint).map(Backend::Server),
        };
        s3.map(backend).transpose().map(Self)
    }

    /// A bucket, which need not exist.
    ///
    /// # Errors
    /// When the configuration has no `s3`, or the name is invalid.
    pub fn find(&self, name: &str) -> Result<Arc<dyn Bucket>, Diagnostic> {
        let invalid = |error: &dyn std::error::Error| Diagnostic::new(ErrorCode::BucketName, error.to_string());
        Ok(match &self.0 {
            None => return Err(Diagnostic::new(ErrorCode::NoS3, "the configuration has no 's3' section")),
            Some(Backend::Server(server)) => Arc::new(server.bucket(name).map_err(|error| invalid(&error))?),
            Some(Backend::Folder(root)) => Arc::new(root.bucket(name).map_err(|error| invalid(&error))?),
        })
    }

    /// Signs further requests with these keys; without any, with those of the AWS credential chain.
    pub fn set_credentials(&self, keys: Option<&settings::S3Credentials>) {
        if let Some(Backend::Server(server)) = &self.0 {
            server.set_login(&login(keys));
        }
    }
}

/// The S3 server at an endpoint, with everything else as configured. Nothing is asked of it yet.
///
/// # Errors
/// When a file that the configuration names can't be read, or the endpoint makes no sense.
pub fn server(s3: &settings::S3, endpoint: &str) -> Result<S3Server> {
    let ca_pem = s3
        .ca
        .as_ref()
        .map(|path| std::fs::read(path).with_context(|| format!("failed to read 's3.ca' {}", path.display())));
    let config = S3Config {
        login: login(s3.credentials.as_ref()),
        path_style: s3.path_style,
        ca_pem: ca_pem.transpose()?,
        ..S3Config::new(endpoint, s3.region.clone())
    };
    S3Server::connect(config).context("failed to create the S3 client from the 's3' section")
}

fn login(keys: Option<&settings::S3Credentials>) -> S3Login {
    keys.map_or_else(S3Login::surroundings, |keys| {
        S3Login::Keys(S3Credentials {
            access_key: keys.access_key.clone(),
            secret_key: keys.secret_key.expose().to_owned(),
            session_token: keys.session_token.as_ref().map(|token| token.expose().to_owned()),
        })
    })
}
