//! What signing, serving and recovery of one author share.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use bytes::Bytes;
use rhio_core::id::{LogId, OpHash};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_core::log::record::Position;
use rhio_core::log::session::Mismatch;
use rhio_core::log::tail::{SignedBatch, Tail};
use rhio_messages_proto::publisher::ingest::losses::LossHistory;
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_messages_proto::queue::SubscriberAcks;

use crate::nats::{Lost, Nats};
use crate::network::Connection;

/// Batches that are kept for readers that follow closely.
const RING: usize = 4;

/// Why the author stops signing, and begins with recovery again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// NATS did not answer, or anything else is in doubt.
    Doubt,
    /// Another process with this key is at work.
    StandBack,
}

impl From<Lost> for End {
    fn from(_: Lost) -> Self {
        Self::Doubt
    }
}

impl From<RecoveryCause> for End {
    fn from(_: RecoveryCause) -> Self {
        Self::Doubt
    }
}

/// What a reader may see of an own log.
#[derive(Clone, Debug)]
pub struct OwnLog {
    pub descriptor: LogDescriptor,
    pub tail: Tail,
    pub closed: bool,
}

/// What signing and the sessions share.
#[derive(Default)]
pub struct Shared {
    /// Counts recoveries. A session ends with the one that it was begun under: what it would send may be forgotten.
    pub generation: u64,
    /// NATS, while the logs are in order and may be read.
    pub nats: Option<Nats>,
    pub logs: BTreeMap<LogId, OwnLog>,
    /// The source position after which the open log began, or was continued.
    pub after: Position,
    pub ring: VecDeque<Rc<SignedBatch>>,
    /// Readers' connections, the latest last.
    pub conns: Vec<Connection>,
    /// What others may do with the logs.
    pub grant: Option<Bytes>,
    /// A reader holds what this node does not have, or something else than it has.
    pub refused: Option<Mismatch>,
    /// What readers of a queue have committed since the last recovery.
    pub committed: SubscriberAcks,
}

impl Shared {
    /// Nothing is served until the logs are in order again.
    pub fn stop(&mut self) {
        self.generation += 1;
        self.nats = None;
        self.ring.clear();
        self.logs.clear();
        self.committed = SubscriberAcks::default();
    }

    /// Lets sessions have an operation and its records.
    pub fn release(&mut self, signed: SignedBatch) {
        if let Some(log) = self.logs.get_mut(&signed.operation.log()) {
            log.tail = Tail::after(&signed.operation);
        }
        self.ring.push_back(Rc::new(signed));
        if self.ring.len() > RING {
            self.ring.pop_front();
        }
    }
}

/// What this process has written. It outlives recoveries, and reveals another process with the same key.
#[derive(Default)]
pub struct Memory {
    /// The `Created` time of the stream when it was identified.
    pub created: u64,
    pub operations: BTreeSet<OpHash>,
    pub logs: BTreeSet<LogId>,
    /// The end of the log that another process wrote, as last seen.
    pub other: Option<(LogId, Option<Head>)>,
    pub losses: LossHistory,
    /// A mismatch between a subscriber's copy and the log.
    pub refused: Option<Mismatch>,
}
