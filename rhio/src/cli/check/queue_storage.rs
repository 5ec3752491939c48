//! Whether a queue source can fill the storage that the state stream needs.
//!
//! rhio writes to the state stream before it acknowledges a message, and only that frees the queue's storage. NATS
//! admits a write by the total usage of the server and the account, so the state stream's own `max_bytes` does not
//! protect it from a stream without one.

use rhio_config::{Nats, State, Storage};
use rhio_nats::client::inspector::AccountInspector;
use rhio_nats::jetstream::account::AccountFacts;
use rhio_nats::jetstream::facts::{Retention, StreamFacts};

use super::finding::{CheckResult, stream_edit};
use crate::cli::render::numbers::bytes;

/// Bytes by which the state stream must be able to grow for a full queue to drain.
const STATE_HEADROOM: u64 = 1 << 20;

const RISK: &str = "which can block the state stream and keep rhio from draining the queue";

/// `None` unless the source is a queue with the state stream's storage type. Never a failure.
pub(super) async fn check(inspector: &AccountInspector, config: &Nats, source: &StreamFacts) -> Option<CheckResult> {
    if source.retention == Retention::Limits {
        return None;
    }
    let tier = State {
        replicas: source.replicas.try_into().unwrap_or(1),
        storage: if source.in_memory { Storage::Memory } else { Storage::File },
        ..config.state.clone()
    };
    let (state, account) = tokio::join!(inspector.stream(&config.state.stream), inspector.account(&tier));
    let state = state.unwrap_or_else(|_| StreamFacts {
        in_memory: config.state.storage == Storage::Memory,
        replicas: source.replicas,
        ..Default::default()
    });
    assess(source, &state, &account.unwrap_or_default(), config.domain.as_deref())
}

fn assess(
    queue: &StreamFacts,
    state: &StreamFacts,
    account: &AccountFacts,
    domain: Option<&str>,
) -> Option<CheckResult> {
    if queue.in_memory != state.in_memory {
        return None;
    }
    // A client cannot read the server's limit.
    let server = if queue.in_memory { "the server's max_memory_store" } else { "the server's max_file_store" };
    let limit = match account.max_storage {
        Some(max) => format!("the account's storage limit of {} or {server}", bytes(max)),
        None => server.to_owned(),
    };
    // With `discard: old`, or a limit below its size, the stream would delete unreplicated messages.
    let remedy = format!(
        "run `{}` with a SIZE that exceeds the current {} and leaves space for the state stream",
        stream_edit(&queue.name, "--discard new --max-bytes SIZE", domain),
        bytes(queue.bytes)
    );
    Some(match queue.max_bytes {
        None => CheckResult::warn(format!("without max_bytes its storage can reach {limit}, {RISK}"), remedy),
        // NATS keeps the sum of all `max_bytes` within both limits.
        Some(_) if state.max_bytes.is_some() => CheckResult::ok("its max_bytes leaves space for the state stream"),
        Some(_) if fills_account(queue, state, account) => {
            CheckResult::warn(format!("its max_bytes lets it fill the account's storage, {RISK}"), remedy)
        }
        Some(_) => CheckResult::ok(format!("its max_bytes must leave the state stream space below {server}")),
    })
}

/// Whether the account's reservations leave too little for a state stream that has none.
fn fills_account(queue: &StreamFacts, state: &StreamFacts, account: &AccountFacts) -> bool {
    if account.is_tiered && queue.replicas != state.replicas {
        return false;
    }
    let usage = |size: u64, replicas: u64| if account.is_tiered { size } else { size.saturating_mul(replicas) };
    let max_bytes = queue.max_bytes.unwrap_or_default();
    let others = account.reserved_storage.saturating_sub(max_bytes);
    let needed = others
        .saturating_add(usage(max_bytes, queue.replicas))
        .saturating_add(usage(state.bytes.saturating_add(STATE_HEADROOM), state.replicas));
    account.max_storage.is_some_and(|max| needed > max)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_count_against_an_account_without_tiers() {
        let state = StreamFacts { replicas: 3, ..Default::default() };
        let queue = StreamFacts { max_bytes: Some(10 << 20), ..state.clone() };
        let account = AccountFacts { max_storage: Some(30 << 20), reserved_storage: 10 << 20, ..Default::default() };
        assert!(fills_account(&queue, &state, &account));
        let tiered = AccountFacts { is_tiered: true, ..account };
        assert!(!fills_account(&queue, &state, &tiered));
        let reserved = AccountFacts { reserved_storage: 30 << 20, ..tiered };
        assert!(fills_account(&queue, &state, &reserved));
        assert!(!fills_account(&queue, &StreamFacts { replicas: 1, ..state }, &reserved));
    }
}
