//! Reports the state of streams and buckets that no longer exist and have no entry. rhio keeps it, because it cannot
//! know whether they will be restored.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use rhio_collections::store::deltas_stream;
use rhio_core::id::PublicKey;
use rhio_core::settings::patterns::{NODE_VARIABLE, is_pattern, matches};
use rhio_core::shell::{operand, quoted};
use rhio_nats::client::Client;
use rhio_nats::client::inspector::{AccountInspector, StreamError};
use rhio_nats::state::contents::{self, Contents};
use rhio_router::{Buckets, StaleCatalogs, StateOwners};
use tokio::time::timeout;

use super::environment::Environment;
use super::finding::abridged;
use super::nats::REQUEST_TIMEOUT;
use super::{CheckResult, Item};
use crate::cli::render::numbers::counted;

const TIMEOUT: Duration = Duration::from_secs(11);
const MAX_CONCURRENT_REQUESTS: usize = 16;

/// `None` if there is none, or other checks report why the state stream cannot be read.
pub(super) async fn check(env: &Environment) -> Option<(Item, CheckResult)> {
    let client = Box::pin(env.nats()).await.ok()?;
    let found = timeout(TIMEOUT, Box::pin(find(env, client, env.me()?))).await;
    let result = found.unwrap_or_else(|_| Some(CheckResult::skipped("reading the state stream timed out")))?;
    Some((Item::single("stale_state", "stale state", &env.config.nats.state.stream), result))
}

async fn find(env: &Environment, client: &Client, me: PublicKey) -> Option<CheckResult> {
    let nats = &env.config.nats;
    let inspector = &AccountInspector::new(client, REQUEST_TIMEOUT);
    inspector.stream(&nats.state.stream).await.ok()?;
    let contents = match Box::pin(contents::read(client, &nats.state.stream, me)).await {
        Ok(Some(contents)) => contents,
        Ok(None) => return Some(CheckResult::skipped("the state stream has too many subjects")),
        Err(error) => return Some(CheckResult::skipped(&error.to_string())),
    };
    let owners = StateOwners::new(me, &contents);
    let unused = &owners.streams() - &Box::pin(used_streams(env)).await;
    let lookups = stream::iter(unused)
        .map(|name| async move { matches!(inspector.stream(&name).await, Err(StreamError::Missing)).then_some(name) });
    let missing: Vec<_> = lookups.buffer_unordered(MAX_CONCURRENT_REQUESTS).collect().await;
    let deleted: BTreeSet<_> = missing.into_iter().flatten().collect();
    let catalogs = Box::pin(stale_catalogs(env, me, &contents)).await;
    let kinds = [
        ("deleted stream", owners.subjects_of(&deleted), deleted),
        ("deleted bucket", catalogs.subjects, catalogs.buckets),
    ];
    let details = kinds.iter().filter(|(_, subjects, _)| !subjects.is_empty()).map(|(noun, subjects, names)| {
        let subjects = counted(subjects.len() as u64, "subject");
        format!("{subjects} of {} without an entry ({})", counted(names.len() as u64, noun), abridged(names))
    });
    let detail = details.reduce(|first, second| format!("{first}; {second}"))?;
    let subjects = kinds.into_iter().flat_map(|(_, subjects, _)| subjects).collect();
    let domain = nats.domain.as_ref().map(|domain| format!(" --js-domain {}", quoted(domain))).unwrap_or_default();
    let remedy = format!(
        "unless you will restore one, stop this node's processes and run: rhio check --json | jq -r '.[].subjects[]?' \
         | xargs -I{{}} nats stream purge --force{domain} --subject {{}} {}",
        operand(&nats.state.stream)
    );
    Some(CheckResult { subjects, ..CheckResult::advice(detail, remedy) })
}

/// The streams that the configuration names, or that a running daemon has an entry for.
async fn used_streams(env: &Environment) -> BTreeSet<String> {
    let status = env.daemon().await;
    let publish = &env.config.publish;
    let subscribe = &env.config.subscribe;
    let mut used = BTreeSet::new();
    used.extend(env.config.all_collections().iter().map(|collection| deltas_stream(&collection.name)));
    used.extend(publish.nats_subjects.iter().map(|entry| entry.stream.clone()));
    used.extend(subscribe.nats_subjects.iter().chain(&subscribe.subject_patterns).map(|entry| entry.stream.clone()));
    // A pattern with `*` equals no stream's name.
    used.extend(publish.streams.iter().map(|entry| entry.selector.pattern.clone()));
    used.extend(subscribe.streams.iter().map(|entry| entry.selector.pattern.clone()));
    if let Some(status) = status {
        used.extend(status.publications.iter().filter_map(|entry| entry.stream.clone()));
        used.extend(status.subscriptions.iter().filter_map(|entry| entry.stream.clone()));
    }
    used
}

async fn stale_catalogs(env: &Environment, me: PublicKey, contents: &Contents) -> StaleCatalogs {
    let publish = &env.config.publish;
    let subscribe = &env.config.subscribe;
    let published: Vec<_> =
        publish.s3_buckets.iter().chain(&publish.bucket_patterns).map(|entry| &entry.bucket).collect();
    let subscribed: Vec<_> =
        subscribe.s3_buckets.iter().chain(&subscribe.bucket_patterns).map(|entry| &entry.remote_bucket).collect();
    // The pattern's own check reports a failed listing.
    let existing = match publish.bucket_patterns.is_empty() {
        true => None,
        false => Buckets::names_at(env.config.s3.as_ref()).await.ok(),
    };
    let is_deleted =
        |name: &str| existing.as_ref().is_some_and(|all| !all.contains(name)) && is_by_pattern(&published, name);
    StaleCatalogs::find(me, contents, is_deleted, |name| is_by_pattern(&subscribed, name))
}

/// Whether a bucket is selected, and only with `*`.
fn is_by_pattern(selectors: &[&String], name: &str) -> bool {
    let mut matching =
        selectors.iter().filter(|selector| matches(&selector.replace(NODE_VARIABLE, "*"), name)).peekable();
    matching.peek().is_some() && matching.all(|selector| is_pattern(selector))
}
