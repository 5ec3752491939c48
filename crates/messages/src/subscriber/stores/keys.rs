//! Decides which records are written only if they are newer than their subject's last message.
//!
//! That gives last-writer-wins for contested keys. No IO.

use rhio_core::headers::is_max_age_marker;
use rhio_core::id::PublicKey;
use rhio_core::jetstream::last_value::{LastValue, LastWriteDecision};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_nats::sink::is_queryable;

use super::metadata::is_metadata;

#[derive(Clone, Copy, Debug)]
pub struct KeyPolicy {
    /// Local applications or other authors write to the same keys.
    pub is_contested: bool,
    /// The source is a work-queue or interest stream, so its messages are jobs, and none marks an expiry.
    pub is_from_queue: bool,
    /// Every subject counts as a key. Set to backfill old records into a stream that replaces messages by subject.
    pub is_every_subject: bool,
}

impl KeyPolicy {
    /// Whether a record is compared with its subject's last message. That applies to the values of contested keys, and
    /// to every `MaxAge` marker, which expires only the author's own value. A subject that is not UTF-8 or has a
    /// wildcard token cannot be looked up (`is_queryable`).
    pub fn is_conditional(self, record: &Outgoing) -> bool {
        let subject = &record.parts.subject;
        (self.is_expiry(record) || self.is_every_subject || self.is_contested && is_key(subject))
            && is_queryable(subject)
    }

    /// Whether to write a record, given its subject's last message. `judge` lets the newer one win. But uncontested
    /// object metadata always replaces another writer's (`Others`). It is written conditionally only for the
    /// expected-sequence header, from which crash recovery concludes that missing chunks before it were purged.
    pub fn decide(self, last: LastValue, author: PublicKey, record: &Outgoing) -> LastWriteDecision {
        match last {
            LastValue::Others(_) if !self.is_conditional(record) && is_metadata(&record.parts.subject) => {
                LastWriteDecision::Write
            }
            _ => last.judge(author, record.position, self.is_expiry(record)),
        }
    }

    fn is_expiry(self, record: &Outgoing) -> bool {
        !self.is_from_queue && is_max_age_marker(&record.parts.headers, &record.parts.payload)
    }
}

/// Whether only a subject's newest message counts: it is a KV key, or an object's metadata.
fn is_key(subject: &[u8]) -> bool {
    subject.starts_with(b"$KV.") || is_metadata(subject)
}

#[cfg(test)]
mod tests {
    use rhio_core::log::record::{Position, RecordParts};

    use super::*;

    fn is_conditional(is_contested: bool, is_from_queue: bool, subject: &'static str, headers: &'static str) -> bool {
        let parts = RecordParts { subject: subject.into(), headers: headers.into(), payload: "".into() };
        let record = Outgoing { index: 0, position: Position::default(), parts };
        KeyPolicy { is_contested, is_from_queue, is_every_subject: false }.is_conditional(&record)
    }

    #[test]
    fn contested_values_and_expiry_markers_are_conditional() {
        for (subject, is_value) in [
            ("$KV.K.key", true),
            ("$O.O.M.name", true),
            ("$O.O.C.part", false),
            ("$KV.K.*", false),
            ("s.x", false),
            ("s.$KV.x", false),
        ] {
            assert_eq!(is_conditional(true, false, subject, ""), is_value, "{subject}");
            assert!(!is_conditional(false, false, subject, ""), "{subject}");
        }
        let expiry = "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: 1s\r\n\r\n";
        assert!(is_conditional(false, false, "s.x", expiry) && !is_conditional(false, true, "s.x", expiry));
    }
}
