//! Requests to NATS, their responses, and the state of a connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;

use crate::base::{NodeId, ProcId};
use crate::model::consumer::{Consumer, Delivery};
use crate::model::publish::{Batch, Publish, Reply, ReplyTo};
use crate::model::stream::{Info, Leadership, Message};

/// No response: the request may have been executed or not.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lost;

/// One of a cluster's two streams.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// The users'.
    Data,
    /// rhio's own.
    State,
}

/// A request.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Request {
    Info(Which),
    /// The message with this number.
    Get(Which, u64),
    /// The first message of the users' stream that was stored after this time.
    After(u64),
    /// Messages from a number on; of one subject, when one is named.
    Read {
        which: Which,
        from: u64,
        max: usize,
        subject: Option<String>,
    },
    /// An append to the state stream, if `expected` is absent or the subject's last sequence.
    Append {
        subject: String,
        payload: Bytes,
        expected: Option<u64>,
    },
    /// A write to the users' stream. Its replies arrive separately.
    Publish(Publish),
    /// The end of the users' stream, once the connection's earlier writes are committed or dropped.
    Probe,
    /// `STREAM.INFO`, with the responses of all leaders.
    Leaders(Which),
    Delete(Which, u64),
    /// Everything in the state stream under a subject, below a number.
    Purge(String, u64),
    Queue(QueueRequest),
}

impl Request {
    /// The stream that it addresses.
    pub fn stream(&self) -> Which {
        match self {
            Self::Info(which) | Self::Get(which, _) | Self::Read { which, .. } => *which,
            Self::Delete(which, _) | Self::Leaders(which) => *which,
            Self::After(_) | Self::Publish(_) | Self::Probe | Self::Queue(_) => Which::Data,
            Self::Append { .. } | Self::Purge(..) => Which::State,
        }
    }
}

/// A request about the work queue.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum QueueRequest {
    ConsumerInfo,
    /// At most so many deliveries.
    Pull(usize),
    /// Messages under the consumer's filter, read from the stream.
    Read {
        from: u64,
        max: usize,
    },
    /// Deletes the message with this sequence.
    Ack(u64),
    /// Stops redelivering these messages. They stay in the stream.
    Forget(Vec<u64>),
    /// Ends the ack wait of all unacknowledged messages.
    Redeliver,
}

/// A response.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Response {
    Info(Info),
    Messages(Vec<Message>, Info),
    Leaders(Vec<(u64, Leadership)>),
    Stored(u64),
    /// The compare-and-set failed.
    Refused,
    Deleted,
    Consumer(Consumer),
    Deliveries(Vec<Delivery>),
}

/// Grows with each connection.
pub type ClientId = u64;
pub(crate) type RequestId = u64;

/// A connection.
#[derive(Debug, Default)]
pub struct Client {
    /// The process that has opened it.
    pub proc: ProcId,
    /// The site whose NATS it leads to.
    pub site: NodeId,
    pub(crate) pending: VecDeque<(RequestId, Request)>,
    pub(crate) answers: BTreeMap<RequestId, Result<Response, Lost>>,
    /// Replies to writes, with their arrival times.
    pub(crate) replies: VecDeque<(u64, ReplyTo, Reply)>,
    /// When the last of those arrives.
    pub(crate) replied_at: u64,
    /// Its open fast ingest batches, by id.
    pub(crate) batches: BTreeMap<u64, Batch>,
    /// The messages that it has sent and the stream has not stored.
    pub(crate) missing: BTreeSet<usize>,
    /// Until when each stream is known to have a sole leader.
    pub(crate) lease_ends: [u64; 2],
    /// The term of each such leader.
    pub(crate) lease_terms: [u64; 2],
    /// When the last request that was sent will be carried out.
    pub(crate) busy: u64,
    pub(crate) broken: bool,
    /// The process has noticed.
    pub(crate) lost: bool,
    /// A message was stored in the users' stream since the process last checked.
    pub(crate) news: bool,
    /// The author whose messages only this connection may write.
    pub(crate) claim: Option<NodeId>,
}

/// All connections.
#[derive(Debug, Default)]
pub struct Clients {
    pub(crate) all: BTreeMap<ClientId, Client>,
    pub(crate) next: u64,
}
