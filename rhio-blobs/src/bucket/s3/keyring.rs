//! What requests are signed with, now: credentials that are renewed while they are used.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::RwLock;
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::S3Credentials;
use super::chain::{Chain, INSTANCE};

/// How often places are looked at again whose credentials never end by themselves: files may have new ones.
const LOOK_AGAIN: Duration = Duration::from_secs(60);
/// The same after a search that failed, and the least between two searches.
const FAILED: Duration = Duration::from_secs(5);
/// So long before credentials end new ones are fetched, or halfway where they hold for less than twice that.
const AHEAD: Duration = Duration::from_secs(300);
/// How long a whole search may take.
const SEARCH: Duration = Duration::from_secs(30);

/// With what requests are signed.
#[derive(Clone, Default)]
pub enum S3Login {
    /// Always with these.
    Keys(S3Credentials),
    /// With what a process with these variables finds where every S3 tool looks: the environment, a web identity, shared
    /// files, the container, the instance. With nothing where nothing is found.
    Surroundings(HashMap<String, String>),
    /// With nothing.
    #[default]
    Nobody,
}

impl S3Login {
    /// What this process finds around it.
    pub fn surroundings() -> Self {
        // What is no text names no file and no key.
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Self::Surroundings(variables.filter(|(name, _)| name == "HOME" || name.starts_with("AWS_")).collect())
    }
}

impl fmt::Debug for S3Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keys(_) => "Keys",
            Self::Surroundings(_) => "Surroundings",
            Self::Nobody => "Nobody",
        })
    }
}

/// What a search brought.
#[derive(Clone, Debug)]
enum Brought {
    Keys(Arc<S3Credentials>, &'static str),
    Nothing,
    Failed(String),
}

#[derive(Debug)]
struct State {
    held: Brought,
    since: Instant,
    /// From when on it is looked again.
    again: Instant,
}

/// The credentials of one server.
#[derive(Debug)]
pub(super) struct Keyring(RwLock<Arc<Provider>>);

impl Keyring {
    pub(super) fn new(login: &S3Login, ca_pem: Option<&[u8]>) -> Self {
        Self(RwLock::new(Arc::new(Provider::new(login, ca_pem))))
    }

    /// Replaces the login. A lookup in flight finishes with the old one, and cannot overwrite the new one.
    pub(super) fn set(&self, login: &S3Login, ca_pem: Option<&[u8]>) {
        *self.0.write() = Arc::new(Provider::new(login, ca_pem));
    }

    /// What to sign with now, and where it is from; `None`: nothing.
    ///
    /// # Errors
    /// Why there is nothing although there should be.
    pub(super) async fn now(&self) -> Result<Option<(Arc<S3Credentials>, &'static str)>, String> {
        self.provider().now().await
    }

    /// The server does not take them: there may be new ones.
    pub(super) fn refused(&self) {
        self.provider().refused();
    }

    fn provider(&self) -> Arc<Provider> {
        Arc::clone(&self.0.read())
    }
}

/// The credentials of one login.
#[derive(Debug)]
struct Provider {
    /// `None`: what is held never changes.
    chain: Option<Chain>,
    state: RwLock<Option<State>>,
    search: Mutex<()>,
}

impl Provider {
    fn new(login: &S3Login, ca_pem: Option<&[u8]>) -> Self {
        let (chain, held) = match login {
            S3Login::Keys(keys) => (None, Some(Brought::Keys(Arc::new(keys.clone()), "the configuration"))),
            S3Login::Surroundings(variables) => (Some(Chain::new(variables.clone(), ca_pem)), None),
            S3Login::Nobody => (None, Some(Brought::Nothing)),
        };
        let now = Instant::now();
        let state = held.map(|held| State { held, since: now, again: now });
        Self { chain, state: RwLock::new(state), search: Mutex::new(()) }
    }

    async fn now(&self) -> Result<Option<(Arc<S3Credentials>, &'static str)>, String> {
        let Some(chain) = &self.chain else { return self.held().map_or(Ok(None), |(held, _)| held.ready()) };
        let (held, _searching) = match self.held() {
            Some((held, false)) => return held.ready(),
            // The old ones do while somebody else looks for new ones.
            Some((held, true)) => match self.search.try_lock() {
                Ok(searching) => (Some(held), searching),
                Err(_) => return held.ready(),
            },
            None => {
                let searching = self.search.lock().await;
                match self.held() {
                    Some((held, _)) => return held.ready(),
                    None => (None, searching),
                }
            }
        };
        let found = tokio::time::timeout(SEARCH, chain.search()).await;
        let found = found.unwrap_or_else(|_| Err(format!("credential lookup timed out after {}s", SEARCH.as_secs())));
        let (new, wait) = match (found, held) {
            (Ok(Some(found)), old) => {
                if !matches!(&old, Some(Brought::Keys(_, place)) if *place == found.place) {
                    info!(code = "s3_credentials_loaded", source = found.place, "loaded S3 credentials");
                }
                (Brought::Keys(Arc::new(found.credentials), found.place), wait(found.until))
            }
            // Its services do not answer, but they have been there.
            (Ok(None), Some(old @ Brought::Keys(_, INSTANCE))) => {
                warn!(
                    code = "s3_credentials_withdrawn",
                    source = INSTANCE,
                    "failed to refresh S3 credentials: the source returned none; keeping the current ones and retrying"
                );
                (old, LOOK_AGAIN)
            }
            (Ok(None), old) => {
                if !matches!(old, Some(Brought::Nothing)) {
                    info!(
                        code = "s3_credentials_none",
                        "no S3 credentials found in the configuration or the AWS credential chain; sending anonymous requests"
                    );
                }
                (Brought::Nothing, LOOK_AGAIN)
            }
            (Err(reason), Some(old @ Brought::Keys(..))) => {
                warn!(
                    code = "s3_credentials_refresh_failed",
                    error = %reason,
                    "failed to refresh S3 credentials; keeping the current ones and retrying"
                );
                (old, LOOK_AGAIN)
            }
            (Err(reason), _) => (Brought::Failed(reason), FAILED),
        };
        let since = Instant::now();
        let state = State { held: new.clone(), since, again: since + wait };
        *self.state.write() = Some(state);
        new.ready()
    }

    fn refused(&self) {
        if let Some(state) = self.state.write().as_mut() {
            state.again = state.again.min(state.since + FAILED);
        }
    }

    /// What is held, and whether it is time to look again.
    fn held(&self) -> Option<(Brought, bool)> {
        let state = self.state.read();
        state.as_ref().map(|state| (state.held.clone(), state.again <= Instant::now()))
    }
}

impl Brought {
    fn ready(self) -> Result<Option<(Arc<S3Credentials>, &'static str)>, String> {
        match self {
            Self::Keys(keys, place) => Ok(Some((keys, place))),
            Self::Nothing => Ok(None),
            Self::Failed(reason) => Err(reason),
        }
    }
}

/// How long credentials are used before new ones are looked for.
fn wait(until: Option<SystemTime>) -> Duration {
    let Some(until) = until else { return LOOK_AGAIN };
    // Where clocks differ they may seem to have ended. The server decides that.
    let left = until.duration_since(SystemTime::now()).unwrap_or_default();
    left.saturating_sub(AHEAD).max(left / 2).max(Duration::from_secs(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_renewed_before_they_end() {
        let in_seconds = |seconds| Some(SystemTime::now() + Duration::from_secs(seconds));
        let near = |got: Duration, seconds: u64| got.as_secs().abs_diff(seconds) <= 1;
        assert!(near(wait(in_seconds(3600)), 3300));
        assert!(near(wait(in_seconds(400)), 200));
        assert_eq!(wait(Some(SystemTime::UNIX_EPOCH)), Duration::from_secs(1));
        assert_eq!(wait(None), LOOK_AGAIN);
    }
}
