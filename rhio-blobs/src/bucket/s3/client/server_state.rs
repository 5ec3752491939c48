//! The state that all buckets of one S3 server share.

use std::collections::HashMap;
use std::time::Instant;

use parking_lot::Mutex;
use reqwest::{Client, Url};

use super::credentials::CredentialCache;
use super::http_client;
use super::retry::Retrier;
use crate::bucket::s3::config::S3Config;

#[derive(Debug)]
pub(crate) struct ServerState {
    pub(super) http: Client,
    pub(crate) endpoint: Url,
    pub(crate) config: S3Config,
    pub(crate) credentials: CredentialCache,
    pub(crate) retrier: Retrier,
    /// When each bucket was last listed. Any failure that may affect a whole bucket removes its entry.
    pub(crate) last_listed: Mutex<HashMap<String, Instant>>,
}

impl ServerState {
    /// Fails if TLS cannot be set up.
    pub(crate) fn new(endpoint: Url, config: S3Config) -> Result<Self, String> {
        Ok(Self {
            http: http_client::build(&endpoint, config.ca_pem.as_deref())?,
            credentials: CredentialCache::new(&config.login, config.ca_pem.as_deref()),
            endpoint,
            config,
            retrier: Retrier::default(),
            last_listed: Mutex::default(),
        })
    }
}
