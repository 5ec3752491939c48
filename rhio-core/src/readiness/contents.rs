//! Compares what two whole streams hold, once replication has caught up.
//!
//! A message is identified by its *origin time*, its timestamp at the site that first stored it. Streams without holes
//! are compared by their ends, and others message by message as in `rhio verify`. That comparison covers only what the
//! source publishes, and excuses what it has trimmed, so the sizes must agree too.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::settings::{CopyAt, StreamSettings};

/// How far the sites' clocks and expiry timers may differ.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);

/// The largest message of a stream without `max_msg_size`: the highest `max_payload` that NATS recommends.
const MAX_MESSAGE_SIZE: u64 = 8 << 20;
/// The most that storage adds to a message, with its subject.
const MAX_RECORD_OVERHEAD: u64 = 8 << 10;

/// How old a message with this origin time can be by the other site's clock.
pub fn max_age_of(time: u64, now: u64) -> Duration {
    Duration::from_nanos(now.saturating_sub(time)) + MAX_CLOCK_SKEW
}

/// A stream at one moment. Times are in nanoseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Contents {
    pub created: u64,
    pub messages: u64,
    pub bytes: u64,
    pub subjects: u64,
    pub last_seq: u64,
    pub has_holes: bool,
    /// The origin times of its first and last message.
    pub first_time: Option<u64>,
    pub last_time: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Imbalance {
    #[error(
        "the source holds {0} more than this site, such as pending schedules, another node's messages, or this site's own \
         from before a loss; restore them (docs/operations/disaster-recovery.md), or add the stream to 'exclude'"
    )]
    Deficit(u64),
    #[error(
        "this site holds {surplus} that the source has purged; remove them here too, as with \
         `nats stream purge --keep {keep}`, or add the stream to 'exclude'"
    )]
    Surplus { surplus: u64, keep: u64 },
}

/// What the source's retention implies for a message that this site has published.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OwnMessage {
    MustBeAtSource,
    /// It is older than all that the source holds, so the sizes decide.
    Trimmed,
    MayHaveExpired,
}

pub struct Side<'a> {
    pub contents: Contents,
    pub settings: &'a StreamSettings,
}

impl Side<'_> {
    /// Whether `max_age` is about to remove a message with this origin time, or would have at its first site.
    fn is_expiring(&self, time: u64, now: u64) -> bool {
        self.settings.limit("max_age").is_some_and(|limit| max_age_of(time, now) >= Duration::from_nanos(limit))
    }

    /// Whether `max_bytes` may have removed messages, because another one may not fit. That limit differs between the
    /// sites. With `discard: new`, as in a KV bucket, it removes none.
    fn is_full(&self) -> bool {
        let largest =
            self.settings.limit("max_msg_size").unwrap_or(MAX_MESSAGE_SIZE).saturating_add(MAX_RECORD_OVERHEAD);
        let is_reached = |limit: u64| self.contents.bytes >= limit - largest.min(limit / 2);
        !self.settings.has("discard") && self.settings.limit("max_bytes").is_some_and(is_reached)
    }
}

pub struct Pair<'a> {
    pub source: Side<'a>,
    pub local: Side<'a>,
    pub copy_at: CopyAt,
    /// It is a KV bucket or an object store, in which only each subject's last message counts.
    pub is_store: bool,
}

impl Pair<'_> {
    /// The local sequence at which the source's first message must be, if the ends can prove that all are here.
    pub fn expected_start(&self) -> Option<u64> {
        let source = self.source.contents;
        let local = self.local.contents;
        let surplus = local.messages.checked_sub(source.messages)?;
        let is_aligned = !source.has_holes && !local.has_holes && source.last_time == local.last_time;
        (is_aligned && (surplus == 0 || !self.is_store)).then(|| (local.last_seq + 1).saturating_sub(source.messages))
    }

    /// A difference in size that the streams' limits do not explain. `purged` counts the local messages that
    /// [precede the source's](Self::precedes_source) and have not [expired](Self::has_expired); it is needed only with
    /// a [surplus that may have expired](Self::has_expiring_surplus).
    pub fn imbalance(&self, purged: u64, now: u64) -> Option<Imbalance> {
        let Self { source, local, .. } = self;
        let deficit = self.size(source).saturating_sub(self.size(local));
        if deficit > 0 && !self.has_own_retention() {
            // A copy's TTLs start when it stores the messages, so it keeps them longer.
            let has_longer_ttls = source.settings.has("allow_msg_ttl") && self.copy_at != CopyAt::Here;
            let has_expired = source.contents.first_time.is_some_and(|time| source.is_expiring(time, now))
                || has_longer_ttls && !self.is_younger();
            return (!has_expired && !local.is_full()).then_some(Imbalance::Deficit(deficit));
        }
        let surplus = if self.has_expiring_surplus() { purged } else { self.surplus() };
        (surplus > 0).then_some(Imbalance::Surplus { surplus, keep: source.contents.messages })
    }

    /// The messages that this site lacks although the sizes agree, because it has `trimmed` others that the source lacks.
    pub fn hidden_deficit(&self, trimmed: u64, now: u64) -> Option<Imbalance> {
        let contents =
            Contents { messages: self.local.contents.messages.saturating_sub(trimmed), ..self.local.contents };
        let source = Side { contents: self.source.contents, settings: self.source.settings };
        let rest = Pair { source, local: Side { contents, settings: self.local.settings }, ..*self };
        rest.imbalance(0, now).filter(|imbalance| matches!(imbalance, Imbalance::Deficit(_)))
    }

    /// For a message with this origin time. A store's oldest key is a key like any other.
    pub fn own_message(&self, time: u64, now: u64) -> OwnMessage {
        if self.has_expired(time, now) {
            OwnMessage::MayHaveExpired
        } else if self.precedes_source(time) && (!self.is_store || self.source.is_full()) {
            OwnMessage::Trimmed
        } else {
            OwnMessage::MustBeAtSource
        }
    }

    pub fn has_expiring_surplus(&self) -> bool {
        self.surplus() > 0 && ["max_age", "allow_msg_ttl"].iter().any(|name| self.source.settings.has(name))
    }

    /// Whether a message with this origin time is older than all that the source holds.
    pub fn precedes_source(&self, time: u64) -> bool {
        self.source.contents.first_time.is_none_or(|first| time < first)
    }

    /// Whether the source's `max_age` has removed a message with this origin time.
    pub fn has_expired(&self, time: u64, now: u64) -> bool {
        self.source.is_expiring(time, now)
    }

    /// How many more messages are here, unless that is to be expected.
    fn surplus(&self) -> u64 {
        let is_expected = self.is_store || self.has_own_retention() || self.source.is_full();
        if is_expected { 0 } else { self.local.contents.messages.saturating_sub(self.source.contents.messages) }
    }

    fn size(&self, side: &Side) -> u64 {
        if self.is_store { side.contents.subjects } else { side.contents.messages }
    }

    fn has_own_retention(&self) -> bool {
        self.source.settings.has_own_retention() || self.local.settings.has_own_retention()
    }

    /// Whether the local stream was created after the source's first message, and has not got that.
    fn is_younger(&self) -> bool {
        let local = self.local.contents;
        let predates = |time: u64| time < local.created && local.first_time.is_none_or(|own| time < own);
        self.source.contents.first_time.is_some_and(predates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::readiness::settings::Setting;

    const SECOND: u64 = 1_000_000_000;
    const NOW: u64 = 100 * SECOND;

    /// One message of 100 bytes for each second from `first` to 90.
    fn since(first: u64) -> Contents {
        let messages = 91 - first;
        Contents {
            messages,
            bytes: messages * 100,
            last_seq: 90,
            first_time: Some(first * SECOND),
            last_time: Some(90 * SECOND),
            ..Contents::default()
        }
    }

    fn pair(source: Contents, local: Contents, settings: &StreamSettings) -> Pair<'_> {
        let side = |contents| Side { contents, settings };
        Pair { source: side(source), local: side(local), copy_at: CopyAt::Here, is_store: false }
    }

    fn limited(name: &str, limit: u64) -> StreamSettings {
        StreamSettings::new([(name.to_owned(), Setting::Number(limit as i64))].into())
    }

    #[test]
    fn only_a_limit_that_is_reached_explains_another_size() {
        let surplus = Some(Imbalance::Surplus { surplus: 10, keep: 31 });
        for (settings, expected) in [
            (StreamSettings::default(), [surplus, Some(Imbalance::Deficit(10))]),
            (limited("max_age", 3600 * SECOND), [surplus, Some(Imbalance::Deficit(10))]),
            (limited("max_bytes", 1 << 20), [surplus, Some(Imbalance::Deficit(10))]),
            (limited("max_age", 40 * SECOND), [None, None]),
            (limited("max_age", 50 * SECOND), [Some(Imbalance::Surplus { surplus: 7, keep: 31 }), None]),
            (limited("max_bytes", 3100), [None, None]),
        ] {
            let found = [pair(since(60), since(50), &settings), pair(since(50), since(60), &settings)];
            let purged = |pair: &Pair| {
                let times = (50..=90).map(|second| second * SECOND);
                times.filter(|time| pair.precedes_source(*time) && !pair.has_expired(*time, NOW)).count() as u64
            };
            assert_eq!(found.map(|pair| pair.imbalance(purged(&pair), NOW)), expected, "{settings:?}");
        }
    }

    #[test]
    fn max_bytes_explains_a_surplus_only_if_it_can_have_removed_messages() {
        let mut settings = limited("max_bytes", 1 << 30);
        let has_surplus = |settings: &StreamSettings, bytes| {
            pair(Contents { bytes, ..since(60) }, since(50), settings).imbalance(0, NOW).is_some()
        };
        assert!(has_surplus(&settings, 1000 << 20));
        assert!(!has_surplus(&settings, 1020 << 20));
        settings.values.insert("discard".to_owned(), Setting::Word("new".to_owned()));
        assert!(has_surplus(&settings, 1 << 30));
    }

    #[test]
    fn a_trimmed_message_does_not_make_up_for_a_missing_one() {
        let settings = StreamSettings::default();
        let equal = pair(since(60), since(60), &settings);
        assert_eq!(equal.hidden_deficit(0, NOW), None);
        assert_eq!(equal.hidden_deficit(1, NOW), Some(Imbalance::Deficit(1)));
        assert_eq!(pair(since(60), since(50), &settings).hidden_deficit(10, NOW), None);
    }

    #[test]
    fn only_retention_excuses_an_own_key() {
        let settings = limited("max_age", 60 * SECOND);
        let stream = pair(since(60), since(30), &settings);
        assert_eq!(stream.own_message(50 * SECOND, NOW), OwnMessage::Trimmed);
        let store = Pair { is_store: true, ..stream };
        assert_eq!(store.own_message(50 * SECOND, NOW), OwnMessage::MustBeAtSource);
        assert_eq!(store.own_message(30 * SECOND, NOW), OwnMessage::MayHaveExpired);
    }

    #[test]
    fn the_ends_prove_only_streams_without_holes() {
        let settings = StreamSettings::default();
        let start = |source, local| pair(source, local, &settings).expected_start();
        assert_eq!(start(since(60), since(50)), Some(60));
        assert_eq!(start(since(50), since(60)), None);
        assert_eq!(start(since(60), Contents { has_holes: true, ..since(50) }), None);
        assert_eq!(start(since(60), Contents { last_time: Some(1), ..since(60) }), None);
    }
}
