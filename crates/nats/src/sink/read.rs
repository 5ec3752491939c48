//! Reads what the destination stream holds, to compare it with checkpoints and logs, and deletes misplaced messages.

use std::collections::HashMap;

use rhio_core::id::{LocalSeq, PublicKey};
use rhio_core::log::record::Position;
use rhio_core::messages::headers;
use rhio_core::messages::subscriber::applier::{FoundRecords, LastValue};
use rhio_core::subject::Filter;
use rhio_core::wire::Floor;

use super::{Sink, SinkError};
use crate::jetstream;
use crate::jetstream::wire::GetRequest;
use crate::read::Scanned;
use crate::read::range::{BinarySubjects, Range, RangeReader};
use crate::read::single::get_lossy;
pub use last_value::is_queryable;
use recovery::StoredRecords;
pub use recovery::{Presence, TransformedRecords};

mod last_value;
mod recovery;
mod subjects;

impl Sink {
    /// Reads the messages under a filter, from sequence `first` to `last`.
    pub fn read(&self, filter: &Filter, first: LocalSeq, last: LocalSeq) -> RangeReader {
        let range = Range::new(filter.as_str(), first.0..=last.0, BinarySubjects::Skip);
        RangeReader::growing(&self.destination.client, &self.destination.stream, range)
    }

    /// Like [`Self::read`], but may leave the payloads out.
    pub fn read_headers(&self, filter: &Filter, first: LocalSeq, last: LocalSeq) -> RangeReader {
        let range = Range::new(filter.as_str(), first.0..=last.0, BinarySubjects::Skip);
        RangeReader::growing(&self.destination.client, &self.destination.stream, range.headers_only(true))
    }

    /// The message with this sequence.
    pub async fn message(&self, seq: LocalSeq) -> Result<Option<Scanned>, SinkError> {
        Ok(self.destination.message(seq).await?.map(Scanned::from))
    }

    /// Whether the stream has a message with this sequence that is not from the sink's author. `false` if the request fails.
    /// The future does not borrow the sink.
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
        StoredRecords { destination: &self.destination, incarnation }.presence(local, through, committed).await
    }

    /// The records of this `incarnation` of the source stream after sequence `after`, in the destination's order, and the
    /// source position of the first. Reads under the first of `filters`, and keeps the subjects under the second. Leaves out
    /// records that are covered by `watermarks`.
    pub async fn find_records(
        &self,
        filters: (&Filter, &Filter),
        incarnation: &str,
        after: LocalSeq,
        watermarks: &[Floor],
    ) -> Result<(FoundRecords, Option<Position>), SinkError> {
        let (filter, covered) = filters;
        StoredRecords { destination: &self.destination, incarnation }.find(filter, covered, after, watermarks).await
    }

    /// The records after sequence `after` that [`Self::find_records`] misses, because the stream got a `subject_transform`
    /// while they were written. `found` is the number that it has found.
    pub async fn find_transformed(
        &self,
        incarnation: &str,
        after: LocalSeq,
        found: usize,
    ) -> Result<TransformedRecords, SinkError> {
        StoredRecords { destination: &self.destination, incarnation }.find_transformed(after, found).await
    }

    /// Deletes a message that is out of order. Succeeds if it is already gone.
    pub async fn delete(&self, local: LocalSeq) -> Result<(), SinkError> {
        let destination = &self.destination;
        destination.client.polls.count_delete(destination.name());
        match self.remover().delete(local).await {
            Ok(()) => Ok(()),
            Err(_) if matches!(destination.message(local).await, Ok(None)) => Ok(()),
            // `Denied` stands for a denied write, after which the next session would leave messages out of order.
            Err(SinkError::Denied(denied)) => Err(destination.failed(jetstream::Error::denied(&denied.text))),
            Err(error) => Err(error),
        }
    }
}
