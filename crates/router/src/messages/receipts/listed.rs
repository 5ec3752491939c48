//! Reads which of a source stream's sequences one of this node's signed logs lists.
//!
//! A wait for replication compares them with the subscribers' *receipts*, their signed statements of what they store. Each
//! log entry (an *operation*) lists a batch of messages and has a running count. Where the count grows as fast as the
//! sequences, the range is *dense*, and its operations need not be read.

use anyhow::Result;
use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::operation::Operation;
use rhio_core::messages::publisher::signer::Tail;
use rhio_core::ranges::Ranges;
use rhio_nats::source::SourceStream;
use rhio_nats::state::StateStore;

/// The incremental reader of one log.
pub struct ListedSequences {
    log: LogId,
    /// The last sequence that was read, and the log's message count up to it.
    cursor: Option<(u64, u64)>,
    /// The listed sequences. Where the log's counts prove a range to be dense, this includes reported losses, which no
    /// receipt covers.
    read: Ranges,
    /// The part of `read` that belongs to the stream's current history.
    pub sequences: Ranges,
}

impl ListedSequences {
    pub fn new(log: LogId) -> Self {
        Self { log, cursor: None, read: Ranges::default(), sequences: Ranges::default() }
    }

    /// Reads up to `tail` which of the `present` sequences the log lists. None of their messages is later than
    /// `horizon`.
    pub async fn advance(
        &mut self,
        state: &StateStore,
        source: &SourceStream,
        tail: Tail,
        present: &Ranges,
        horizon: u64,
    ) -> Result<()> {
        let Some((first, last)) = present.bounds() else { return Ok(()) };
        if self.cursor.is_some_and(|(seq, _)| seq >= last.min(tail.through.seq.0)) {
            return Ok(());
        }
        let (read, cursor) = self.read_to(state, tail, first, last).await?;
        let read = self.read.union(&read).intersection(present);
        if let Some((_, newest)) = read.bounds().filter(|_| read != self.read) {
            let end = self.common_end(state, source, newest, horizon).await?;
            self.sequences = self.sequences.union(&read.within(0..end));
        }
        (self.read, self.cursor) = (read, Some(cursor));
        Ok(())
    }

    async fn read_to(&self, state: &StateStore, tail: Tail, first: u64, last: u64) -> Result<(Ranges, (u64, u64))> {
        let subject = state.own_subject(self.log);
        let end = (tail.through.seq.0, tail.total.items);
        let is_dense =
            |(seq, items): (u64, u64)| end.0.checked_sub(seq).is_some_and(|n| end.1.checked_sub(items) == Some(n));
        let is_open = |at: (u64, u64)| at.0 < last.min(end.0) && !is_dense(at);
        let mut read = Ranges::default();
        let mut cursor = self.cursor;
        if cursor.is_none_or(is_open) {
            let next = SourceSeq(cursor.map_or(first, |(seq, _)| first.max(seq + 1)));
            let mut commit = state.find_by(&subject, |operation| operation.through().seq >= next).await?;
            let mut reader = None;
            while let Some(stored) = commit.take() {
                for operation in stored.operations(state)? {
                    operation.records().iter().for_each(|record| read.insert_one(record.position.seq.0));
                    cursor = Some((operation.through().seq.0, operation.after().items));
                }
                if cursor.is_some_and(is_open) {
                    let reader = match &mut reader {
                        Some(reader) => reader,
                        None => reader.insert(state.read(&subject, stored.seq + 1).await?),
                    };
                    commit = reader.next().await?;
                }
            }
        }
        if let Some((seq, _)) = cursor.filter(|at| is_dense(*at)) {
            read.insert(seq + 1..end.0 + 1);
            return Ok((read, end));
        }
        Ok((read, cursor.unwrap_or(end)))
    }

    /// The sequence before which the log and the stream agree. A stream that was rolled back or re-created reuses sequences,
    /// so the newest record that matters is compared with its message.
    async fn common_end(&self, state: &StateStore, source: &SourceStream, newest: u64, horizon: u64) -> Result<u64> {
        let seq = SourceSeq(newest);
        let commit = state.find_by(&state.own_subject(self.log), |operation| operation.through().seq >= seq).await?;
        let operations = commit.map(|commit| commit.operations(state)).transpose()?.unwrap_or_default();
        let mut positions = operations.iter().flat_map(Operation::records).map(|record| record.position);
        let Some(signed) = positions.rfind(|position| position.seq <= seq) else { return Ok(newest + 1) };
        if signed.time > horizon {
            return Ok(0);
        }
        if source.time_of(signed.seq).await?.is_none_or(|time| time == signed.time) {
            return Ok(newest + 1);
        }
        Ok(source.first_after(signed.time).await?.map_or(0, |reused| reused.0.min(newest)))
    }
}
