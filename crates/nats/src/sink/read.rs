//! Reads what the destination stream holds, so that a subscriber that restarts neither repeats nor skips a message, and
//! deletes messages that are out of order.
//!
//! A header of each record names its position in the source stream, and that stream's incarnation. A [`Watermark`] is the
//! watermark up to which an earlier log of the same author has delivered some subjects.

use std::collections::{BTreeSet, HashMap};

use rhio_core::headers;
use rhio_core::id::{LocalSeq, PublicKey};
use rhio_core::jetstream::last_value::LastValue;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::Watermark;

use super::destination::Destination;
use super::forwarded::source_position;
use super::{Sink, SinkError};
use crate::jetstream;
use crate::jetstream::wire::GetRequest;
use crate::read::range::{BinarySubjects, Range, RangeReader};
use crate::read::scan::{Scan, peek};
use crate::read::single::get_lossy;
use crate::read::{Content, ScannedMessage, first_stored_after};
pub use last_value::is_queryable;

mod last_value;
mod subjects;

/// Whether the stream still agrees with a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// It has the checkpoint's record, or has removed it by retention or a delete.
    Present,
    /// It ends before the checkpoint's sequence, or has reused that sequence.
    Lost,
}

/// The source positions of records that the stream has stored under transformed subjects.
#[derive(Debug, Default)]
pub struct TransformedRecords(BTreeSet<Position>);

impl TransformedRecords {
    pub fn contains(&self, position: Position) -> bool {
        self.0.contains(&position)
    }
}

impl Sink {
    /// Reads the messages under a filter, from sequence `first` to `last`.
    pub fn read(&self, filter: &Filter, first: LocalSeq, last: LocalSeq) -> RangeReader {
        let range = Range::new(filter.as_str(), first.0..=last.0, BinarySubjects::Skip);
        RangeReader::growing(&self.destination.client, &self.destination.stream, range)
    }

    /// Like [`Self::read`], but may leave the payloads out.
    pub fn read_headers(&self, filter: &Filter, first: LocalSeq, last: LocalSeq) -> RangeReader {
        let range = Range::new(filter.as_str(), first.0..=last.0, BinarySubjects::Skip);
        RangeReader::growing(
            &self.destination.client,
            &self.destination.stream,
            range.with_content(Content::HeadersOnly),
        )
    }

    pub async fn message(&self, seq: LocalSeq) -> Result<Option<ScannedMessage>, SinkError> {
        Ok(self.destination.message(seq).await?.map(ScannedMessage::from))
    }

    /// Whether the stream has a message with this sequence that is not from the sink's author. `false` if the request
    /// fails. The future does not borrow the sink.
    pub fn is_overwritten(&self, seq: LocalSeq) -> impl Future<Output = bool> + Send + use<> {
        let client = self.destination.client.clone();
        let name = self.destination.name().to_owned();
        let author = self.destination.author.to_string();
        async move {
            let found = get_lossy(&client, &name, GetRequest { seq: seq.0, filter: None }).await.ok().flatten();
            found.is_some_and(|found| headers::get(&found.headers, headers::PUBLIC_KEY) != Some(author.as_bytes()))
        }
    }

    /// The sequence and origin of each subject's last message; sequence 0 for an empty subject. Subjects that are not
    /// [queryable](is_queryable) are left out. Messages of local applications count as written by `local_node`.
    pub async fn last_values<'a>(
        &self,
        subjects: impl IntoIterator<Item = &'a [u8]>,
        local_node: PublicKey,
    ) -> Result<HashMap<&'a [u8], (LocalSeq, LastValue)>, SinkError> {
        last_value::read(&self.destination, subjects, local_node).await
    }

    /// Checks a checkpoint against the stream. The checkpoint states that sequence `local` has a record of this `incarnation`
    /// of the source stream, at or before `through`. It was stored at `committed`, in nanoseconds since the Unix epoch.
    pub async fn check_presence(
        &self,
        local: LocalSeq,
        incarnation: &str,
        through: Position,
        committed: u64,
    ) -> Result<Presence, SinkError> {
        let destination = &self.destination;
        if local.0 == 0 {
            return Ok(Presence::Present);
        }
        // A loss is confirmed with a majority of the stream's replicas.
        if self.last_seq().await? < local && self.confirmed_last_seq().await? < local {
            return Ok(Presence::Lost);
        }
        if let Some(message) = peek(&destination.client, &destination.stream, local.0).await? {
            // The message must be the record at `through`, or an earlier one that was stored before the checkpoint.
            let is_same = source_position(&message, incarnation)
                .is_some_and(|position| destination.capabilities.confirms(position, message.time, through, committed));
            return Ok(if is_same { Presence::Present } else { Presence::Lost });
        }
        // The message may have been consumed, expired or deleted, which is no loss. But if the stream was truncated, a
        // message stored after the checkpoint has a sequence that the checkpoint covers.
        if destination.is_work_queue() {
            return Ok(Presence::Present);
        }
        let later = first_stored_after(&destination.client, &destination.stream, committed).await?;
        Ok(if later.is_some_and(|seq| seq <= local.0) { Presence::Lost } else { Presence::Present })
    }

    /// Passes each record of this `incarnation` of the source stream after sequence `after` to `found`, in the
    /// destination's order and with its source position. Reads under `filter`, and keeps the subjects under `covered`.
    /// Leaves out records that are covered by `watermarks`.
    pub async fn find_records(
        &self,
        filter: &Filter,
        covered: &Filter,
        incarnation: &str,
        after: LocalSeq,
        watermarks: &[Watermark],
        mut found: impl FnMut(&ScannedMessage, Position),
    ) -> Result<(), SinkError> {
        let destination = &self.destination;
        if self.last_seq().await? <= after {
            return Ok(());
        }
        let range = Range::new(filter.as_str(), after.next().0..=u64::MAX, BinarySubjects::Empty)
            .with_content(Content::HeadersOnly);
        // A work queue refuses consumers that do not acknowledge.
        let mut reader = if destination.is_work_queue() {
            RangeReader::singly(&destination.client, destination.name(), range)
        } else {
            RangeReader::snapshot(&destination.client, &destination.stream, range).await?
        };
        while let Some(message) = reader.next().await? {
            let Some(position) = source_position(&message, incarnation) else { continue };
            let subject = &message.subject;
            // The reader returns a subject that is not UTF-8 as empty.
            let is_wanted = if subject.is_empty() {
                server_matches(destination, covered, message.seq).await?
            } else {
                covered.matches(subject) && !watermarks.iter().any(|watermark| watermark.holds(position, subject))
            };
            if is_wanted {
                found(&message, position);
            }
        }
        Ok(())
    }

    /// How many messages the stream keeps of each subject, if it has such a limit.
    pub fn subject_limit(&self) -> Option<usize> {
        usize::try_from(self.destination.config().max_messages_per_subject).ok().filter(|limit| *limit > 0)
    }

    /// The records after sequence `after` that [`Self::find_records`] misses, because the stream got a
    /// `subject_transform` while they were written. They lie among the `found` records of that call, or directly after
    /// `after`. Finds none in a queue, a stream with sources, or one at its consumer limit. Stops at `max` records.
    pub async fn find_transformed(
        &self,
        incarnation: &str,
        after: LocalSeq,
        found: usize,
        max: usize,
    ) -> Result<TransformedRecords, SinkError> {
        let destination = &self.destination;
        let mut transformed = TransformedRecords::default();
        let end = destination.info_at_open().state.last_sequence;
        let is_all_found = end.saturating_sub(after.0) <= found as u64;
        if is_all_found || destination.capabilities.is_queue || destination.config().sources.is_some() {
            return Ok(transformed);
        }
        let mut scan =
            match Scan::new(&destination.client, &destination.stream, ">", after.0 + 1, Content::HeadersOnly).await {
                Err(error) if error.is_consumer_limit() => return Ok(transformed),
                scan => scan?,
            };
        while let Some(message) = scan.next().await? {
            if let Some(position) = source_position(&message, incarnation)
                && !destination.captures(&message.subject)
            {
                transformed.0.insert(position);
            }
            // If the first message is not rhio's and none was found, the rest is taken for other writers' and not read.
            let is_foreign = found == 0 && transformed.0.is_empty();
            if is_foreign || message.seq >= end || transformed.0.len() >= max {
                break;
            }
        }
        Ok(transformed)
    }

    /// Deletes a message that is out of order. Succeeds if it is already gone.
    pub async fn delete(&self, local: LocalSeq) -> Result<(), SinkError> {
        let destination = &self.destination;
        destination.client.polls.count_delete(destination.name());
        match self.remover().delete(local).await {
            Ok(()) => Ok(()),
            Err(_) if matches!(destination.message(local).await, Ok(None)) => Ok(()),
            // Not `SinkError::Denied`: after that, the subscriber trusts all acks so far and never repairs the order.
            Err(SinkError::Denied(denied)) => Err(destination.failed(jetstream::Error::denied(&denied.text))),
            Err(error) => Err(error),
        }
    }
}

/// Has the server match a message against a filter. It cannot report a subject that is not UTF-8, but can compare it.
async fn server_matches(destination: &Destination, filter: &Filter, seq: u64) -> Result<bool, SinkError> {
    let request = GetRequest { seq, filter: Some(filter.as_str()) };
    Ok(get_lossy(&destination.client, destination.name(), request).await?.is_some_and(|first| first.seq == seq))
}
