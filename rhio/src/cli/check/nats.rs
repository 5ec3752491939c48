//! Checks NATS, JetStream and the state stream.

use std::time::Duration;

use rhio_config::{Endpoint, State, Storage};
use rhio_core::shell::operand;
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::client::inspector::{AccountError, AccountInspector, StreamError};
use rhio_nats::connection::version;
use rhio_nats::jetstream::account::AccountFacts;
use rhio_nats::jetstream::facts::{Retention, StreamFacts};
use rhio_nats::state::stream_replicas::{expected, shortfalls};
use rhio_nats::state::subject::StateSubject;
use rhio_router::ErrorCode;

use super::environment::{Environment, NoNats};
use super::finding::stream_edit;
use super::{CheckResult, Item, Outcome, Plan};
use crate::cli::render::numbers::{bytes, count, counted};
use crate::status::redundancy::collection_streams;

pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout for finding the stream that captures a subject. Many users lack the permission, which shows as a
/// timeout.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The smallest usable `max_payload`: a commit to the state stream, with its headers.
const MIN_PAYLOAD: usize = 66 * 1024;
/// The reason for skipping a check that needs NATS.
pub(super) const NO_NATS: &str = "not connected to NATS";

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let config = &env.config.nats;
    let servers = config.endpoint.iter().map(Endpoint::url).collect::<Vec<_>>().join(", ");
    let jetstream = Item::single("jetstream", "JetStream", &servers);
    plan.add(Item::single("nats", "NATS", &servers), |env| async move { server(&env, servers).await });
    plan.add(jetstream, |env| async move { account(&env).await });
    plan.add(Item::named("state_stream", "state stream", &config.state.stream), |env| async move { state(&env).await });
}

async fn server(env: &Environment, servers: String) -> CheckResult {
    let client = match env.nats().await {
        Ok(client) => client,
        Err(NoNats::TimedOut) => {
            let remedy = "check nats.endpoint and any firewall in between";
            return CheckResult::fail(format!("{servers}: connection timed out"), remedy);
        }
        Err(NoNats::Error(error)) => return CheckResult::fail(error.to_string(), ErrorCode::from(error).remedy()),
    };
    let info = client.server_info();
    let max_payload = client.max_payload();
    let max = bytes(max_payload as u64);
    if max_payload < MIN_PAYLOAD {
        let detail = format!("{servers}: max_payload of {max} is too small");
        return CheckResult::fail(detail, ErrorCode::StateMessageSize.remedy());
    }
    // What the server advertises is not shown as an address: it may hold anything.
    let server = format!("{servers}: server {}", info.version);
    let Some(concern) = version::concern(&info.version) else {
        return CheckResult::ok(format!("{server} (minimum {}), max payload {max}", version::MINIMUM));
    };
    let report = if concern.is_unsupported { CheckResult::fail } else { CheckResult::warn };
    report(format!("{server} {}", concern.problem), concern.remedy)
}

async fn account(env: &Environment) -> CheckResult {
    let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
    let on_disk = State { storage: Storage::File, ..planned(env, client).await };
    let account = match AccountInspector::new(client, REQUEST_TIMEOUT).account(&on_disk).await {
        Ok(account) => account,
        Err(AccountError::Disabled) => return disabled(),
        Err(AccountError::Rejected(reason)) => {
            return CheckResult::fail(reason, "grant this NATS user access to JetStream");
        }
        Err(AccountError::NoResponse) => return account_timed_out(env, client).await,
    };
    let limit = |used: u64, limit: Option<u64>, unit: fn(u64) -> String| match limit {
        Some(max) => format!("{} of {}", unit(used), unit(max)),
        None => format!("{}, no limit", unit(used)),
    };
    let streams = limit(account.streams, account.max_streams, count);
    let storage = limit(account.storage, account.max_storage, bytes);
    let detail = format!("enabled; streams: {streams}; storage: {storage}");
    if account.max_storage.is_some_and(|max| account.storage >= max / 10 * 9) {
        let remedy = "the account's storage is nearly full: raise its limit, or limit its streams";
        return CheckResult::warn(detail, remedy);
    }
    CheckResult::ok(detail)
}

fn disabled() -> CheckResult {
    CheckResult::fail(
        "is not enabled for this server and account",
        "enable it: `jetstream {}` in the server's configuration, and `jetstream: enabled` for the account if it has accounts; \
         or set nats.domain if it is behind a leaf node",
    )
}

/// The result when the account request times out. A user without that permission can still replicate.
async fn account_timed_out(env: &Environment, client: &Client) -> CheckResult {
    let response = AccountInspector::new(client, REQUEST_TIMEOUT).stream(&env.config.nats.state.stream).await;
    if !matches!(response, Err(StreamError::NoResponse(_))) {
        return CheckResult::ok("enabled; account limits unknown (this user may not publish to $JS.API.INFO)");
    }
    CheckResult::fail(
        "JetStream API request timed out",
        "check that JetStream is enabled and that this user may publish to $JS.API.> and subscribe to _INBOX.> \
         (docs/reference/permissions.md); set nats.inbox_prefix for a custom inbox, or nats.domain for another domain",
    )
}

async fn state(env: &Environment) -> CheckResult {
    let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
    let config = &env.config.nats.state;
    let inspector = AccountInspector::new(client, REQUEST_TIMEOUT);
    let own = env.me().map(|me| StateSubject::Address(me).of(me));
    let found = match inspector.stream(&config.stream).await {
        Ok(found) => found,
        Err(StreamError::Missing) => {
            let config = &planned(env, client).await;
            return redundancy(env, client, config.replicas.into(), missing(&inspector, config, own).await);
        }
        Err(error) => {
            let forbidden = forbidden(&inspector, "INFO", &config.stream).await;
            return forbidden.unwrap_or_else(|| CheckResult::fail(error.to_string(), "see the JetStream check"));
        }
    };
    let result = existing(&found, own.as_deref());
    let too_few = shortfalls(&inspector, config, collection_streams(&env.config)).await.unwrap_or_default();
    if too_few.is_empty() || result.outcome == Outcome::Fail {
        return redundancy(env, client, found.replicas, result);
    }
    let details: Vec<_> = [result.detail].into_iter().chain(too_few.iter().map(ToString::to_string)).collect();
    let commands = too_few.iter().map(|stream| stream.command(env.config.nats.domain.as_deref()));
    let remedies: Vec<_> = result.remedy.into_iter().chain(commands).collect();
    CheckResult::warn(details.join("; "), remedies.join("; "))
}

/// The state stream's settings, with the replicas that a new one would get.
pub(super) async fn planned(env: &Environment, client: &Client) -> State {
    let config = &env.config.nats.state;
    let is_clustered = client.is_clustered();
    let replicas = if is_clustered || env.config.nats.domain.is_some() {
        expected(&AccountInspector::new(client, LOOKUP_TIMEOUT), config, is_clustered).await
    } else {
        config.replicas.max(1)
    };
    State { replicas, ..config.clone() }
}

/// Adds a warning if the lease depends on one server of a NATS cluster.
fn redundancy(env: &Environment, client: &Client, replicas: u64, result: CheckResult) -> CheckResult {
    if !(env.config.ha_enabled && client.is_clustered() && replicas <= 1 && result.outcome == Outcome::Ok) {
        return result;
    }
    let edit = stream_edit(&env.config.nats.state.stream, "--replicas 3", env.config.nats.domain.as_deref());
    CheckResult::warn(
        format!("{}; it holds the lease, so no instance can lead while that one NATS server is down", result.detail),
        format!("set nats.state.replicas to 3; for an existing stream, also run {edit}"),
    )
}

/// The result if the server denies this request for a stream.
pub(super) async fn forbidden(inspector: &AccountInspector, what: &str, stream: &str) -> Option<CheckResult> {
    let error = inspector.find_denial(format!("STREAM.{what}.{stream}")).await?;
    Some(CheckResult::fail(error.to_string(), ErrorCode::from(&error).remedy()))
}

async fn missing(inspector: &AccountInspector, config: &State, own: Option<String>) -> CheckResult {
    // Two streams can't capture the same subjects.
    if let Some(own) = own
        && let Some(other) = inspector.captured_by(own, LOOKUP_TIMEOUT).await
    {
        return CheckResult::fail(
            format!("cannot be created: stream '{other}' already captures $RHIO.>"),
            format!("remove $RHIO.> (or >) from stream '{other}', or set nats.state.stream to it"),
        );
    }
    let account = inspector.account(config).await.unwrap_or_default();
    if let Some((why, cause)) = unsuited(config, &account) {
        return CheckResult::fail(format!("cannot be created: {why}"), cause.remedy());
    }
    if let Some(checked) = forbidden(inspector, "CREATE", &config.stream).await {
        return checked;
    }
    let storage = match config.storage {
        Storage::File => "file",
        Storage::Memory => "memory",
    };
    let replicas = counted(u64::from(config.replicas), "replica");
    let limit = max_bytes(config, &account).map(|max| format!(", at most {}", bytes(max))).unwrap_or_default();
    let detail = format!("does not exist yet and will be created ({replicas}, {storage} storage{limit})");
    match config.storage {
        Storage::File => CheckResult::ok(detail),
        Storage::Memory => {
            CheckResult::warn(detail, "set nats.state.storage to file; memory storage is lost when NATS restarts")
        }
    }
}

/// The state stream's size limit: the configured one, or what rhio picks if the account requires one.
pub(super) fn max_bytes(config: &State, account: &AccountFacts) -> Option<u64> {
    config
        .max_bytes
        .or_else(|| account.requires_max_bytes.then(|| account.state_bytes(config.replicas.into(), config.storage)))
}

/// Why an account rejects the state stream as it is configured.
fn unsuited(config: &State, account: &AccountFacts) -> Option<(&'static str, ErrorCode)> {
    let wanted = max_bytes(config, account).unwrap_or_default();
    let above = |limit: Option<u64>, used: u64| limit.is_some_and(|limit| used.saturating_add(wanted) > limit);
    if account.lacks_replicas {
        return Some(("the account does not allow this number of replicas", ErrorCode::StateReplicas));
    }
    if above(account.max_stream_bytes, 0) {
        return Some(("max_bytes exceeds the account's per-stream limit", ErrorCode::StateMaxBytes));
    }
    if account.max_streams.is_some_and(|max| account.streams >= max) {
        return Some(("the account has reached its stream limit", ErrorCode::AccountFullStreams));
    }
    let is_full = above(account.max_storage, account.reserved_storage);
    is_full.then_some(("max_bytes exceeds the account's remaining storage", ErrorCode::NatsStorageFull))
}

fn existing(found: &StreamFacts, own: Option<&str>) -> CheckResult {
    let captured = |own: &str| found.subjects.iter().any(|s| Filter::parse(s).is_ok_and(|filter| filter.matches(own)));
    if found.sealed || found.mirror {
        let what = if found.sealed { "is sealed" } else { "is a mirror" };
        return CheckResult::fail(format!("{what}, so it is read-only"), "set nats.state.stream to another stream");
    }
    let limited = found.max_messages.is_some()
        || (found.max_bytes.is_some() && !found.discards_new)
        || found.max_messages_per_subject.is_some()
        || found.max_age.is_some()
        || found.retention != Retention::Limits;
    if limited {
        let name = operand(&found.name);
        return CheckResult::warn(
            "exists, but its limits or retention policy can discard rhio's checkpoints and logs",
            format!("remove the limits with nats stream edit {name}; the retention policy must be 'limits'"),
        );
    }
    match own.map(captured) {
        Some(false) => CheckResult::ok("exists (write not tested); this node's subjects will be added to it"),
        _ => CheckResult::ok(format!("exists, {} (write not tested)", counted(found.replicas, "replica"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_that_rejects_the_state_stream_is_detected() {
        let state = |max_bytes| State { max_bytes, ..rhio_core::settings::nats::Nats::default().state };
        let cause = |max_bytes, account: AccountFacts| unsuited(&state(max_bytes), &account).map(|(_, cause)| cause);
        let account = AccountFacts { streams: 3, max_streams: Some(4), max_storage: Some(100), ..Default::default() };
        assert_eq!(cause(None, account.clone()), None);
        assert_eq!(cause(Some(100), account.clone()), None);
        assert_eq!(cause(Some(101), account.clone()), Some(ErrorCode::NatsStorageFull));
        assert_eq!(cause(None, AccountFacts { streams: 4, ..account.clone() }), Some(ErrorCode::AccountFullStreams));
        assert_eq!(
            cause(None, AccountFacts { lacks_replicas: true, ..account.clone() }),
            Some(ErrorCode::StateReplicas)
        );
        let limited = AccountFacts { requires_max_bytes: true, max_stream_bytes: Some(50), ..account };
        assert_eq!(cause(None, limited.clone()), None);
        assert_eq!(cause(Some(51), limited.clone()), Some(ErrorCode::StateMaxBytes));
        assert_eq!(cause(Some(50), limited), None);
    }

    #[test]
    fn state_stream_that_discards_is_a_warning() {
        let config =
            StreamFacts { name: "RHIO".into(), subjects: vec!["$RHIO.a.>".into()], replicas: 1, ..Default::default() };
        let checked = |config: &StreamFacts| existing(config, Some("$RHIO.a.ops")).outcome;
        assert_eq!(checked(&config), Outcome::Ok);
        assert!(existing(&config, Some("$RHIO.b.ops")).detail.contains("will be added"));
        assert_eq!(checked(&StreamFacts { max_age: Some(Duration::from_secs(60)), ..config.clone() }), Outcome::Warn);
        assert_eq!(checked(&StreamFacts { sealed: true, ..config.clone() }), Outcome::Fail);
        let queue = StreamFacts { retention: Retention::WorkQueue, ..config };
        assert_eq!(checked(&queue), Outcome::Warn);
    }
}
