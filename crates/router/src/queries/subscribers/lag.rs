//! Decides how far one subscriber is behind one publication. No IO.
//!
//! The evidence is the subscriber's receipts, which name the last operation that it has of a log. Without evidence, a
//! subscriber is never up to date. Times are in milliseconds since the Unix epoch.

use std::time::{Duration, SystemTime};

use rhio_api::model::{Bound, SubscriberLag, SubscriberState};
use rhio_core::id::{LogId, OpSeq};
use rhio_core::log::operation::Head;
use rhio_core::receipts::format::{NumberSet, Receipt};
use rhio_mirrors::Backlog as MirrorBacklog;

/// The lag that is normal for a connected subscriber, which delays its receipts on a slow link.
const CONNECTED_GRACE: u64 = 30_000;
/// The same behind a replica, where only lag reveals that a subscriber is down.
const FORWARDED_GRACE: u64 = 10_000;
/// A mirror's session describes the stream every few seconds, unless it is blocked.
const MAX_DESCRIPTION_AGE: Duration = Duration::from_secs(30);

/// How a subscriber's receipts can reach this node now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    Connected,
    Forwarded,
    Offline,
}

#[derive(Clone, Copy, Debug)]
pub struct Log {
    pub id: LogId,
    pub head: Option<Head>,
    /// Its messages or catalog entries.
    pub items: u64,
    /// Its source stream was replaced, so a subscriber cannot complete it.
    pub is_obsolete: bool,
}

/// What a publication offers.
#[derive(Debug, Default)]
pub struct Source {
    /// Newest first; empty while the publication is not active.
    pub logs: Vec<Log>,
    /// Items that are in no log yet; `None` while that is unknown.
    pub unsigned: Option<u64>,
    /// A bucket's current objects; `None` for a stream.
    pub objects: Option<u64>,
}

/// Selects an operation of a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Target {
    Operation(OpSeq),
    /// The one that lists the item with this index.
    Item(u64),
}

/// Where an operation starts in its log.
#[derive(Clone, Copy, Debug)]
pub struct Offset {
    pub items_before: u64,
    pub signed_at: u64,
}

/// What is known about a subscriber of one publication.
#[derive(Clone, Copy, Debug)]
pub struct Evidence<'a> {
    pub link: Link,
    pub last_contact: Option<u64>,
    /// Those for the publication's logs, without withdrawn ones.
    pub receipts: &'a [&'a Receipt],
    /// It reads the publication from this node now.
    pub is_reading: bool,
    /// The last operation that it has acknowledged while reading. Releases without receipts send only this.
    pub acknowledged: Option<OpSeq>,
    /// It has announced that it stores only a part of the bucket.
    pub is_partial: bool,
}

impl Evidence<'_> {
    pub fn is_subscribed(&self) -> bool {
        self.is_reading || !self.receipts.is_empty()
    }

    fn is_recent(&self, time: u64, now: u64) -> bool {
        match self.link {
            Link::Connected => now.saturating_sub(time) < CONNECTED_GRACE,
            Link::Forwarded => now.saturating_sub(time) < FORWARDED_GRACE,
            Link::Offline => false,
        }
    }

    fn stored_objects(&self) -> u64 {
        match self.receipts {
            [receipt] => receipt.numbers().count(),
            all => all.iter().flat_map(|receipt| receipt.numbers().ranges()).collect::<NumberSet>().count(),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Assessment {
    pub state: SubscriberState,
    pub lag: Option<SubscriberLag>,
}

const UNKNOWN: Assessment = Assessment { state: SubscriberState::Unknown, lag: None };
const NOT_READING: Assessment = Assessment { state: SubscriberState::NotReading, lag: None };

/// Returns an operation's offset, if that is at hand.
pub type Locate<'a> = &'a mut dyn FnMut(LogId, Target) -> Option<Offset>;

/// The part of the logs after a subscriber's position.
#[derive(Default)]
struct Backlog {
    items: u64,
    bound: Bound,
    since: Option<u64>,
}

impl Source {
    pub fn assess(&self, evidence: &Evidence, locate: Locate, now: u64) -> Assessment {
        if !evidence.is_subscribed() {
            return self.assess_unconfirmed(evidence, locate);
        }
        let Some(backlog) = self.backlog(evidence, locate) else { return UNKNOWN };
        let objects = self.objects.filter(|_| !evidence.is_partial);
        let absent = objects.map_or(0, |objects| objects.saturating_sub(evidence.stored_objects()));
        // Only a subscriber that reads from this node says whether it wants every object.
        let wants_all = evidence.is_reading && !evidence.receipts.is_empty();
        let signed = if wants_all { backlog.items.max(absent) } else { backlog.items };
        let last_receipt = evidence.receipts.iter().map(|receipt| receipt.claim().time).max();
        // A subscriber that cannot store objects still follows the catalog. The absent ones are at best the newest.
        let catalog = self.logs.first().filter(|_| absent > backlog.items && (wants_all || signed == 0));
        let oldest_absent = catalog.and_then(|log| locate(log.id, Target::Item(log.items.saturating_sub(absent))));
        let since = oldest_absent.map(|offset| offset.signed_at).or(backlog.since);
        let is_recent = match since.or(last_receipt) {
            Some(time) if signed > 0 || absent > 0 => evidence.is_recent(time, now),
            _ => evidence.link != Link::Offline,
        };
        let count = signed + self.unsigned.unwrap_or(0);
        if count > 0 {
            let state = if is_recent { SubscriberState::Replicating } else { SubscriberState::Behind };
            let bound = if absent > signed || self.unsigned.is_none() { Bound::AtLeast } else { backlog.bound };
            let seconds = since.map(|since| now.saturating_sub(since) as f64 / 1000.0);
            return Assessment { state, lag: Some(SubscriberLag { seconds, ..self.lag(count, bound) }) };
        }
        if absent > 0 {
            let is_progressing = is_recent && last_receipt.is_some();
            let state = if is_progressing { SubscriberState::Replicating } else { SubscriberState::Unknown };
            return Assessment { state, lag: Some(self.lag(absent, Bound::AtMost)) };
        }
        match (self.unsigned, evidence.is_partial) {
            (None, _) => UNKNOWN,
            (_, true) => Assessment { state: SubscriberState::Partial, lag: None },
            (_, false) => Assessment { state: SubscriberState::UpToDate, lag: Some(SubscriberLag::default()) },
        }
    }

    /// A node that is allowed to read need not subscribe. Its silence means that only if it had the chance to confirm.
    fn assess_unconfirmed(&self, evidence: &Evidence, locate: Locate) -> Assessment {
        let Some(live) = self.logs.first() else { return UNKNOWN };
        let signed = || self.logs.iter().filter(|log| !log.is_obsolete).map(|log| log.items).sum();
        let count = self.objects.unwrap_or_else(signed) + self.unsigned.unwrap_or(0);
        let had_chance = match evidence.link {
            Link::Connected => true,
            Link::Forwarded => {
                let first = live.head.and_then(|_| locate(live.id, Target::Operation(OpSeq(0))));
                first.is_some_and(|first| Some(first.signed_at) < evidence.last_contact)
            }
            Link::Offline => false,
        };
        match (count, self.unsigned) {
            _ if had_chance => NOT_READING,
            (0, Some(_)) => NOT_READING,
            (_, Some(_)) => Assessment { lag: Some(self.lag(count, Bound::AtMost)), ..UNKNOWN },
            (_, None) => UNKNOWN,
        }
    }

    /// `None` if there is no log, or the subscriber has another version of the current one.
    fn backlog(&self, evidence: &Evidence, locate: Locate) -> Option<Backlog> {
        let live = self.logs.first()?;
        let mut backlog = Backlog::default();
        for log in self.logs.iter().filter(|log| !log.is_obsolete) {
            let claims = evidence.receipts.iter().map(|receipt| receipt.claim()).filter(|claim| claim.log == log.id);
            // Of several subscriptions, the slowest counts.
            let head = claims.filter_map(|claim| claim.head).min_by_key(|head| head.seq);
            let is_foreign = |head: Head| log.head.is_none_or(|end| head.seq >= end.seq && head != end);
            if log.id == live.id && head.is_some_and(is_foreign) {
                return None;
            }
            let Some(end) = log.head else { continue };
            let position = head.map(|head| head.seq).or(evidence.acknowledged.filter(|_| evidence.receipts.is_empty()));
            if position >= Some(end.seq) {
                break;
            }
            match locate(log.id, Target::Operation(position.map_or(OpSeq(0), OpSeq::next))) {
                Some(offset) => {
                    backlog.items += log.items.saturating_sub(offset.items_before);
                    backlog.since = Some(offset.signed_at);
                }
                None => {
                    backlog.items += 1;
                    backlog.bound = Bound::AtLeast;
                }
            }
            if position.is_some() {
                break;
            }
        }
        Some(backlog)
    }

    fn lag(&self, count: u64, bound: Bound) -> SubscriberLag {
        match self.objects {
            Some(_) => SubscriberLag { objects: count, bound, ..SubscriberLag::default() },
            None => SubscriberLag { messages: count, bound, ..SubscriberLag::default() },
        }
    }
}

/// Assesses the subscriber of a stream for mirrors. Only its session describes the stream, so a backlog is current only
/// while it reads.
pub fn assess_mirror(backlog: Option<MirrorBacklog>, is_reading: bool, link: Link, now: SystemTime) -> Assessment {
    let age = |time: SystemTime| now.duration_since(time).unwrap_or_default();
    let Some(backlog) = backlog.filter(|it| is_reading && age(it.described_at) < MAX_DESCRIPTION_AGE) else {
        return if backlog.is_some() || link == Link::Offline { UNKNOWN } else { NOT_READING };
    };
    let waited = backlog.since.map(age);
    let state = match waited {
        None => SubscriberState::UpToDate,
        Some(waited) if waited < Duration::from_millis(CONNECTED_GRACE) => SubscriberState::Replicating,
        Some(_) => SubscriberState::Behind,
    };
    let bound = if backlog.is_upper_bound && backlog.messages > 0 { Bound::AtMost } else { Bound::Exact };
    let seconds = waited.map(|waited| waited.as_secs_f64());
    Assessment { state, lag: Some(SubscriberLag { messages: backlog.messages, objects: 0, bound, seconds }) }
}

#[cfg(test)]
mod tests {
    use SubscriberState::{Behind, NotReading, Replicating, Unknown, UpToDate};
    use rhio_core::id::OpHash;
    use rhio_core::receipts::format::{ReceiptClaim, ReceiptScope};

    use super::*;

    const NOW: u64 = 100_000;

    /// A log of ten items for each operation.
    fn log(id: u8, last: u64) -> Log {
        let head = Some(Head { seq: OpSeq(last), hash: OpHash::from_bytes([id; 32]) });
        Log { id: LogId::from_bytes([id; 32]), head, items: (last + 1) * 10, is_obsolete: false }
    }

    fn receipt(log: Log, stored: u64) -> Receipt {
        let key = p2panda_core::SigningKey::from_bytes(&[7; 32]);
        let author = key.verifying_key().into();
        let scope = ReceiptScope::Objects;
        let claim = ReceiptClaim { author, log: log.id, subscription: 0, version: 0, time: NOW, head: log.head, scope };
        Receipt::sign(&key, claim, (0..stored).collect())
    }

    /// Operations are 20 s old. The last contact and absent objects are older.
    fn assess(source: &Source, link: Link, receipts: &[&Receipt]) -> (SubscriberState, Option<u64>) {
        let is_reading = link == Link::Connected && !receipts.is_empty();
        let evidence =
            Evidence { link, last_contact: Some(0), receipts, is_reading, acknowledged: None, is_partial: false };
        let mut locate = |_, target| match target {
            Target::Operation(seq) => Some(Offset { items_before: seq.0 * 10, signed_at: NOW - 20_000 }),
            Target::Item(index) => Some(Offset { items_before: index, signed_at: 0 }),
        };
        let Assessment { state, lag } = source.assess(&evidence, &mut locate, NOW);
        (state, lag.map(|lag| lag.messages + lag.objects))
    }

    #[test]
    fn a_mirror_is_up_to_date_only_while_it_reads() {
        let now = SystemTime::now();
        let state = |waited: Option<u64>, is_reading| {
            let since = waited.map(|seconds| now - Duration::from_secs(seconds));
            let backlog =
                MirrorBacklog { messages: waited.unwrap_or(0), is_upper_bound: false, since, described_at: now };
            assess_mirror(Some(backlog), is_reading, Link::Connected, now).state
        };
        assert_eq!([None, Some(29), Some(30)].map(|waited| state(waited, true)), [UpToDate, Replicating, Behind]);
        assert_eq!(state(None, false), Unknown);
        let without_session = [Link::Connected, Link::Offline].map(|link| assess_mirror(None, false, link, now).state);
        assert_eq!(without_session, [NotReading, Unknown]);
    }

    #[test]
    fn an_old_description_of_the_stream_is_no_evidence() {
        let described_at = SystemTime::now();
        let backlog = MirrorBacklog { messages: 0, is_upper_bound: false, since: None, described_at };
        let state_after = |seconds| {
            assess_mirror(Some(backlog), true, Link::Connected, described_at + Duration::from_secs(seconds)).state
        };
        assert_eq!([29, 30].map(state_after), [UpToDate, Unknown]);
    }

    #[test]
    fn lag_spans_epochs_and_follows_the_slowest_subscription() {
        let source = Source { logs: vec![log(2, 1), log(1, 4)], unsigned: Some(3), objects: None };
        assert_eq!(assess(&source, Link::Offline, &[&receipt(log(1, 3), 0)]), (Behind, Some(33)));
        let both = [&receipt(log(2, 1), 0), &receipt(log(2, 0), 0)];
        assert_eq!(assess(&source, Link::Forwarded, &both), (Behind, Some(13)));
        assert_eq!(assess(&source, Link::Connected, &both), (Replicating, Some(13)));
    }

    #[test]
    fn up_to_date_needs_evidence() {
        let source = Source { logs: vec![log(1, 4)], unsigned: Some(0), objects: None };
        let current = receipt(log(1, 4), 0);
        assert_eq!(assess(&source, Link::Offline, &[&current]), (UpToDate, Some(0)));
        assert_eq!(assess(&source, Link::Offline, &[&receipt(log(1, 5), 0)]), (Unknown, None));
        assert_eq!(assess(&source, Link::Forwarded, &[]), (Unknown, Some(50)));
        assert_eq!(assess(&source, Link::Connected, &[]), (NotReading, None));
        assert_eq!(assess(&Source { unsigned: None, ..source }, Link::Connected, &[&current]), (Unknown, None));
        assert_eq!(assess(&Source::default(), Link::Connected, &[]), (Unknown, None));
    }

    #[test]
    fn a_current_catalog_does_not_stand_for_its_objects() {
        let source = Source { logs: vec![log(1, 0)], unsigned: Some(0), objects: Some(9) };
        assert_eq!(assess(&source, Link::Connected, &[&receipt(log(1, 0), 4)]), (Behind, Some(5)));
        assert_eq!(assess(&source, Link::Offline, &[&receipt(log(1, 0), 4)]), (Unknown, Some(5)));
        assert_eq!(assess(&source, Link::Offline, &[&receipt(log(1, 0), 9)]), (UpToDate, Some(0)));
    }
}
