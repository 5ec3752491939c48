//! What a cluster has besides rhio.

use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;

use crate::model::bucket::Bucket;
use crate::model::consumer::Consumer;
use crate::model::stream::Stream;

/// The state subject of [`Site::skipped`].
pub const SKIPPED: &str = "skipped";

/// A cluster's NATS server, and its bucket.
#[derive(Debug)]
pub struct Site {
    /// Whether it answers.
    pub up: bool,
    /// Which run of the server this is.
    pub identity: u64,
    /// Until when a process may act on what was true before its server lost something.
    pub unnoticed: u64,
    /// The users' stream.
    pub data: Stream,
    /// The publisher's consumer, if that stream is a work queue.
    pub consumer: Consumer,
    /// rhio's own stream.
    pub state: Stream,
    /// The bucket beside it.
    pub bucket: Bucket,
}

impl Site {
    /// The position up to which its subscriber has skipped what replicas lacked.
    pub fn skipped(&self) -> Position {
        let record =
            self.state.last_of(SKIPPED).map(|record| serde_json::from_slice(&record.payload).expect("a record"));
        record.map(|(seq, time)| Position { seq: SourceSeq(seq), time }).unwrap_or_default()
    }

    /// The id under which subscribers store their checkpoints for the users' stream.
    pub fn destination_id(&self) -> u64 {
        let alias = self.state.last_of(&alias_subject("destination", self.data.created));
        alias.and_then(|alias| alias.payload.first_chunk().copied()).map_or(self.data.created, u64::from_be_bytes)
    }
}

/// The subject in the state stream that holds the id of the stream with this `Created` time, in one of its roles.
pub fn alias_subject(role: &str, created: u64) -> String {
    format!("alias.{role}.{created}")
}
