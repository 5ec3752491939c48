//! What a cluster has besides rhio.

use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;

use crate::base::ProcId;
use crate::excuse::Excuse;
use crate::model::bucket::Bucket;
use crate::model::clients::Which;
use crate::model::consumer::Consumer;
use crate::model::raft::Raft;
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
    /// How far the timestamps of applications' messages are behind the world's clock.
    pub clock_lag: u64,
    /// A power cut takes nothing from the users' stream.
    pub syncs_data: bool,
    /// The users' stream.
    pub data: Stream,
    /// The publisher's consumer, if that stream is a work queue.
    pub consumer: Consumer,
    /// rhio's own stream.
    pub state: Stream,
    /// Who leads the users' stream.
    pub data_raft: Raft,
    /// Who leads the state stream.
    pub state_raft: Raft,
    /// How many leader changes each stream has had.
    pub terms: [u64; 2],
    /// The process that last claimed the right to write to the users' stream.
    pub claimant: Option<ProcId>,
    /// The bucket beside it.
    pub bucket: Bucket,
}

impl Site {
    /// One of its streams.
    pub fn stream(&self, which: Which) -> &Stream {
        match which {
            Which::Data => &self.data,
            Which::State => &self.state,
        }
    }

    /// One of its streams, to change it.
    pub fn stream_mut(&mut self, which: Which) -> &mut Stream {
        match which {
            Which::Data => &mut self.data,
            Which::State => &mut self.state,
        }
    }

    /// Who leads a stream.
    pub fn raft(&self, which: Which) -> &Raft {
        match which {
            Which::Data => &self.data_raft,
            Which::State => &self.state_raft,
        }
    }

    /// Who leads a stream, to change that.
    pub fn raft_mut(&mut self, which: Which) -> &mut Raft {
        match which {
            Which::Data => &mut self.data_raft,
            Which::State => &mut self.state_raft,
        }
    }

    /// Whether a process may still act on what was true before its server lost something.
    pub fn in_flight_excuse(&self, now: u64) -> Option<Excuse> {
        (now <= self.unnoticed).then_some(Excuse::InFlightDuringDataLoss)
    }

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
