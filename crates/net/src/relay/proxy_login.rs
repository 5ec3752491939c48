//! The login at a site's HTTP proxy, for all relays together. A directory service locks an account after a few failed
//! logins, so rejected credentials are tried rarely.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::backoff::Backoff;
use rustls::ClientConfig;
use tokio::time::{Instant, timeout};

use super::http::Stream;
use super::tunnel::{HttpProxy, TunnelError};

const BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(15 * 60));
/// How long a request waits for the verdict on another one with the same credentials.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct ProxyLogin {
    state: Mutex<State>,
    turn: tokio::sync::Mutex<()>,
}

#[derive(Clone, Debug)]
struct State {
    proxy: HttpProxy,
    verdict: Verdict,
}

#[derive(Clone, Debug)]
enum Verdict {
    Unknown,
    Accepted,
    Rejected { error: TunnelError, at: Instant, pause: Duration },
}

impl ProxyLogin {
    pub(super) fn new(proxy: HttpProxy) -> Self {
        Self { state: Mutex::new(State { proxy, verdict: Verdict::Unknown }), turn: tokio::sync::Mutex::default() }
    }

    pub(super) fn proxy(&self) -> HttpProxy {
        self.state.lock().proxy.clone()
    }

    /// Takes the credentials of the same proxy. Returns whether they are new.
    pub(super) fn rotate(&self, proxy: &HttpProxy) -> bool {
        let mut state = self.state.lock();
        let (Ok(old), Ok(new)) = (&state.proxy.server, &proxy.server) else { return false };
        let is_new = (&old.authority, old.has_tls) == (&new.authority, new.has_tls) && old != new;
        if is_new {
            *state = State { proxy: proxy.clone(), verdict: Verdict::Unknown };
        }
        is_new
    }

    /// Ends the backoff.
    pub(super) fn retry_now(&self) {
        let mut state = self.state.lock();
        if matches!(state.verdict, Verdict::Rejected { .. }) {
            state.verdict = Verdict::Unknown;
        }
    }

    /// Opens a tunnel to `host:port`. During the backoff, it repeats the last rejection.
    pub(super) async fn tunnel(&self, target: &str, tls: &Arc<ClientConfig>) -> Result<Stream, TunnelError> {
        let proxy = self.proxy();
        if !proxy.server.as_ref().is_ok_and(|server| server.authorization.is_some()) {
            return proxy.tunnel(target, tls).await;
        }
        let is_accepted = matches!(self.state.lock().verdict, Verdict::Accepted);
        let _turn = if is_accepted { None } else { timeout(TURN_TIMEOUT, self.turn.lock()).await.ok() };
        let State { proxy, verdict } = self.state.lock().clone();
        let pause = match verdict {
            Verdict::Rejected { error, at, pause } if at.elapsed() < pause => return Err(error),
            Verdict::Rejected { pause, .. } => BACKOFF.after(pause),
            Verdict::Unknown | Verdict::Accepted => BACKOFF.min,
        };
        let outcome = proxy.tunnel(target, tls).await;
        let verdict = match &outcome {
            Err(error) if error.is_unauthorized() => {
                Verdict::Rejected { error: error.clone(), at: Instant::now(), pause }
            }
            Err(error) if error.status.is_none() => return outcome,
            _ => Verdict::Accepted,
        };
        let mut state = self.state.lock();
        if state.proxy == proxy {
            state.verdict = verdict;
        }
        outcome
    }
}
