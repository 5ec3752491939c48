//! Writes values of keys that others may write at the same time: each one only if it is newer than what the key has.
//!
//! Between the look at a key and the write an app may put another value. So the write names the message that was seen, and
//! the server refuses it when that is not the last one any more. Then the key is looked at again. The same look tells what
//! became of a record that nobody answered for, so none is written twice.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rhio_core::id::{LocalSeq, PublicKey};
use rhio_core::messages::headers::{Stamp, is_max_age_marker};
use rhio_core::messages::subscriber::applier::{LastValue, LastWriteDecision, Outgoing, Write};
use rhio_core::messages::subscriber::burst::{MAX_BYTES, MAX_RECORDS};
use rhio_nats::fault::ServerFault;
use rhio_nats::reader::ReadError;
use rhio_nats::sink::{SinkError, can_be_asked_for};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::StreamWriter;
use crate::messages::subscriber::error::{ACK_TIMEOUT, ApplyError, ELECTION_TIMEOUT};
use crate::messages::subscriber::stores::metadata::is_metadata;
use crate::runtime::clock::now_nanos;

/// How long a stream that may have lost its leader may take for the next answer, before the keys are looked at again.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// Between two looks when nobody took anything.
const RETRY_DELAY: Duration = Duration::from_millis(25);
/// So far the clock of the author's server may be ahead: see [`wait_for_clock`].
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(2);

/// Which records are written only if they are newer than what their subject has.
#[derive(Clone, Copy, Debug)]
pub struct KeyPolicy {
    /// Others write to the same keys.
    contested: bool,
    /// What the author's stream gives is work, and gone there once it is here.
    is_consumed: bool,
    /// Every subject counts as a key.
    is_every_subject: bool,
}

impl KeyPolicy {
    /// Whether a record is one of them: a value, where others write values too; and everywhere the end that the author's server
    /// has put to a key for its age, which is about the author's value alone.
    pub fn decide(self, record: &Outgoing) -> bool {
        let subject = &record.parts.subject;
        (self.ends(record) || self.is_every_subject || self.contested && is_newest_alone(subject))
            && can_be_asked_for(subject)
    }

    pub(super) fn is_contested(self) -> bool {
        self.contested
    }

    /// What becomes of a record, given the last message of its subject. With a single writer, object metadata is written on a
    /// condition only for the sake of recovery, and replaces what an app has put there.
    fn judge(self, last: LastValue, author: PublicKey, record: &Outgoing) -> LastWriteDecision {
        match last {
            LastValue::Others(_) if !self.decide(record) && is_metadata(&record.parts.subject) => {
                LastWriteDecision::Write
            }
            _ => last.judge(author, record.position, self.ends(record)),
        }
    }

    fn ends(self, record: &Outgoing) -> bool {
        !self.is_consumed && is_max_age_marker(&record.parts.headers, &record.parts.payload)
    }
}

/// Whether the newest message under a subject is all that counts: that of a key, or of an object's description.
fn is_newest_alone(subject: &[u8]) -> bool {
    subject.starts_with(b"$KV.") || is_metadata(subject)
}

/// What became of a record that was sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    Stored(LocalSeq),
    /// The key has got another value.
    Outdated,
    /// Nobody took it, or nobody says so.
    Unknown,
}

/// The next records that can be under way together: none follows another one of its key.
fn together<'a>(records: &[&'a Outgoing], most: usize) -> Vec<&'a Outgoing> {
    let (mut bytes, mut subjects) = (0, HashSet::new());
    let fits = records.iter().take(most.max(1)).take_while(|record| {
        let parts = &record.parts;
        let is_first = subjects.is_empty();
        bytes += parts.subject.len() + parts.headers.len() + parts.payload.len();
        subjects.insert(&*parts.subject) && (is_first || bytes <= MAX_BYTES)
    });
    fits.copied().collect()
}

impl StreamWriter<'_> {
    /// The rule for records that come now. `contested`: others write to the same keys.
    pub fn keys(&self, contested: bool) -> KeyPolicy {
        KeyPolicy { contested, is_consumed: self.is_consumed, is_every_subject: false }
    }

    /// The rule for old records: none may replace a newer value.
    pub fn backfill_keys(&self) -> KeyPolicy {
        KeyPolicy { is_every_subject: self.sink.info().replaces, ..self.keys(true) }
    }

    /// Removes the records whose key already has a newer value.
    pub async fn skip_superseded(&self, records: &mut Vec<Outgoing>, keys: KeyPolicy) -> Result<(), ApplyError> {
        let subjects: HashSet<_> =
            records.iter().filter(|record| keys.decide(record)).map(|record| record.parts.subject.clone()).collect();
        let stored =
            self.sink.last_under(subjects.iter().map(|subject| &**subject).collect::<Vec<_>>(), self.here).await?;
        records.retain(|record| {
            let last = stored.get(&*record.parts.subject);
            last.is_none_or(|(_, last)| keys.judge(*last, self.subscription.author, record) == LastWriteDecision::Write)
        });
        Ok(())
    }

    /// Writes an operation of which some records are written only if they are newer than what their subject has. Everything is
    /// decided when this returns.
    pub(super) async fn write_in_parts(&mut self, write: &Write, keys: KeyPolicy) -> Result<(), ApplyError> {
        self.drain().await?;
        let first = self.next_mark;
        let last = self.write_parts(write, &write.records, keys).await?;
        self.note_parts_stored(write, first, last);
        Ok(())
    }

    /// The same for some of its records. Returns the greatest number under which the stream has one of them.
    pub(super) async fn write_parts(
        &mut self,
        write: &Write,
        records: &[Outgoing],
        keys: KeyPolicy,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        let mut last = None::<LocalSeq>;
        for part in records.chunk_by(|one, next| keys.decide(one) == keys.decide(next)) {
            if part.iter().any(|record| keys.decide(record)) {
                last = last.max(self.write_newest(write, part, keys).await?);
            } else {
                last = last.max(self.send_in_bursts(write, part).await?);
            }
        }
        Ok(last)
    }

    /// Notes that all parts of an operation are decided: those with marks from `first` on.
    pub(super) fn note_parts_stored(&mut self, write: &Write, first: u64, last: Option<LocalSeq>) {
        // The numbers tell nothing where others write.
        (self.has_written_keys, self.previous) = (true, None);
        self.note_stored(first, last, Some(write.operation.through()));
    }

    /// Writes what is newer than what its subject has. Returns the greatest number under which the stream has one of them.
    pub(super) async fn write_newest(
        &mut self,
        write: &Write,
        records: &[Outgoing],
        keys: KeyPolicy,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        let exclusive = self.exclusive.clone();
        let _turn = match &exclusive {
            Some(exclusive) => Some(Box::pin(exclusive.untracked_turn(&mut self.sink)).await?),
            None => None,
        };
        let stamp = self.stamp(write);
        let mut there: HashMap<&[u8], (LocalSeq, LastValue)> = HashMap::new();
        let mut rest: Vec<&Outgoing> = records.iter().collect();
        let (mut last, mut passed, mut moved) = (None::<LocalSeq>, 0_usize, Instant::now());
        while !rest.is_empty() {
            let next = together(&rest, if self.sink.is_proven() { self.max_burst().min(MAX_RECORDS) } else { 1 });
            if keys.contested {
                wait_for_clock(&next).await;
            }
            let unseen =
                next.iter().map(|record| &*record.parts.subject).filter(|subject| !there.contains_key(subject));
            let unseen: Vec<&[u8]> = unseen.collect();
            match self.sink.last_under(unseen, self.here).await {
                Ok(seen) => there.extend(seen),
                // A stream without a leader answers to nothing.
                Err(SinkError::Read(ReadError::Ask(error))) if moved.elapsed() < ELECTION_TIMEOUT => {
                    debug!(
                        parent: self.subscription.status.span(),
                        %error,
                        "failed to read the current values of keys; retrying"
                    );
                    sleep(RETRY_DELAY).await;
                    continue;
                }
                Err(error) => return Err(error.into()),
            }
            let (mut decided, mut sent) = (HashSet::new(), Vec::new());
            for record in next {
                let (seq, value) =
                    there.get(&*record.parts.subject).copied().unwrap_or((LocalSeq(0), LastValue::Nothing));
                match keys.judge(value, self.subscription.author, record) {
                    LastWriteDecision::Write => sent.push((record, seq)),
                    LastWriteDecision::There => {
                        last = last.max(Some(seq));
                        decided.insert(record.index);
                    }
                    LastWriteDecision::Passed => {
                        passed += 1;
                        self.passed.push(record.position.seq);
                        decided.insert(record.index);
                    }
                }
            }
            let fates = self.send_behind(&stamp, &sent).await?;
            let mut is_taken = true;
            for ((record, _), fate) in sent.into_iter().zip(fates) {
                let subject = &*record.parts.subject;
                if let Fate::Stored(local) = fate {
                    there.insert(subject, (local, LastValue::Own(record.position)));
                    last = last.max(Some(local));
                    decided.insert(record.index);
                } else {
                    there.remove(subject);
                    is_taken &= fate == Fate::Outdated;
                }
            }
            if !decided.is_empty() {
                moved = Instant::now();
                rest.retain(|record| !decided.contains(&record.index));
            } else if moved.elapsed() > ELECTION_TIMEOUT {
                return Err(if is_taken { ApplyError::Unacknowledged } else { ApplyError::Leaderless });
            }
            if !is_taken {
                sleep(RETRY_DELAY).await;
            }
        }
        if passed > 0 {
            debug!(
                parent: self.subscription.status.span(),
                passed,
                "skipped updates to keys whose local value is newer or has another writer"
            );
        }
        Ok(last)
    }

    /// Sends records, each to be stored behind the message that its subject had last, and waits for what becomes of them.
    async fn send_behind(&mut self, stamp: &Stamp, records: &[(&Outgoing, LocalSeq)]) -> Result<Vec<Fate>, ApplyError> {
        let (first, before) = (self.next_mark, self.last_local);
        let mut fates = vec![Fate::Unknown; records.len()];
        if records.is_empty() {
            return Ok(fates);
        }
        self.waiting = records.len() as u64;
        for (record, last) in records {
            let sending = self.sink.publish_behind(stamp, record, Some(self.next_mark), Some(*last));
            timeout(ACK_TIMEOUT, sending).await.map_err(|_| ApplyError::Unacknowledged)??;
            self.next_mark += 1;
            failpoint::hit("record-published");
        }
        if !self.sink.capabilities().acks {
            self.sink.grown(LocalSeq(before.0 + self.waiting)).await?;
            self.waiting = 0;
            return Ok(fates);
        }
        let (may_drop, mut nobody) = (self.sink.capabilities().may_drop, None);
        while self.waiting > 0 {
            let told = match timeout(if may_drop { PROBE_AFTER } else { ACK_TIMEOUT }, self.sink.told()).await {
                Ok(told) => told?,
                Err(_) if may_drop => break,
                Err(_) => return Err(ApplyError::Unacknowledged),
            };
            // What was waited for in vain before may still be answered.
            let index =
                told.0.checked_sub(first).map_or(usize::MAX, |index| usize::try_from(index).unwrap_or(usize::MAX));
            let Some(fate) = fates.get_mut(index) else { continue };
            self.waiting -= 1;
            match told.1 {
                Ok(local) if local <= before => return Err(ApplyError::Recreated),
                Ok(local) => {
                    self.last_local = self.last_local.max(local);
                    *fate = Fate::Stored(local);
                }
                Err(SinkError::Refused { fault, .. }) if fault.is_outdated() => *fate = Fate::Outdated,
                Err(SinkError::Refused { fault: ServerFault::Missing, .. }) => nobody = Some(index),
                Err(error) => return Err(error.into()),
            }
        }
        self.waiting = 0;
        if let Some((record, _)) = nobody.and_then(|index| records.get(index)) {
            self.sink.check(&record.parts.subject).await?;
        }
        Ok(fates)
    }
}

/// Waits until it is later here than when the newest of these values was written, if that is soon.
///
/// An app that has read a value and puts another one must get a later time for it, or the older value would win elsewhere, and
/// not here. That is only in question where the clocks differ by more than the way between the clusters takes.
async fn wait_for_clock(records: &[&Outgoing]) {
    let newest = records.iter().map(|record| record.position.time).max().unwrap_or_default();
    let ahead = Duration::from_nanos(newest.saturating_sub(now_nanos()));
    if !ahead.is_zero() && ahead <= MAX_CLOCK_SKEW {
        sleep(ahead).await;
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::log::record::{Position, RecordParts};

    use super::*;

    fn record(index: usize, subject: &'static str, headers: &'static str) -> Outgoing {
        let parts = RecordParts { subject: subject.into(), headers: headers.into(), payload: "".into() };
        Outgoing { index, position: Position::default(), parts }
    }

    #[test]
    fn values_are_compared_where_others_write_too_and_ends_by_age_everywhere() {
        let decides = |contested, is_consumed, subject, headers| {
            KeyPolicy { contested, is_consumed, is_every_subject: false }.decide(&record(0, subject, headers))
        };
        for (subject, is_value) in [
            ("$KV.K.key", true),
            ("$O.O.M.name", true),
            ("$O.O.C.part", false),
            ("$KV.K.*", false),
            ("s.x", false),
            ("s.$KV.x", false),
        ] {
            assert_eq!(decides(true, false, subject, ""), is_value, "{subject}");
            assert!(!decides(false, false, subject, ""), "{subject}");
        }
        let end = "NATS/1.0\r\nNats-Marker-Reason: MaxAge\r\nNats-TTL: 1s\r\n\r\n";
        assert!(decides(false, false, "s.x", end) && !decides(false, true, "s.x", end));
    }

    #[test]
    fn one_value_of_a_key_is_under_way_at_once() {
        let records = ["a", "b", "c", "b", "d"].iter().enumerate().map(|(index, key)| record(index, key, ""));
        let records: Vec<_> = records.collect();
        let rest: Vec<_> = records.iter().collect();
        let count = |from: usize, most| together(&rest[from..], most).len();
        assert_eq!([count(0, 9), count(1, 9), count(2, 9), count(0, 2), count(0, 0)], [3, 2, 3, 2, 1]);
    }
}
