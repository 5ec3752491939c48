//! Finds an author's records in the destination stream, so that a new session neither repeats nor skips one.
//!
//! A header of each replicated message names its source stream's incarnation and its position there.

use std::collections::BTreeSet;

use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;
use rhio_core::messages::headers;
use rhio_core::messages::subscriber::applier::FoundRecords;
use rhio_core::subject::Filter;
use rhio_core::wire::Floor;

use crate::jetstream::wire::GetRequest;
use crate::read::range::{BinarySubjects, Range, RangeReader};
use crate::read::scan::{Scan, peek};
use crate::read::single::get_lossy;
use crate::read::{Scanned, first_stored_after};
use crate::sink::destination::Destination;
use crate::sink::error::SinkError;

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

/// The destination's records from one incarnation of a source stream.
#[derive(Clone, Copy)]
pub(super) struct StoredRecords<'a> {
    pub destination: &'a Destination,
    pub incarnation: &'a str,
}

impl StoredRecords<'_> {
    /// Whether sequence `local` has a record at or before `through`, as a checkpoint from the time `committed` states.
    pub async fn presence(self, local: LocalSeq, through: Position, committed: u64) -> Result<Presence, SinkError> {
        let destination = self.destination;
        if local.0 == 0 {
            return Ok(Presence::Present);
        }
        if destination.last_seq().await? < local && destination.confirmed_last_seq().await? < local {
            return Ok(Presence::Lost);
        }
        if let Some(message) = peek(&destination.client, &destination.stream, local.0).await? {
            let is_same = self
                .position(&message)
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

    /// Reads under `filter` after sequence `after`, and collects the records under `covered` that no watermark covers. Also
    /// returns the source position of the first.
    pub async fn find(
        self,
        filter: &Filter,
        covered: &Filter,
        after: LocalSeq,
        watermarks: &[Floor],
    ) -> Result<(FoundRecords, Option<Position>), SinkError> {
        let destination = self.destination;
        let mut found = FoundRecords::default();
        let mut first = None;
        if destination.last_seq().await? <= after {
            return Ok((found, first));
        }
        let range = Range::new(filter.as_str(), after.next().0..=u64::MAX, BinarySubjects::Empty).headers_only(true);
        // A work queue refuses consumers that do not acknowledge.
        let mut reader = if destination.is_work_queue() {
            RangeReader::singly(&destination.client, destination.name(), range)
        } else {
            RangeReader::snapshot(&destination.client, &destination.stream, range).await?
        };
        while let Some(message) = reader.next().await? {
            let Some(position) = self.position(&message) else { continue };
            let subject = &message.subject;
            let is_wanted = if subject.is_empty() {
                self.server_matches(covered, message.seq).await?
            } else {
                covered.matches(subject) && !watermarks.iter().any(|watermark| watermark.holds(position, subject))
            };
            if is_wanted {
                found.push_stored(subject, &message.headers, position, LocalSeq(message.seq));
                first = first.or(Some(position));
            }
        }
        // A per-subject limit explains records that are missing.
        if let Ok(limit @ 1..) = usize::try_from(destination.config().max_messages_per_subject) {
            found = found.with_subject_limit(limit);
        }
        Ok((found, first))
    }

    /// The records after sequence `after` whose subjects the stream does not capture. They lie among the `found` ones of
    /// [`Self::find`], or directly after `after`. Finds none in a queue, a stream with sources, or one at its consumer limit.
    pub async fn find_transformed(self, after: LocalSeq, found: usize) -> Result<TransformedRecords, SinkError> {
        let destination = self.destination;
        let mut transformed = TransformedRecords::default();
        let end = destination.info_at_open().state.last_sequence;
        let is_all_found = end.saturating_sub(after.0) <= found as u64;
        if is_all_found || destination.capabilities.is_queue || destination.config().sources.is_some() {
            return Ok(transformed);
        }
        let mut scan = match Scan::new(&destination.client, &destination.stream, ">", after.0 + 1, true).await {
            Err(error) if error.lacks_consumers() => return Ok(transformed),
            scan => scan?,
        };
        while let Some(message) = scan.next().await? {
            if let Some(position) = self.position(&message)
                && !destination.captures(&message.subject)
            {
                transformed.0.insert(position);
            }
            // Other writers may have added many messages, which must not be read at every start.
            let is_foreign = found == 0 && transformed.0.is_empty();
            if is_foreign || message.seq >= end || transformed.0.len() >= FoundRecords::MAX {
                break;
            }
        }
        Ok(transformed)
    }

    /// A message's source position, if it is one of these records.
    fn position(self, message: &Scanned) -> Option<Position> {
        let (incarnation, position) = headers::get(&message.headers, headers::SOURCE).and_then(headers::read_source)?;
        (incarnation == self.incarnation.as_bytes()).then_some(position)
    }

    /// Has the server match a message against a filter. It cannot report a subject that is not UTF-8, but can compare it.
    async fn server_matches(self, filter: &Filter, seq: u64) -> Result<bool, SinkError> {
        let request = GetRequest { seq, filter: Some(filter.as_str()) };
        let first = get_lossy(&self.destination.client, self.destination.name(), request).await?;
        Ok(first.is_some_and(|first| first.seq == seq))
    }
}
