//! For `rhio check`: the order and duplicate guarantees of a destination stream, and how to get stronger ones. No IO.

use rhio_config::WriteOptions;
use rhio_nats::jetstream::facts::{Retention, StreamFacts};

use super::finding::{CheckResult, stream_edit};
use crate::cli::render::numbers::duration;

/// The JetStream API level of NATS 2.14, which added `allow_batched`.
const FAST_INGEST_API_LEVEL: u32 = 4;

/// A subscription's stream, and the configuration that affects its guarantees.
pub(super) struct Destination<'a> {
    pub stream: &'a StreamFacts,
    pub writes: WriteOptions,
    /// This node also publishes subjects of the stream.
    pub is_published: bool,
    pub domain: Option<&'a str>,
}

impl Destination<'_> {
    /// Never a failure: replication works with the weakest guarantee too.
    pub fn guarantees(&self) -> CheckResult {
        let conflict = self.exclusive_conflict().filter(|_| self.writes.exclusive).map(|reason| {
            CheckResult::warn(
                format!("exclusive is unsafe here because {reason}"),
                "replace `exclusive` with `deduplicate: true`, or subscribe into a separate stream",
            )
        });
        let guarantees = self.order().advice_aside().and(self.duplicates().all_aside());
        conflict.into_iter().chain(self.rejected_ids()).fold(guarantees, CheckResult::and)
    }

    /// rhio checks the capacity before it writes, but another writer can use it up in between.
    fn rejected_ids(&self) -> Option<CheckResult> {
        (self.writes.deduplicate && self.stream.remembers_rejected_ids()).then(|| {
            let window = duration(self.stream.duplicate_window.as_secs_f64());
            CheckResult::warn(
                format!(
                    "if another writer fills the stream during a write, replication pauses for up to {window}, because \
                     this NATS version remembers the id of a rejected message"
                ),
                "upgrade to NATS 2.12 or later, or make sure the stream never fills",
            )
        })
    }

    fn order(&self) -> CheckResult {
        let Self { stream, writes, .. } = self;
        if stream.allow_batched && !stream.no_ack {
            return CheckResult::ok("order: enforced by the server (allow_batched)");
        }
        if writes.exclusive {
            return CheckResult::ok("order: enforced by the server (exclusive)");
        }
        let enable = self.enable_fast_ingest();
        if writes.strict_order {
            let detail = "order: enforced with one round trip per message (strict_order)";
            return CheckResult::advice(detail, format!("for higher throughput, {enable}"));
        }
        let exclusive = if writes.deduplicate || self.exclusive_conflict().is_some() {
            ""
        } else {
            "`exclusive: true` if nothing else writes to the stream, or "
        };
        let remedy = format!("to enforce order, {enable}, or set {exclusive}`strict_order: true` (slower)");
        if !stream.deny_delete && !writes.deduplicate {
            let repair = " (if NATS drops a write, rhio deletes and rewrites the later messages)";
            return CheckResult::advice(format!("order: not enforced{repair}"), remedy).aside(repair);
        }
        let detail = "order: not enforced (if NATS drops a write, that message is stored out of order)";
        // Leader elections drop writes. A KV bucket always denies deletes, and needs order only per key.
        if stream.is_clustered && !stream.name.starts_with("KV_") {
            CheckResult::warn(detail, remedy)
        } else {
            CheckResult::advice(detail, remedy)
        }
    }

    fn enable_fast_ingest(&self) -> String {
        if self.stream.api_level < FAST_INGEST_API_LEVEL {
            return "upgrade to NATS 2.14 or later for allow_batched".to_owned();
        }
        let flags = if self.stream.no_ack { "--allow-fast --ack" } else { "--allow-fast" };
        format!(
            "run `{}` (nats CLI 0.4 or later; an application that creates or updates the stream must set \
             allow_batched too)",
            stream_edit(&self.stream.name, flags, self.domain)
        )
    }

    fn duplicates(&self) -> CheckResult {
        if self.writes.exclusive {
            return CheckResult::ok("duplicates after a crash: none (exclusive)");
        }
        let window = duration(self.stream.duplicate_window.as_secs_f64());
        let is_queue = self.stream.retention != Retention::Limits;
        match (self.writes.deduplicate, is_queue) {
            (true, _) if self.stream.duplicate_window.is_zero() => CheckResult::warn(
                "deduplicate has no effect because the stream has no duplicate window",
                format!("run `{}`", stream_edit(&self.stream.name, "--dupe-window 2m", self.domain)),
            ),
            (true, true) => CheckResult::ok(format!(
                "duplicates after a crash: none within the duplicate window of {window}, unless NATS restarts too \
                 (deduplicate)"
            )),
            (true, false) => CheckResult::ok(format!(
                "duplicates after a crash: none while the stream retains the messages, or within the duplicate window \
                 of {window} (deduplicate)"
            )),
            (false, false) => CheckResult::ok("duplicates after a crash: none while the stream retains the messages"),
            (false, true) => {
                let deduplicate = format!("`deduplicate: true` (duplicate window: {window})");
                let settings = match self.exclusive_conflict() {
                    Some(reason) => format!("{deduplicate}, not `exclusive`, because {reason}"),
                    None => format!("`exclusive: true` if nothing else writes to the stream, or else {deduplicate}"),
                };
                CheckResult::warn(
                    "duplicates after a crash: a batch that was already consumed may be duplicated",
                    format!("to prevent duplicates, set {settings}"),
                )
            }
        }
    }

    /// Why the stream is unsuitable for `exclusive`.
    fn exclusive_conflict(&self) -> Option<&'static str> {
        let conflicts = [
            (self.stream.has_sources, "the stream has sources"),
            (self.stream.has_delete_markers, "the server writes delete markers to the stream"),
            (self.stream.allow_schedules, "the stream allows message schedules"),
            (self.is_published, "this node also publishes the stream, which implies local writers"),
            (
                self.stream.republishes,
                "the stream republishes with the expected sequence, so a stream that captures the copies rejects them",
            ),
        ];
        conflicts.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::finding::Outcome;
    use super::*;

    const DEFAULT: WriteOptions = WriteOptions { exclusive: false, deduplicate: false, strict_order: false };
    const DEDUPLICATE: WriteOptions = WriteOptions { deduplicate: true, ..DEFAULT };

    fn stream() -> StreamFacts {
        StreamFacts { name: "S".into(), api_level: 4, duplicate_window: Duration::from_secs(120), ..Default::default() }
    }

    fn check(stream: StreamFacts, writes: WriteOptions) -> CheckResult {
        Destination { stream: &stream, writes, is_published: false, domain: None }.guarantees()
    }

    #[test]
    fn the_command_is_printed_only_for_a_server_that_supports_it() {
        let remedy = |stream| check(stream, DEFAULT).remedy.unwrap_or_default();
        assert!(remedy(stream()).contains("`nats stream edit 'S' --allow-fast`"));
        let old = remedy(StreamFacts { api_level: 3, ..stream() });
        assert!(old.contains("NATS 2.14") && old.contains("strict_order") && !old.contains("--allow-fast"), "{old}");
        assert_eq!(remedy(StreamFacts { allow_batched: true, ..stream() }), "");
        assert!(remedy(StreamFacts { allow_batched: true, no_ack: true, ..stream() }).contains("--ack"));
    }

    #[test]
    fn order_that_cannot_be_repaired_is_a_warning_in_a_cluster() {
        let clustered = || StreamFacts { is_clustered: true, ..stream() };
        let append_only = || StreamFacts { deny_delete: true, ..clustered() };
        assert_eq!(check(clustered(), DEFAULT).outcome, Outcome::Ok);
        assert_eq!(check(clustered(), DEDUPLICATE).outcome, Outcome::Warn);
        assert_eq!(check(append_only(), DEFAULT).outcome, Outcome::Warn);
        assert_eq!(check(append_only(), WriteOptions { strict_order: true, ..DEFAULT }).outcome, Outcome::Ok);
        assert_eq!(check(StreamFacts { name: "KV_a".into(), ..append_only() }, DEFAULT).outcome, Outcome::Ok);
    }

    #[test]
    fn a_queue_with_other_writers_is_not_advised_to_be_exclusive() {
        let queue = StreamFacts { retention: Retention::Interest, has_sources: true, ..stream() };
        let remedy = check(queue, DEFAULT).remedy.unwrap_or_default();
        assert!(remedy.contains("deduplicate: true") && !remedy.contains("exclusive: true"), "{remedy}");
    }

    #[test]
    fn deduplicate_needs_a_duplicate_window() {
        let result = check(StreamFacts { duplicate_window: Duration::ZERO, ..stream() }, DEDUPLICATE);
        assert!(result.outcome == Outcome::Warn && result.detail.contains("no effect"), "{result:?}");
    }
}
