//! Writes records to KV keys and object names that others may write concurrently. Each is written only if it is newer
//! than the key's last value.
//!
//! This is a compare-and-set. The write names the message that was read, and the server rejects it if an application
//! has put another value since. The key is then read again. The same read shows the outcome of a write without a reply,
//! so none is written twice. A `mark` is the reply id that matches an ack to its record. A record is already `There` if
//! an unacknowledged write has stored it, and `Passed` if it must not replace the stored value.

use std::collections::{HashMap, HashSet};
use std::time::Duration;

use rhio_core::headers::markers::is_server_marker;
use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::{MAX_BYTES, MAX_RECORDS};
use rhio_core::jetstream::last_value::{LastValue, LastWriteDecision, ValueVersion};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_messages_proto::subscriber::applier::Write;
use rhio_messages_proto::subscriber::writer::{
    ACK_TIMEOUT, Destination, DestinationError, ELECTION_TIMEOUT, untracked_turn,
};
use rhio_nats::read::ReadError;
use rhio_nats::sink::SinkError;
use rhio_replication::runtime::clock::{MAX_SKEW, now_nanos};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::StreamWriter;
use crate::future_values::StoredValue;
use crate::subscriber::error::ApplyError;
use crate::subscriber::stores::keys::KeyPolicy;
use crate::subscription::Subscription;

/// After this long without a reply from a stream that may have lost its leader, the keys are read again.
const PROBE_AFTER: Duration = Duration::from_secs(1);
/// The delay before a retry while the stream has no leader.
const RETRY_DELAY: Duration = Duration::from_millis(25);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Stored(LocalSeq),
    /// The key has another value by now.
    Conflict,
    /// No stream received it, or no reply arrived.
    Unknown,
}

/// The next records that can be in flight together: at least one, and one per key.
fn next_burst<'a>(records: &[&'a Outgoing], max_records: usize) -> Vec<&'a Outgoing> {
    let mut bytes = 0;
    let mut subjects = HashSet::new();
    let fitting = records.iter().take(max_records.max(1)).take_while(|record| {
        let parts = &record.parts;
        let is_first = subjects.is_empty();
        bytes += parts.subject.len() + parts.headers.len() + parts.payload.len();
        subjects.insert(&*parts.subject) && (is_first || bytes <= MAX_BYTES)
    });
    fitting.copied().collect()
}

impl StreamWriter<'_> {
    pub fn key_policy(&self, is_contested: bool) -> KeyPolicy {
        KeyPolicy { is_contested, is_from_queue: self.is_from_queue, is_every_subject: false }
    }

    /// The policy for old records: none may replace a newer value, so all keys count as contested.
    pub fn backfill_policy(&self) -> KeyPolicy {
        KeyPolicy {
            is_contested: true,
            is_from_queue: self.is_from_queue,
            is_every_subject: self.state.config().replaces_by_subject,
        }
    }

    /// Removes the records whose key already has a newer value.
    pub async fn skip_superseded(&self, records: &mut Vec<Outgoing>, keys: KeyPolicy) -> Result<(), ApplyError> {
        let conditional = records.iter().filter(|record| keys.is_conditional(record));
        let subjects: HashSet<_> = conditional.map(|record| record.parts.subject.clone()).collect();
        let stored =
            self.sink().last_values(subjects.iter().map(|subject| &**subject).collect::<Vec<_>>(), self.node).await?;
        records.retain(|record| {
            let last = stored.get(&*record.parts.subject);
            last.is_none_or(|(_, last)| {
                keys.decide(*last, self.subscription.author, record) == LastWriteDecision::Write
            })
        });
        Ok(())
    }

    /// Writes some of an operation's records, of which some may be conditional. Nothing else may be in flight. Returns
    /// the highest sequence that holds one of them.
    pub(super) async fn write_parts(
        &mut self,
        write: &Write,
        records: &[Outgoing],
        keys: KeyPolicy,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        let mut last = None;
        for part in records.chunk_by(|one, next| keys.is_conditional(one) == keys.is_conditional(next)) {
            let stored = if part.iter().any(|record| keys.is_conditional(record)) {
                self.write_if_newer(part, keys).await?
            } else {
                self.state.write_part(&mut self.destination, &mut self.retry.writes, &write.operation, part).await?
            };
            last = last.max(stored);
        }
        Ok(last)
    }

    /// Writes the records that are newer than their subject's last message. Returns the highest sequence that holds one
    /// of the records.
    pub(super) async fn write_if_newer(
        &mut self,
        records: &[Outgoing],
        keys: KeyPolicy,
    ) -> Result<Option<LocalSeq>, ApplyError> {
        // An `exclusive` stream has no writer but rhio, and each write holds its lock. These need no write-ahead entry.
        let _turn = match self.exclusive() {
            Some(_) => Some(Box::pin(untracked_turn(&mut self.destination)).await?),
            None => None,
        };
        let mut values: HashMap<&[u8], (LocalSeq, LastValue)> = HashMap::new();
        let mut rest: Vec<&Outgoing> = records.iter().collect();
        let mut last = None::<LocalSeq>;
        let superseded_before = self.superseded.len();
        let mut progress_at = Instant::now();
        while !rest.is_empty() {
            let burst = next_burst(&rest, self.max_conditional_burst());
            if keys.is_contested {
                wait_for_clock(&burst).await;
            }
            let subjects = burst.iter().map(|record| &*record.parts.subject);
            let unread: Vec<&[u8]> = subjects.filter(|subject| !values.contains_key(subject)).collect();
            match self.sink().last_values(unread, self.node).await {
                Ok(read) => values.extend(read),
                // A stream without a leader does not respond.
                Err(SinkError::Read(ReadError::Request(error))) if progress_at.elapsed() < ELECTION_TIMEOUT => {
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
            let mut done = HashSet::new();
            let mut newer = Vec::new();
            for record in burst {
                let (seq, value) =
                    values.get(&*record.parts.subject).copied().unwrap_or((LocalSeq(0), LastValue::Nothing));
                match keys.decide(value, self.subscription.author, record) {
                    LastWriteDecision::Write => newer.push((record, seq)),
                    LastWriteDecision::There => {
                        self.report_stored(record, seq);
                        last = last.max(Some(seq));
                        done.insert(record.index);
                    }
                    LastWriteDecision::Passed => {
                        self.report_skipped(record, seq, value);
                        self.superseded.push(record.position.seq);
                        done.insert(record.index);
                    }
                }
            }
            let outcomes = self.send_conditional(&newer).await?;
            let has_unknown = outcomes.contains(&Outcome::Unknown);
            for ((record, _), outcome) in newer.into_iter().zip(outcomes) {
                let subject = &*record.parts.subject;
                if let Outcome::Stored(seq) = outcome {
                    self.report_stored(record, seq);
                    values.insert(subject, (seq, LastValue::Own(record.position)));
                    last = last.max(Some(seq));
                    done.insert(record.index);
                } else {
                    values.remove(subject);
                }
            }
            if !done.is_empty() {
                progress_at = Instant::now();
                rest.retain(|record| !done.contains(&record.index));
            } else if progress_at.elapsed() > ELECTION_TIMEOUT {
                return Err(if has_unknown { ApplyError::Leaderless } else { ApplyError::Unacknowledged });
            }
            if has_unknown {
                sleep(RETRY_DELAY).await;
            }
        }
        if self.superseded.len() > superseded_before {
            debug!(
                parent: self.subscription.status.span(),
                passed = self.superseded.len() - superseded_before,
                "skipped updates to keys whose local value is newer or has another writer"
            );
        }
        Ok(last)
    }

    /// Lets the status show a value whose timestamp is in the future, or that such a value is replaced.
    fn report_stored(&self, record: &Outgoing, seq: LocalSeq) {
        let version = ValueVersion { time: record.position.time, author: self.subscription.author };
        let value = StoredValue { seq: seq.0, version };
        self.future_values.on_stored(&self.subscription.stream, &record.parts.subject, value, now_nanos());
    }

    /// The same for the `kept` value at `seq`, if a record has lost to its timestamp.
    fn report_skipped(&self, record: &Outgoing, seq: LocalSeq, kept: LastValue) {
        if let LastValue::Others(version) = kept
            && !is_server_marker(&record.parts.headers)
        {
            let Subscription { stream, author, .. } = self.subscription;
            let kept = StoredValue { seq: seq.0, version };
            self.future_values.on_skipped(stream, &record.parts.subject, *author, kept, now_nanos());
        }
    }

    /// One record at a time, until one has been read back to show that no subject mapping rewrites the subjects.
    fn max_conditional_burst(&mut self) -> usize {
        match self.destination.is_route_verified() {
            true => self.state.max_burst(&mut self.retry.writes, self.destination.now()).min(MAX_RECORDS),
            false => 1,
        }
    }

    /// Sends records, each with the expected last sequence of its subject, and waits for their outcomes. `reserve`
    /// assigns their marks and counts them as unacknowledged, and `release` stops waiting for the missing acks.
    async fn send_conditional(&mut self, records: &[(&Outgoing, LocalSeq)]) -> Result<Vec<Outcome>, ApplyError> {
        let mut outcomes = vec![Outcome::Unknown; records.len()];
        if records.is_empty() {
            return Ok(outcomes);
        }
        let reservation = self.state.reserve(records.len());
        let destination = &mut self.destination;
        for ((record, expected), mark) in records.iter().zip(reservation.first_mark..) {
            let sending = destination.sink.publish_if_last(destination.stamps.of(record), record, mark, *expected);
            timeout(ACK_TIMEOUT, sending).await.map_err(|_| ApplyError::Unacknowledged)??;
            failpoint::hit("record-published");
        }
        let capabilities = destination.sink.capabilities();
        // A `no_ack` stream never replies. Wait for its last sequence to advance; the next read shows the outcomes.
        if !capabilities.acks {
            destination.poll_end(LocalSeq(reservation.before.0 + records.len() as u64)).await?;
            self.state.release();
            return Ok(outcomes);
        }
        // A stream in a cluster or behind a leaf node `may_drop` a write silently, so a missing ack is no error there.
        let mut dropped = None;
        while self.state.unacknowledged() > 0 {
            let ack = match destination.next_ack(if capabilities.may_drop { PROBE_AFTER } else { ACK_TIMEOUT }).await? {
                Some(ack) => ack,
                None if capabilities.may_drop => break,
                None => return Err(ApplyError::Unacknowledged),
            };
            // A late reply to an earlier burst matches no record.
            let index = ack.mark.checked_sub(reservation.first_mark).and_then(|index| usize::try_from(index).ok());
            let Some(outcome) = index.and_then(|index| outcomes.get_mut(index)) else { continue };
            self.state.on_reserved_ack(reservation, ack.result.as_ref().ok().copied())?;
            match ack.result {
                Ok(seq) => *outcome = Outcome::Stored(seq),
                Err(ApplyError::Sink(SinkError::Rejected { fault, .. })) if fault.is_wrong_last_sequence() => {
                    *outcome = Outcome::Conflict;
                }
                Err(error) if error.is_no_responders() => dropped = index,
                Err(error) => return Err(error),
            }
        }
        self.state.release();
        // "No responders" counts as a leader election, unless the stream is gone or does not capture the subject.
        if let Some((record, _)) = dropped.and_then(|index| records.get(index)) {
            destination.check_subject(&record.parts.subject).await?;
        }
        Ok(outcomes)
    }
}

/// Waits until the local clock has passed the newest of these values' timestamps, unless that is too far ahead.
///
/// An application that reads a value and puts another must get a later timestamp. Otherwise the older value would win
/// at the other sites, and not here. This matters only if the clock skew exceeds the latency between the clusters.
async fn wait_for_clock(records: &[&Outgoing]) {
    let newest = records.iter().map(|record| record.position.time).max().unwrap_or_default();
    let ahead = Duration::from_nanos(newest.saturating_sub(now_nanos()));
    if !ahead.is_zero() && ahead <= MAX_SKEW {
        sleep(ahead).await;
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::log::record::{Position, RecordParts};

    use super::*;

    fn record(index: usize, subject: &'static str) -> Outgoing {
        let parts = RecordParts { subject: subject.into(), headers: "".into(), payload: "".into() };
        Outgoing { index, position: Position::default(), parts }
    }

    #[test]
    fn a_burst_has_one_value_per_key() {
        let records = ["a", "b", "c", "b", "d"].iter().enumerate().map(|(index, key)| record(index, key));
        let records: Vec<_> = records.collect();
        let rest: Vec<_> = records.iter().collect();
        let count = |from: usize, max_records| next_burst(&rest[from..], max_records).len();
        assert_eq!([count(0, 9), count(1, 9), count(2, 9), count(0, 2), count(0, 0)], [3, 2, 3, 2, 1]);
    }
}
