//! Which server keeps the streams, where that is not the one that we talk to: behind a leaf node they may be in another
//! JetStream domain. What is certain of a server next door is not certain there: messages may get lost on the way while
//! the next ones arrive, and it may be started anew without our connection being lost.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use crate::connection::pool::Pool;

/// Where servers say who they are; those of other domains answer as well.
const WHO: &str = "$SYS.REQ.USER.INFO";
/// How long they may take.
const ANSWER: Duration = Duration::from_millis(500);
/// How long it takes until one is asked again that has never answered.
const LATER: Duration = Duration::from_secs(60);

/// The server that keeps the streams of another domain.
#[derive(Debug, Default)]
pub(crate) struct Home(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    server: Option<String>,
    asked: Option<Instant>,
}

#[derive(Deserialize)]
struct Answer {
    server: Server,
}

#[derive(Deserialize)]
struct Server {
    id: String,
    #[serde(default)]
    domain: String,
}

impl Home {
    /// Its id, another one after every restart, as it was when it was asked last; `None` if it has never answered.
    pub fn server(&self) -> Option<String> {
        self.0.lock().server.clone()
    }

    /// Asks which one it is. Without an answer it is who it was.
    pub async fn look(&self, pool: &Arc<Pool>, domain: &str) {
        let before = {
            let mut known = self.0.lock();
            if known.server.is_none() && known.asked.is_some_and(|at| at.elapsed() < LATER) {
                return;
            }
            known.asked = Some(Instant::now());
            known.server.clone()
        };
        let Ok(mut lent) = pool.lend().await else { return };
        let Ok(exchange) = lent.exchange() else { return };
        // Of several servers each one may answer, in any order.
        let mut first: Option<String> = None;
        let take = |payload: &[u8]| {
            let Some(id) = id_in(payload, domain) else { return false };
            let same = before.as_ref() == Some(&id);
            if same || first.as_ref().is_none_or(|first| id < *first) {
                first = Some(id);
            }
            same
        };
        exchange.ask_all_round(WHO, ANSWER, take).await;
        if first.is_some() {
            self.0.lock().server = first;
        }
    }
}

/// Who answers, if it is of this domain.
fn id_in(payload: &[u8], domain: &str) -> Option<String> {
    let answer: Answer = serde_json::from_slice(payload).ok()?;
    (answer.server.domain == domain).then_some(answer.server.id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_servers_of_the_domain_count() {
        let answer = br#"{"server":{"name":"hub","id":"N1","domain":"hub","seq":16},"data":{"user":"x"}}"#;
        assert_eq!(id_in(answer, "hub").as_deref(), Some("N1"));
        assert_eq!(id_in(answer, "leaf"), None);
        for bad in [&b""[..], b"{}", br#"{"server":{"domain":"hub"}}"#, br#"{"server":{"id":"N1"}}"#] {
            assert_eq!(id_in(bad, "hub"), None);
        }
    }
}
