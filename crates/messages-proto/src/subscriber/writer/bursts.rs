//! Writes records in bursts: only one is in flight, and the next waits until the outcome of each record is known.
//!
//! This file chooses the mode and has the steps that all modes share: waiting for a leader, probing the stream's end, and
//! the delay before a retry.

use std::collections::HashSet;
use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::{LeaderWait, MAX_RECORDS, StreamEnd};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::jetstream::tally::Verdict;
use rhio_core::log::record::Position;

use super::destination::{Destination, DestinationError, IntentStore, WriteError};
use super::{ELECTION_TIMEOUT, WriteHistory, Writer, untracked_turn};

mod exclusive;
mod ordered;
mod plain;

/// After this long without a reply, the stream is probed for the outcome of a burst.
const PROBE_AFTER: Duration = Duration::from_millis(300);
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// One write in bursts.
struct Bursts<'a, D> {
    writer: &'a mut Writer,
    destination: &'a mut D,
    history: &'a mut WriteHistory,
    /// Maximum records per burst.
    max_records: usize,
    burst: Burst,
    /// When a record was last stored, or a leader elected.
    progress_at: u64,
}

/// The burst in flight.
#[derive(Default)]
struct Burst {
    first_mark: u64,
    /// The stream's last known sequence before it.
    before: LocalSeq,
    /// Its first record's subject, which probes use.
    subject: Vec<u8>,
    positions: Vec<Position>,
    /// The length of its acknowledged prefix.
    acked: usize,
    /// A record or a probe reached no stream.
    is_dropped: bool,
}

/// Writes records in the mode that the subscription and the stream call for. Returns the last sequence that is known to
/// hold one of them.
pub(super) async fn write<D: IntentStore>(
    writer: &mut Writer,
    destination: &mut D,
    history: &mut WriteHistory,
    records: &[Outgoing],
) -> Result<Option<LocalSeq>, D::Error> {
    let mut last = None;
    for run in records.chunk_by(|earlier, later| earlier.position.time <= later.position.time) {
        last = last.max(write_run(writer, destination, history, run).await?);
    }
    Ok(last)
}

/// Writes records among which the source's clock did not go back.
async fn write_run<D: IntentStore>(
    writer: &mut Writer,
    destination: &mut D,
    history: &mut WriteHistory,
    records: &[Outgoing],
) -> Result<Option<LocalSeq>, D::Error> {
    let options = writer.config.effective_options();
    let _turn = match writer.config.options.exclusive && !options.exclusive {
        true => Some(Box::pin(untracked_turn(destination)).await?),
        false => None,
    };
    let is_plain = !options.is_idempotent() && !destination.allows_batches();
    let now = destination.now();
    let max_records = match is_plain {
        true if options.strict_order => 1,
        true => writer.max_burst(history, now).min(MAX_RECORDS),
        false => writer.max_burst(history, now).min(records.len()),
    };
    writer.unacknowledged = max_records as u64;
    history.has_other_writers |= writer.config.writers > 1;

    let mut bursts = Bursts { writer, destination, history, max_records, burst: Burst::default(), progress_at: now };
    let result = if options.exclusive {
        Box::pin(bursts.write_exclusive(records)).await
    } else if is_plain {
        bursts.write_plain(records).await.map(Some)
    } else {
        Box::pin(bursts.write_ordered(records, options.deduplicate)).await
    };
    bursts.writer.has_rejected_job = bursts.is_queue() && matches!(&result, Err(error) if error.is_rejection());
    if bursts.writer.has_rejected_job && is_plain {
        Box::pin(bursts.receive_overtaken_acks()).await;
    }
    let last = result?;
    writer.last_seq = writer.last_seq.max(last.unwrap_or_default());
    writer.unacknowledged = 0;
    Ok(last)
}

/// The longest prefix in which no subject repeats. If one of these is resent, it replaces no newer value.
fn distinct_subjects(records: &[Outgoing]) -> &[Outgoing] {
    let mut subjects = HashSet::new();
    let len = records.iter().take_while(|record| subjects.insert(&*record.parts.subject)).count();
    records.get(..len).unwrap_or_default()
}

impl<D: Destination> Bursts<'_, D> {
    fn is_queue(&self) -> bool {
        self.writer.config.capabilities.is_queue
    }

    /// Whether a burst may have more than one record.
    fn may_send_several(&self) -> bool {
        self.destination.is_route_verified() && self.writer.has_stored
    }

    /// Waits for a sole leader. Returns whether there has been one since the last call, so that replies can be trusted.
    async fn has_stable_leader(&mut self) -> Result<bool, D::Error> {
        let wait = self.destination.await_leader().await?;
        if wait == LeaderWait::Elected {
            // A deposed leader can use up the whole timeout, and a new session could not find what a queue has consumed.
            self.progress_at = self.destination.now();
        }
        Ok(wait == LeaderWait::Unchanged)
    }

    /// Starts a burst and assigns its marks, once the stream has a sole leader.
    async fn begin(&mut self, records: &[Outgoing]) -> Result<(), D::Error> {
        while !self.has_stable_leader().await? {
            self.back_off().await?;
        }
        self.burst = Burst {
            first_mark: self.writer.take_marks(records.len()),
            before: self.writer.last_seq,
            subject: records.first().map(|record| record.parts.subject.to_vec()).unwrap_or_default(),
            positions: records.iter().map(|record| record.position).collect(),
            acked: 0,
            is_dropped: false,
        };
        Ok(())
    }

    /// Whether the replies allow that exactly the first `count` records of the burst are stored.
    fn may_be_prefix(&self, count: usize) -> bool {
        let verdicts = self.destination.tally().verdicts();
        let contradiction = |index| if index < count { Verdict::Rejected } else { Verdict::Acked };
        count <= verdicts.len() && verdicts.iter().enumerate().all(|(index, verdict)| *verdict != contradiction(index))
    }

    /// Whether a queue's sequences after `after`, up to `end`, count the first of `records`. Consumers may have removed
    /// those, but a message that is left must be the one that the count expects there.
    async fn is_counted(&mut self, records: &[Outgoing], after: LocalSeq, end: LocalSeq) -> Result<bool, D::Error> {
        if !self.is_queue() || self.history.has_other_writers || end.0.saturating_sub(after.0) > records.len() as u64 {
            return Ok(false);
        }
        let messages = loop {
            match Box::pin(self.destination.list(after, end)).await? {
                // A deposed leader can lack messages, which would then look consumed.
                Some(messages) if self.has_stable_leader().await? => break messages,
                Some(_) | None => self.back_off().await?,
            }
        };
        let index_of = |source| records.iter().position(|record| Some(record.position) == source);
        self.history.has_other_writers = messages.iter().any(|message| index_of(message.source).is_none());
        let expected = |index: usize| LocalSeq(after.0 + 1 + index as u64);
        Ok(messages.iter().all(|message| index_of(message.source).map(expected) == Some(message.local)))
    }

    /// The stream's end after the burst. `None` unless one leader was in charge throughout the probe.
    async fn probe_end(&mut self) -> Result<Option<StreamEnd>, D::Error> {
        if !self.writer.config.capabilities.acks {
            let wanted = LocalSeq(self.burst.before.0 + self.burst.positions.len() as u64);
            let end = self.destination.poll_end(wanted).await?;
            if end < self.burst.before {
                return Err(WriteError::Changed.into());
            }
            self.writer.last_seq = self.writer.last_seq.max(end);
            return Ok(Some(StreamEnd { given: end, stored: end }));
        }
        if !self.has_stable_leader().await? {
            return Ok(None);
        }
        let mark = self.writer.take_marks(1);
        let Some(end) = self.destination.probe_end(&self.burst.subject, mark).await? else { return Ok(None) };
        if !self.has_stable_leader().await? {
            return Ok(None);
        }
        // A re-created stream may have stored the burst under lower sequences, and would get it twice. A queue that was only
        // reconfigured goes on, because a new session could not find what is consumed.
        if end.given < self.burst.before || !self.is_queue() && self.destination.has_changed(PROBE_AFTER).await {
            return Err(WriteError::Changed.into());
        }
        Ok(Some(end))
    }

    /// Waits before a retry, unless the stream is gone or has stored nothing for [`ELECTION_TIMEOUT`].
    async fn back_off(&mut self) -> Result<(), D::Error> {
        if Duration::from_millis(self.destination.now().saturating_sub(self.progress_at)) > ELECTION_TIMEOUT {
            return Err(WriteError::Leaderless.into());
        }
        if std::mem::take(&mut self.burst.is_dropped) {
            self.destination.check_subject(&self.burst.subject).await?;
        }
        self.destination.sleep(RETRY_DELAY).await;
        Ok(())
    }
}
