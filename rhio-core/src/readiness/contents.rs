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
        "this site holds {surplus} that the source has purged or deleted; remove them here too, as with \
         `nats stream purge --keep {keep}`, or add the stream to 'exclude'"
    )]
    Surplus { surplus: u64, keep: u64 },
}

pub struct Side<'a> {
    pub contents: Contents,
    pub settings: &'a StreamSettings,
}

impl Side<'_> {
    /// Whether its oldest message is about to expire, or has outlived the same message at the other site.
    fn is_expiring(&self, now: u64) -> bool {
        let age = |time: u64| Duration::from_nanos(now.saturating_sub(time)) + MAX_CLOCK_SKEW;
        let limit = self.settings.limit("max_age").map(Duration::from_nanos);
        self.contents.first_time.zip(limit).is_some_and(|(time, limit)| age(time) >= limit)
    }

    /// Whether `max_bytes` may have removed messages. That limit differs between the sites.
    fn is_full(&self) -> bool {
        self.settings.limit("max_bytes").is_some_and(|limit| self.contents.bytes >= limit / 2)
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

    /// A difference in size that the streams' limits do not explain.
    pub fn imbalance(&self, now: u64) -> Option<Imbalance> {
        let Self { source, local, .. } = self;
        if source.settings.has_own_retention() || local.settings.has_own_retention() {
            return None;
        }
        let size = |side: &Side| if self.is_store { side.contents.subjects } else { side.contents.messages };
        // A copy's TTLs start when it stores the messages, so it keeps them longer.
        let has_ttls = source.settings.has("allow_msg_ttl");
        if size(local) < size(source) {
            let has_expired = source.is_expiring(now) || has_ttls && self.copy_at != CopyAt::Here && !self.is_younger();
            return (!has_expired && !local.is_full()).then(|| Imbalance::Deficit(size(source) - size(local)));
        }
        let surplus = size(local) - size(source);
        let is_explained = self.is_store || has_ttls || local.is_expiring(now) || source.is_full();
        (surplus > 0 && !is_explained).then_some(Imbalance::Surplus { surplus, keep: size(source) })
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
            (limited("max_bytes", 3100), [None, None]),
        ] {
            let found = [pair(since(60), since(50), &settings), pair(since(50), since(60), &settings)];
            assert_eq!(found.map(|pair| pair.imbalance(NOW)), expected, "{settings:?}");
        }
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
