//! The handle of an S3 server, which creates the handles of its buckets.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use reqwest::Url;
use thiserror::Error;

use super::client::retry::S3Stats;
use super::client::{BucketClient, ServerState};
use super::config::{S3Config, S3Login};
use super::{S3Bucket, buckets};
use crate::bucket::BucketError;

/// An invalid server configuration or bucket name.
#[derive(Debug, Error)]
pub enum S3Error {
    /// The endpoint is not a plain HTTP or HTTPS URL.
    #[error(
        "invalid S3 endpoint: expected http://host:port or https://host:port, without credentials, query or fragment"
    )]
    Endpoint,
    /// The CA certificates are invalid, or TLS cannot be initialized.
    #[error("failed to set up TLS for S3: {0}")]
    Tls(String),
    /// The bucket name is not valid in a URL's path or host.
    #[error("invalid bucket name '{0}'")]
    Name(String),
}

/// An S3 server. Clones and buckets share its connection pool, credentials and retry budget.
#[derive(Clone, Debug)]
pub struct S3Server(Arc<ServerState>);

impl S3Server {
    /// Validates the configuration and builds the HTTP client. Sends no request.
    pub fn connect(config: S3Config) -> Result<Self, S3Error> {
        let endpoint = Url::parse(config.endpoint.trim_end_matches('/')).map_err(|_| S3Error::Endpoint)?;
        let has_credentials = !endpoint.username().is_empty() || endpoint.password().is_some();
        let has_extras = endpoint.query().is_some() || endpoint.fragment().is_some() || has_credentials;
        if !matches!(endpoint.scheme(), "http" | "https") || !endpoint.has_host() || has_extras {
            return Err(S3Error::Endpoint);
        }
        Ok(Self(Arc::new(ServerState::new(endpoint, config).map_err(S3Error::Tls)?)))
    }

    /// Describes the source of the current credentials, such as "the environment". `None` if requests are anonymous.
    ///
    /// # Errors
    /// If a source is configured but provides no credentials.
    pub async fn signed_with(&self) -> Result<Option<&'static str>, String> {
        Ok(self.0.credentials.get().await?.map(|(_, source)| source))
    }

    /// Signs further requests to all buckets with this login. Requests in flight and multipart uploads continue.
    pub fn set_login(&self, login: &S3Login) {
        self.0.credentials.set(login, self.0.config.ca_pem.as_deref());
        self.0.last_listed.lock().clear();
    }

    /// When this bucket was last listed. `None` after a new login, or a failure that may affect the whole bucket.
    pub fn last_listed(&self, bucket: &str) -> Option<Instant> {
        self.0.last_listed.lock().get(bucket).copied()
    }

    /// Counters of the requests to all of its buckets.
    pub fn stats(&self) -> S3Stats {
        self.0.retrier.stats()
    }

    /// Lists the buckets that the credentials may see, except those whose names rhio does not accept.
    ///
    /// # Errors
    /// Unless the list is complete. The error names the bucket `*`.
    pub async fn bucket_names(&self) -> Result<BTreeSet<String>, BucketError> {
        buckets::names(&BucketClient::new(Arc::clone(&self.0), "*".to_owned(), self.0.endpoint.clone())).await
    }

    /// Returns a handle for a bucket, which need not exist.
    pub fn bucket(&self, name: &str) -> Result<S3Bucket, S3Error> {
        let invalid = || S3Error::Name(name.to_owned());
        // The name must be exactly one path segment, or the URL would address another resource.
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
        if name.is_empty() || name.starts_with('.') || !name.chars().all(is_allowed) {
            return Err(invalid());
        }
        let mut base = self.0.endpoint.clone();
        if self.0.config.path_style {
            let path = format!("{}/{name}", base.path().trim_end_matches('/'));
            base.set_path(&path);
        } else {
            let host = format!("{name}.{}", base.host_str().unwrap_or_default());
            base.set_host(Some(&host)).map_err(|_| invalid())?;
        }
        Ok(S3Bucket::new(BucketClient::new(Arc::clone(&self.0), name.to_owned(), base)))
    }
}
