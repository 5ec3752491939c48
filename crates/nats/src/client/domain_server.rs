//! Identifies the server that stores the streams of another JetStream domain.
//!
//! Behind a leaf node connection, messages can be lost while later ones arrive, and that server can restart without the
//! client losing its own connection. Only a change of its id shows the restart.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use crate::connection::pool::Pool;

/// Responses name their server, and servers of other domains respond too.
const USER_INFO: &str = "$SYS.REQ.USER.INFO";
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between requests while no server has ever responded.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct DomainServer(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    server: Option<String>,
    requested_at: Option<Instant>,
}

#[derive(Deserialize)]
struct Response {
    server: Server,
}

#[derive(Deserialize)]
struct Server {
    id: String,
    #[serde(default)]
    domain: String,
}

impl DomainServer {
    /// The id in the last response; `None` before the first.
    pub fn id(&self) -> Option<String> {
        self.0.lock().server.clone()
    }

    /// Requests the id. Keeps the last one on a timeout.
    pub async fn refresh(&self, pool: &Arc<Pool>, domain: &str) {
        let previous = {
            let mut state = self.0.lock();
            if state.server.is_none() && state.requested_at.is_some_and(|at| at.elapsed() < RETRY_INTERVAL) {
                return;
            }
            state.requested_at = Some(Instant::now());
            state.server.clone()
        };
        let Ok(mut exchange) = pool.checkout().await else { return };
        // Every server of a cluster may respond, in any order. The previous id ends the wait, or else the lowest wins.
        let mut chosen: Option<String> = None;
        let on_response = |payload: &[u8]| {
            let Some(id) = id_in(payload, domain) else { return false };
            let is_previous = previous.as_ref() == Some(&id);
            if is_previous || chosen.as_ref().is_none_or(|chosen| id < *chosen) {
                chosen = Some(id);
            }
            is_previous
        };
        exchange.scatter_gather(USER_INFO, REQUEST_TIMEOUT, on_response).await;
        if chosen.is_some() {
            self.0.lock().server = chosen;
        }
    }
}

/// The responding server's id, if it is in this domain.
fn id_in(payload: &[u8], domain: &str) -> Option<String> {
    let response: Response = serde_json::from_slice(payload).ok()?;
    (response.server.domain == domain).then_some(response.server.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_servers_of_the_domain_count() {
        let response = br#"{"server":{"name":"hub","id":"N1","domain":"hub","seq":16},"data":{"user":"x"}}"#;
        assert_eq!(id_in(response, "hub").as_deref(), Some("N1"));
        assert_eq!(id_in(response, "leaf"), None);
        for bad in [&b""[..], b"{}", br#"{"server":{"domain":"hub"}}"#, br#"{"server":{"id":"N1"}}"#] {
            assert_eq!(id_in(bad, "hub"), None);
        }
    }
}
