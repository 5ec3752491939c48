//! Checks the destination streams of a standby site, whose consumers follow those of the primary site. After a failover the
//! application runs here, and may declare the stream with its own settings at every start.

use std::collections::BTreeSet;

use rhio_nats::client::inspector::{AccountInspector, StreamError};
use rhio_nats::jetstream::facts::StreamFacts;
use rhio_nats::jetstream::limits::MESSAGE_OVERHEAD;

use super::environment::Environment;
use super::nats::{NO_NATS, REQUEST_TIMEOUT};
use super::{CheckResult, Item, Plan};
use crate::cli::render::numbers::{bytes, counted};

const SIZING: &str = "if the application declares the stream, limit it by max_msgs or max_age at both sites, with a max_bytes \
                      that is never reached: 400 bytes more for each message (docs/operations/consumer-failover.md)";

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let following = env.config.subscribe.nats_subjects.iter().filter(|entry| !entry.consumers.is_empty());
    for stream in following.map(|entry| entry.stream.clone()).collect::<BTreeSet<_>>() {
        let item = Item::named("standby_stream", "standby stream", &stream);
        plan.add(item, |env| async move { check(&env, &stream).await });
    }
}

async fn check(env: &Environment, name: &str) -> CheckResult {
    let Ok(client) = env.nats().await else { return CheckResult::skipped(NO_NATS) };
    match AccountInspector::new(client, REQUEST_TIMEOUT).stream(name).await {
        Ok(stream) => schedules(&stream).into_iter().fold(capacity(&stream), CheckResult::and),
        Err(StreamError::Missing) => CheckResult::advice(
            "does not exist yet, and 'create' would give it other settings than the source's",
            "if the application declares the stream, create it from that declaration before rhio starts here",
        )
        .advice_aside(),
        Err(error) => CheckResult::skipped(&error.to_string()),
    }
}

/// Never a failure: this site does not know the source's limit, nor who declares the stream.
fn capacity(stream: &StreamFacts) -> CheckResult {
    let Some(max_bytes) = stream.max_bytes else { return CheckResult::ok("has no max_bytes") };
    // Replicated messages are stored with rhio's headers, so the average includes them.
    let size = stream.bytes.checked_div(stream.messages).unwrap_or_default().max(MESSAGE_OVERHEAD);
    if let Some(max) = stream.max_messages.filter(|max| *max <= max_bytes / size) {
        let each = bytes(max_bytes / max);
        return CheckResult::ok(format!("max_bytes holds its max_msgs of {} of up to {each}", counted(max, "message")));
    }
    let detail = format!(
        "replicated messages carry rhio's headers, so a max_bytes of {} holds fewer of them than the same limit at the source",
        bytes(max_bytes)
    );
    if stream.max_age.is_some() && stream.max_messages.is_none() && stream.bytes < max_bytes / 2 {
        CheckResult::advice(detail, SIZING).advice_aside()
    } else {
        CheckResult::warn(detail, SIZING)
    }
}

fn schedules(stream: &StreamFacts) -> Option<CheckResult> {
    stream.allow_schedules.then(|| {
        CheckResult::warn(
            "message schedules are not replicated, and keep firing at the site that has them",
            "at a move, delete the pending schedules there and publish them again here",
        )
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::Outcome;
    use super::*;

    #[test]
    fn max_bytes_is_a_warning_unless_another_limit_comes_first() {
        let outcome = |stream: StreamFacts| capacity(&StreamFacts { max_bytes: Some(100_000), ..stream }).outcome;
        assert_eq!(outcome(StreamFacts::default()), Outcome::Warn);
        let by_count = |max| StreamFacts { max_messages: Some(max), ..Default::default() };
        assert_eq!(outcome(by_count(200)), Outcome::Ok);
        assert_eq!(outcome(by_count(1000)), Outcome::Warn);
        assert_eq!(outcome(StreamFacts { messages: 10, bytes: 10_000, ..by_count(200) }), Outcome::Warn);
        let by_age = StreamFacts { max_age: Some(Duration::from_secs(60)), ..Default::default() };
        assert_eq!(outcome(by_age.clone()), Outcome::Ok);
        assert_eq!(outcome(StreamFacts { messages: 200, bytes: 90_000, ..by_age }), Outcome::Warn);
    }
}
