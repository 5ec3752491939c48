//! Checks each collection (JSON documents that several member nodes write): its streams, and what a running daemon reports
//! about its members. A missing stream is no failure, because the daemon creates it.

use futures_util::future::join_all;
use rhio_api::model::{CollectionState, CollectionStatus};
use rhio_collections::store::{bucket, streams};
use rhio_config::{Collection, Config};
use rhio_nats::client::inspector::{AccountInspector, StreamError};
use rhio_router::ErrorCode;

use super::environment::Environment;
use super::nats::{LOOKUP_TIMEOUT, NO_NATS, REQUEST_TIMEOUT, forbidden};
use super::{CheckResult, Item, Outcome, Plan};
use crate::cli::render::collections::hidden_entities;
use crate::cli::render::numbers::counted;
use crate::status::collection_status;

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    for entry in env.config.all_collections() {
        plan.add(item(&entry), |env| async move { check(&env, &entry.name).await });
    }
}

/// The checks that need only the configuration.
pub(super) fn offline(config: &Config) -> impl Iterator<Item = (Item, CheckResult)> {
    config.all_collections().into_iter().map(|entry| {
        let others = entry.members.iter().filter(|member| !config.is_own(member, None)).count();
        let schema = if entry.schema.is_some() { "a valid schema" } else { "no schema" };
        let members = counted(others as u64, "listed member");
        let resolvers = counted(entry.resolvers.len() as u64, "resolver");
        (item(&entry), CheckResult::ok(format!("{members}, {schema}, {resolvers}")))
    })
}

fn item(entry: &Collection) -> Item {
    Item::named("collection", "collection", &entry.name)
}

async fn check(env: &Environment, name: &str) -> CheckResult {
    let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
    let inspector = AccountInspector::new(client, REQUEST_TIMEOUT);
    let found = join_all(streams(name).map(|(name, prefix)| stream(&inspector, name, prefix)));
    let (found, daemon) = tokio::join!(found, env.daemon());
    let running = daemon.and_then(|status| status.collections.iter().find(|collection| collection.name == name));
    match (found.into_iter().collect::<Result<Vec<bool>, _>>(), running) {
        (Err(failure), _) => failure,
        (Ok(_), Some(collection)) => reported(collection),
        (Ok(exist), None) if exist == [true, false, false] => CheckResult::warn(
            format!("the KV bucket '{}' exists without the collection's streams", bucket(name)),
            "if rhio did not create that bucket, it will not use it: give the collection another name",
        ),
        (Ok(_), None) if daemon.is_some_and(|status| status.health.ready) => CheckResult::warn(
            "the running daemon does not have this collection",
            "reload or restart it, and see `rhio status` if it refuses the configuration",
        ),
        (Ok(exist), None) if exist.contains(&false) => {
            CheckResult::ok("its streams and KV bucket do not all exist yet and will be created")
        }
        (Ok(_), None) => {
            CheckResult::ok("its streams and KV bucket exist; only a running daemon compares it with its members")
        }
    }
}

/// Whether a stream exists, or why it cannot be used.
async fn stream(inspector: &AccountInspector, name: String, prefix: String) -> Result<bool, CheckResult> {
    let subject = format!("{prefix}.>");
    match inspector.stream(&name).await {
        Ok(found) if found.subjects.iter().any(|own| own.starts_with(&prefix)) => Ok(true),
        Ok(_) => Err(CheckResult::fail(
            format!("stream '{name}' exists, but does not capture {subject}"),
            "give the collection another name, or delete that stream if nothing uses it",
        )),
        Err(StreamError::Missing) => {
            let captured = inspector.captured_by(subject.clone(), LOOKUP_TIMEOUT);
            let (other, forbidden) = tokio::join!(captured, forbidden(inspector, "CREATE", &name));
            let taken = other.map(|other| {
                CheckResult::fail(
                    format!("stream '{name}' cannot be created: stream '{other}' already captures {subject}"),
                    format!("narrow the subjects of stream '{other}'"),
                )
            });
            taken.or(forbidden).map_or(Ok(false), Err)
        }
        Err(error) => Err(forbidden(inspector, "INFO", &name)
            .await
            .unwrap_or_else(|| CheckResult::fail(format!("stream '{name}': {error}"), "see the JetStream check"))),
    }
}

/// The result from the running daemon's status.
fn reported(collection: &CollectionStatus) -> CheckResult {
    match collection_status::conditions(collection).next() {
        Some((_, problem)) => {
            let is_failure = matches!(problem.error_code(), ErrorCode::CollectionFailed | ErrorCode::CollectionFull);
            let outcome = if is_failure { Outcome::Fail } else { Outcome::Warn };
            CheckResult { outcome, ..CheckResult::warn(problem.to_string(), problem.remedy()) }
        }
        None if collection.hidden > 0 => CheckResult::warn(
            hidden_entities(collection),
            "allow the properties that they were written with, or write each of them again",
        ),
        None => compared(collection),
    }
}

/// Reports which members are in sync. One that has not been compared yet does not count as in sync.
fn compared(collection: &CollectionStatus) -> CheckResult {
    let mut detail = format!("{}, {}", collection.state.name(), counted(collection.deltas, "delta"));
    let members = &collection.members;
    let unsynced: Vec<_> = members.iter().filter(|member| member.state != "synced").collect();
    if !members.is_empty() {
        let synced = members.len() - unsynced.len();
        detail.push_str(&format!(", in sync with {synced} of {}", counted(members.len() as u64, "other member")));
    }
    for member in &unsynced {
        detail.push_str(&format!("; {}: {}", member.title(), member.state));
    }
    if collection.state != CollectionState::Ready {
        CheckResult::warn(detail, "it serves no requests yet; check again when `rhio status` shows it as ready")
    } else if unsynced.iter().any(|member| member.state != "syncing") {
        CheckResult::warn(detail, "this site may lack their writes; see the peer checks, and `rhio status` there")
    } else {
        CheckResult::ok(detail)
    }
}
