//! Checks the entries that select streams, buckets or nodes by pattern: whether the listings that they need are
//! permitted, and what they match now. Only a running daemon knows what its peers publish.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use p2panda_core::SigningKey;
use rhio_api::model::MatchState;
use rhio_config::{Node, SubscribeSubject};
use rhio_core::patterns::{Expansion, Facts, Input, LocalStream, Outcome, Reason, Report, expand};
use rhio_core::settings::patterns::{is_pattern, matches};
use rhio_router::{Diagnostic, ErrorCode};
use tokio::sync::OnceCell;
use tokio::time::timeout;

use super::environment::Environment;
use super::finding::abridged;
use super::nats::NO_NATS;
use super::{CheckResult, Item, Plan, buckets, streams};
use crate::cli::render::numbers::counted;

const LIST_TIMEOUT: Duration = Duration::from_secs(8);

/// The expansion that all patterns' probes share.
struct Expanded {
    expansion: Expansion,
    /// The configured peers, and the joined ones if a daemon runs.
    nodes: Vec<Node>,
    failures: Vec<(Input, CheckResult)>,
}

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let shared = Arc::new(OnceCell::new());
    // The reports and their order depend only on the configuration.
    for (index, report) in expand_with(env, &[], &Facts::default()).reports.into_iter().enumerate() {
        let shared = Arc::clone(&shared);
        let kind = if report.node.is_some() { "subscribe_pattern" } else { "publish_pattern" };
        plan.add(Item::named(kind, "pattern", &report.name), move |env| async move {
            let expanded = shared.get_or_init(|| Box::pin(list_and_expand(&env))).await;
            Box::pin(check(&env, expanded, expanded.expansion.reports.get(index).unwrap_or(&report))).await
        });
    }
}

fn expand_with(env: &Environment, nodes: &[Node], facts: &Facts) -> Expansion {
    let me = env.me().unwrap_or_else(|| SigningKey::from_bytes(&[0; 32]).verifying_key().into());
    expand(&env.config.desired().for_peers(nodes, env.me()), nodes, me, facts)
}

async fn list_and_expand(env: &Environment) -> Expanded {
    let config = &env.config;
    let lists_streams = !config.publish.streams.is_empty() || !config.subscribe.streams.is_empty();
    let lists_buckets = !config.publish.bucket_patterns.is_empty();
    let (streams, buckets, nodes) = tokio::join!(
        OptionFuture::from(lists_streams.then(|| Box::pin(list_streams(env)))),
        OptionFuture::from(lists_buckets.then(|| Box::pin(buckets::names(config.s3.as_ref())))),
        Box::pin(env.peers()),
    );
    let mut failures = Vec::new();
    let facts = Facts {
        state_stream: config.nats.state.stream.clone(),
        inbox_prefix: config.nats.inbox_prefix.clone(),
        streams: streams.and_then(|listed| listed.map_err(|result| failures.push((Input::Streams, result))).ok()),
        buckets: buckets.and_then(|listed| listed.map_err(|result| failures.push((Input::Buckets, result))).ok()),
        ..Facts::default()
    };
    Expanded { expansion: expand_with(env, &nodes, &facts), nodes, failures }
}

async fn list_streams(env: &Environment) -> Result<BTreeMap<String, LocalStream>, CheckResult> {
    let client = env.nats().await.map_err(|_| CheckResult::skipped(NO_NATS))?;
    let failed = |error: Diagnostic| CheckResult::fail(format!("cannot list streams: {error}"), error.remedy());
    match timeout(LIST_TIMEOUT, rhio_nats::listing::streams(client)).await {
        Ok(listed) => listed.map_err(|error| failed((&error).into())),
        Err(_) => Err(failed(Diagnostic::new(ErrorCode::NatsTimeout, "the request timed out"))),
    }
}

async fn check(env: &Environment, expanded: &Expanded, report: &Report) -> CheckResult {
    let from = report.node.as_ref().map(|node| format!(" from '{node}'")).unwrap_or_default();
    let about = CheckResult::ok(format!("{} selects '{}'{from}", report.section, report.selects));
    if let Some((_, failure)) = expanded.failures.iter().find(|(input, _)| report.missing.contains(input)) {
        return about.and(failure.clone());
    }
    let mut results = Vec::new();
    match &report.node {
        None => {
            // A standby publishes its mirrors once they are promoted.
            let is_match = |outcome: &Outcome| matches!(outcome, Outcome::Matched | Outcome::Skipped(Reason::Standby));
            let matched = report.matches.iter().filter(|one| is_match(&one.outcome));
            results.push(matching(matched.map(|one| &one.source).collect(), "name", "nothing"));
        }
        Some(node) if is_pattern(node) => {
            let names = expanded.nodes.iter().filter_map(|node| node.name.as_ref());
            let none = if env.daemon().await.is_some() { "no peer" } else { "no entry of 'nodes'" };
            results.push(matching(names.filter(|name| matches(node, name)).collect(), "node", none));
        }
        Some(_) => {}
    }
    results.extend(left_out(report));
    results.extend(report.warnings.iter().map(|warning| CheckResult::warn(warning.clone(), "correct 'exclude'")));
    if report.missing.iter().any(|input| matches!(input, Input::Listing(_) | Input::Node(_))) {
        results.push(from_daemon(env, report).await);
    }
    // One node's destination stream stands for all.
    let mut entries = expanded.expansion.entries.subscribe.nats_subjects.iter();
    let is_own = |entry: &&SubscribeSubject| entry.pattern.as_ref() == Some(&report.name);
    if let Some(entry) = entries.find(is_own).filter(|_| report.section == "subscribe.nats_subjects") {
        let result = Box::pin(streams::subscribed(env, entry)).await;
        results.push(CheckResult { detail: format!("stream '{}' of {}", entry.stream, result.detail), ..result });
    }
    results.into_iter().fold(about, CheckResult::and)
}

/// An empty match is no evidence that the pattern is right.
fn matching(names: BTreeSet<&String>, noun: &str, none: &str) -> CheckResult {
    if names.is_empty() {
        return CheckResult::warn(format!("matches {none} now"), "check the pattern, unless its matches come later");
    }
    CheckResult::ok(format!("matches {} ({})", counted(names.len() as u64, noun), abridged(names)))
}

fn left_out(report: &Report) -> impl Iterator<Item = CheckResult> + use<> {
    let mut skipped = Vec::new();
    let mut refused = Vec::new();
    for one in &report.matches {
        let name = one.node.as_ref().unwrap_or(&one.source);
        match &one.outcome {
            Outcome::Skipped(reason) => skipped.push(format!("'{name}' ({reason})")),
            Outcome::Refused(reason) => refused.push(format!("'{name}' ({reason})")),
            Outcome::Matched | Outcome::Gone => {}
        }
    }
    let remedy = ErrorCode::PatternRefused.remedy();
    let skipped = (!skipped.is_empty()).then(|| CheckResult::ok(format!("skips {}", abridged(skipped))));
    let refused = (!refused.is_empty()).then(|| CheckResult::fail(format!("refuses {}", abridged(refused)), remedy));
    skipped.into_iter().chain(refused)
}

/// The sources that the running daemon has found. Its refusals and errors are among its health problems.
async fn from_daemon(env: &Environment, report: &Report) -> CheckResult {
    let mut running = env.daemon().await.into_iter().flat_map(|status| &status.patterns);
    let same = running.find(|it| {
        it.name == report.name && it.section == report.section && it.selects == report.selects && it.node == report.node
    });
    let Some(same) = same else {
        return CheckResult::ok("the author's names are not checked until the daemon runs it");
    };
    let matched = same.matches.iter().filter(|one| one.state == MatchState::Matched);
    if same.awaits_move {
        return CheckResult::ok("this site has the streams, so it has nothing to mirror until a move");
    }
    matching(matched.map(|one| &one.source).collect(), "name", "nothing")
}
