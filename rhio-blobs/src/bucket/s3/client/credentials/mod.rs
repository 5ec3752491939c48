//! Caches the credentials for an S3 server, and refreshes them before they expire. They are either static, or looked up
//! through the AWS credential [`Chain`]: environment, web identity, files, container and instance metadata.

mod chain;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::RwLock;
use tokio::sync::Mutex;
use tracing::{info, warn};

use crate::bucket::s3::config::{S3Credentials, S3Login};
use chain::{Chain, INSTANCE_METADATA};

/// The refresh interval for credentials without an expiry, because their files may change.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// The delay after a failed lookup, and the minimum between two lookups after the server has rejected the credentials.
const RETRY_DELAY: Duration = Duration::from_secs(5);
/// Credentials are refreshed this long before they expire, or halfway if they are valid for less than twice that.
const REFRESH_MARGIN: Duration = Duration::from_secs(300);
/// The timeout for a lookup through the whole chain.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of a lookup. Credentials come with a description of their source.
#[derive(Clone, Debug)]
enum Lookup {
    Keys(Arc<S3Credentials>, &'static str),
    Anonymous,
    Failed(String),
}

#[derive(Debug)]
struct State {
    cached: Lookup,
    fetched_at: Instant,
    refresh_at: Instant,
}

/// The credentials of one server.
#[derive(Debug)]
pub(crate) struct CredentialCache(RwLock<Arc<LoginCache>>);

impl CredentialCache {
    pub(super) fn new(login: &S3Login, ca_pem: Option<&[u8]>) -> Self {
        Self(RwLock::new(Arc::new(LoginCache::new(login, ca_pem))))
    }

    /// Replaces the login. A lookup in flight finishes with the old one, and cannot overwrite the new one.
    pub(crate) fn set(&self, login: &S3Login, ca_pem: Option<&[u8]>) {
        *self.0.write() = Arc::new(LoginCache::new(login, ca_pem));
    }

    /// The current credentials and their source. `None` for anonymous requests. Fails if a source is configured but
    /// provides none.
    pub(crate) async fn get(&self) -> Result<Option<(Arc<S3Credentials>, &'static str)>, String> {
        self.provider().get().await
    }

    /// Schedules an early refresh, after the server has rejected the credentials.
    pub(super) fn expire(&self) {
        self.provider().expire();
    }

    fn provider(&self) -> Arc<LoginCache> {
        Arc::clone(&self.0.read())
    }
}

/// The cached credentials of one login, which is a configured source of credentials.
#[derive(Debug)]
struct LoginCache {
    /// `None` if the credentials are static.
    chain: Option<Chain>,
    state: RwLock<Option<State>>,
    refreshing: Mutex<()>,
}

impl LoginCache {
    fn new(login: &S3Login, ca_pem: Option<&[u8]>) -> Self {
        let (chain, cached) = match login {
            S3Login::Keys(keys) => (None, Some(Lookup::Keys(Arc::new(keys.clone()), "the configuration"))),
            S3Login::Surroundings(variables) => (Some(Chain::new(variables.clone(), ca_pem)), None),
            S3Login::Nobody => (None, Some(Lookup::Anonymous)),
        };
        let now = Instant::now();
        let state = cached.map(|cached| State { cached, fetched_at: now, refresh_at: now });
        Self { chain, state: RwLock::new(state), refreshing: Mutex::new(()) }
    }

    async fn get(&self) -> Result<Option<(Arc<S3Credentials>, &'static str)>, String> {
        let Some(chain) = &self.chain else {
            return self.cached().map_or(Ok(None), |(cached, _)| cached.into_result());
        };
        let (cached, _guard) = match self.cached() {
            Some((cached, false)) => return cached.into_result(),
            // While another task refreshes, keep using the old credentials.
            Some((cached, true)) => match self.refreshing.try_lock() {
                Ok(guard) => (Some(cached), guard),
                Err(_) => return cached.into_result(),
            },
            None => {
                let guard = self.refreshing.lock().await;
                match self.cached() {
                    Some((cached, _)) => return cached.into_result(),
                    None => (None, guard),
                }
            }
        };
        let found = tokio::time::timeout(LOOKUP_TIMEOUT, chain.resolve()).await;
        let found =
            found.unwrap_or_else(|_| Err(format!("credential lookup timed out after {}s", LOOKUP_TIMEOUT.as_secs())));
        let (new, delay) = match (found, cached) {
            (Ok(Some(found)), old) => {
                if !matches!(&old, Some(Lookup::Keys(_, source)) if *source == found.source) {
                    info!(code = "s3_credentials_loaded", source = found.source, "loaded S3 credentials");
                }
                (Lookup::Keys(Arc::new(found.credentials), found.source), refresh_delay(found.expires_at))
            }
            // The metadata service responded before, so treat this as an outage.
            (Ok(None), Some(old @ Lookup::Keys(_, INSTANCE_METADATA))) => {
                warn!(
                    code = "s3_credentials_withdrawn",
                    source = INSTANCE_METADATA,
                    "failed to refresh S3 credentials: the source returned none; keeping the current ones and retrying"
                );
                (old, REFRESH_INTERVAL)
            }
            (Ok(None), old) => {
                if !matches!(old, Some(Lookup::Anonymous)) {
                    info!(
                        code = "s3_credentials_none",
                        "no S3 credentials found in the configuration or the AWS credential chain; sending anonymous requests"
                    );
                }
                (Lookup::Anonymous, REFRESH_INTERVAL)
            }
            (Err(reason), Some(old @ Lookup::Keys(..))) => {
                warn!(
                    code = "s3_credentials_refresh_failed",
                    error = %reason,
                    "failed to refresh S3 credentials; keeping the current ones and retrying"
                );
                (old, REFRESH_INTERVAL)
            }
            (Err(reason), _) => (Lookup::Failed(reason), RETRY_DELAY),
        };
        let fetched_at = Instant::now();
        let state = State { cached: new.clone(), fetched_at, refresh_at: fetched_at + delay };
        *self.state.write() = Some(state);
        new.into_result()
    }

    fn expire(&self) {
        if let Some(state) = self.state.write().as_mut() {
            state.refresh_at = state.refresh_at.min(state.fetched_at + RETRY_DELAY);
        }
    }

    /// The cached result, and whether a refresh is due.
    fn cached(&self) -> Option<(Lookup, bool)> {
        let state = self.state.read();
        state.as_ref().map(|state| (state.cached.clone(), state.refresh_at <= Instant::now()))
    }
}

impl Lookup {
    fn into_result(self) -> Result<Option<(Arc<S3Credentials>, &'static str)>, String> {
        match self {
            Self::Keys(keys, source) => Ok(Some((keys, source))),
            Self::Anonymous => Ok(None),
            Self::Failed(reason) => Err(reason),
        }
    }
}

/// How long to use credentials before refreshing them.
fn refresh_delay(expires_at: Option<SystemTime>) -> Duration {
    let Some(expires_at) = expires_at else { return REFRESH_INTERVAL };
    // With clock skew they may appear expired. Only the server can decide that.
    let left = expires_at.duration_since(SystemTime::now()).unwrap_or_default();
    left.saturating_sub(REFRESH_MARGIN).max(left / 2).max(Duration::from_secs(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_refreshed_before_they_expire() {
        let in_seconds = |seconds| Some(SystemTime::now() + Duration::from_secs(seconds));
        let near = |got: Duration, seconds: u64| got.as_secs().abs_diff(seconds) <= 1;
        assert!(near(refresh_delay(in_seconds(3600)), 3300));
        assert!(near(refresh_delay(in_seconds(400)), 200));
        assert_eq!(refresh_delay(Some(SystemTime::UNIX_EPOCH)), Duration::from_secs(1));
        assert_eq!(refresh_delay(None), REFRESH_INTERVAL);
    }
}
