//! Skips records that exceed a size limit of the destination, so that they do not block the rest.
//!
//! [`OversizePolicy`](rhio_messages_proto::subscriber::write_strategy::OversizePolicy) decides when to stop retrying
//! one. Sizes include the headers that rhio adds.

use std::time::Duration;

use rhio_core::headers::Stamp;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::record::Position;
use rhio_messages_proto::subscriber::applier::Write;
use rhio_messages_proto::subscriber::write_strategy::Oversized;

use super::StreamWriter;
use crate::subscriber::stores::keys::KeyPolicy;
use crate::subscriber::stores::metadata::is_metadata;

/// How long the limits that the server reported at connect count as current.
const FRESH_CONNECTION: Duration = Duration::from_secs(10);
/// How long an oversized message blocks the rest, so that an operator or another server of the cluster can admit it.
const GRACE_SECONDS: u64 = 15;

impl StreamWriter<'_> {
    /// Removes such records from `write`, and reports each once. `is_passed` returns whether later messages are already stored.
    ///
    /// Returns whether one may not be skipped yet, so that the write will fail there. No later record may be skipped until
    /// then, because a skip is reported only if it follows all earlier ones.
    pub fn skip_oversized(&mut self, write: &mut Write, keys: KeyPolicy, is_passed: impl Fn(Position) -> bool) -> bool {
        let stamp = self.destination.stamp_of(&write.operation);
        let mut is_blocked = false;
        write.records.retain(|record| {
            if is_blocked {
                return true;
            }
            let Some(reason) = self.reason_to_skip(&stamp, record, keys, &is_passed, &mut is_blocked) else {
                return true;
            };
            if self.retry.skip(record.position) {
                let seq = record.position.seq.0;
                let subject = String::from_utf8_lossy(&record.parts.subject);
                let message = format!("skipped source message {seq} ('{subject:.200}'): it {reason}");
                self.subscription.status.count_unreplicable(&message);
            }
            false
        });
        is_blocked
    }

    /// Returns `None` to keep a record: it fits, or it may not be skipped yet, so that its write fails and is retried.
    /// The latter sets `is_blocked`.
    fn reason_to_skip(
        &mut self,
        stamp: &Stamp,
        record: &Outgoing,
        keys: KeyPolicy,
        is_passed: impl Fn(Position) -> bool,
        is_blocked: &mut bool,
    ) -> Option<String> {
        // A conditional write needs room for more headers. That is every write with `exclusive` or `deduplicate`,
        // object store metadata, and what `keys` compares with its subject's last message, such as KV values.
        let is_conditional = self.state.config().effective_options().is_idempotent()
            || keys.is_conditional(record)
            || is_metadata(&record.parts.subject);
        if !self.sink().headers_fit(stamp, record, is_conditional) {
            let reason =
                "exceeds the NATS header size limit once rhio's headers are added; republish it with smaller headers";
            // It is never skipped if the source is a work queue or interest stream, which would then delete it.
            return (!self.is_from_queue).then(|| reason.to_owned());
        }
        let (limit, reason) = if let Some(len) = self.sink().oversized_control_line(stamp, record) {
            let reason = format!(
                "needs a control line of {len} bytes for its subject; raise max_control_line on the destination NATS \
                 servers, then republish it"
            );
            (None, reason)
        } else {
            let limit = self.sink().max_message_size();
            let len = self.sink().oversized_len(stamp, record, is_conditional, limit)?;
            let reason = format!(
                "is {len} bytes including headers, over the limit of {limit}; raise max_payload on the destination NATS \
                 servers and max_msg_size on the stream, then republish it"
            );
            (Some(limit), reason)
        };
        let message = Oversized {
            position: record.position,
            limit: limit.unwrap_or(0),
            is_from_queue: self.is_from_queue,
            is_passed: is_passed(record.position),
            is_limit_current: self.opened_at.elapsed() < FRESH_CONNECTION,
        };
        let now = self.retry.clock.now();
        let grace = failpoint::setting("RHIO_TEST_TOO_LARGE_SECONDS").unwrap_or(GRACE_SECONDS);
        let policy = if limit.is_some() { &mut self.retry.large_payloads } else { &mut self.retry.long_subjects };
        *is_blocked = !policy.skips(message, grace * 1_000, now);
        (!*is_blocked).then_some(reason)
    }
}
