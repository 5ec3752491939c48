//! Predicts how many JetStream replicas a new state stream gets, and finds the streams of rhio that have too few. The
//! state stream holds a node's logs and checkpoints, and rhio's other streams get as many replicas as it has.

use std::fmt;

use futures_util::{StreamExt, stream};
use rhio_core::settings::nats::State;
use rhio_core::shell;

use crate::client::inspector::AccountInspector;
use crate::jetstream::creation::{FAULT_TOLERANT, preferred};

const MAX_CONCURRENT_REQUESTS: usize = 16;

/// The replicas that a new state stream will probably get. Only its creation shows the servers' capacity.
pub async fn expected(inspector: &AccountInspector, config: &State, is_clustered: bool) -> u8 {
    if config.replicas > 0 {
        return config.replicas;
    }
    let three = State { replicas: FAULT_TOLERANT as u8, ..config.clone() };
    let account = inspector.account(&three).await.unwrap_or_default();
    // A tiered account has separate limits for each number of replicas, which count a stream once and not for each
    // copy. It `lacks_replicas` if it has no tier for three.
    let has_servers = account.is_tiered || is_clustered && !inspector.has_two_servers();
    let copies = if account.is_tiered { 1 } else { FAULT_TOLERANT as u64 };
    let reserved = config.max_bytes.unwrap_or(0).saturating_mul(copies).saturating_add(account.reserved_storage);
    let has_capacity = !account.lacks_replicas
        && account.max_streams.is_none_or(|max| account.streams < max)
        && account.max_storage.is_none_or(|max| reserved <= max);
    if has_servers && has_capacity { three.replicas } else { 1 }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shortfall {
    pub stream: String,
    pub replicas: u64,
    pub wanted: u64,
}

impl Shortfall {
    /// The command that adds the replicas, in this JetStream domain.
    pub fn command(&self, domain: Option<&str>) -> String {
        let domain = domain.map(|domain| format!(" --js-domain {}", shell::quoted(domain))).unwrap_or_default();
        shell::command("nats stream edit", &self.stream, &format!("--replicas {}{domain}", self.wanted))
    }
}

impl fmt::Display for Shortfall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} has {} of {} replicas", self.stream, self.replicas, self.wanted)
    }
}

/// Those among the state stream and `others` that have fewer replicas than configured, than the state stream, or, by default,
/// than three. `None` if the state stream cannot be inspected. Any other stream that cannot be inspected is left out.
pub async fn shortfalls(inspector: &AccountInspector, config: &State, others: Vec<String>) -> Option<Vec<Shortfall>> {
    let state = inspector.stream(&config.stream).await.ok()?;
    let wanted = match config.replicas {
        _ if !state.is_clustered => return Some(Vec::new()),
        0 if inspector.has_two_servers() => state.replicas,
        configured => state.replicas.max(preferred(configured.into(), None) as u64),
    };
    let others = stream::iter(others).map(|name| async move { inspector.stream(&name).await.ok() });
    let others: Vec<_> = others.buffered(MAX_CONCURRENT_REQUESTS).collect().await;
    let too_few = [state].into_iter().chain(others.into_iter().flatten()).filter(|found| found.replicas < wanted);
    Some(too_few.map(|found| Shortfall { stream: found.name, replicas: found.replicas, wanted }).collect())
}
