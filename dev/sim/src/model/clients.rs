//! What is asked and answered, and the connections that it goes over.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::base::{NodeId, ProcId};
use crate::model::consumer::{Consumer, Delivery};
use crate::model::stream::Message;

/// No answer: whether the request was carried out is not known.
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

/// What is asked.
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
    Append {
        which: Which,
        subject: String,
        headers: Vec<(String, String)>,
        payload: Bytes,
        expected: Option<u64>,
    },
    Delete(Which, u64),
    /// Everything in the state stream under a subject, below a number.
    Purge(String, u64),
    Queue(QueueRequest),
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

/// What is answered.
#[derive(Clone, Debug)]
#[allow(missing_docs)]
pub enum Response {
    Info(Info),
    Messages(Vec<Message>, Info),
    Stored(u64),
    /// The compare-and-set failed, or the message exceeds a limit.
    Refused,
    Deleted,
    Consumer(Consumer),
    Deliveries(Vec<Delivery>),
}

/// What a stream says of itself.
#[derive(Clone, Copy, Debug)]
pub struct Info {
    /// When it was created.
    pub created: u64,
    /// The first sequence number that is there.
    pub first: u64,
    /// The last one that was given.
    pub last: u64,
}

pub(crate) type ClientId = u64;
pub(crate) type RequestId = u64;

/// A connection.
#[derive(Debug)]
pub struct Client {
    /// Whose.
    pub proc: ProcId,
    /// Where to.
    pub site: NodeId,
    pub(crate) pending: VecDeque<(RequestId, Request)>,
    pub(crate) answers: BTreeMap<RequestId, Result<Response, Lost>>,
    /// When the last request that was sent will be carried out.
    pub(crate) busy: u64,
    pub(crate) broken: bool,
    /// The process has noticed.
    pub(crate) lost: bool,
    /// A message was stored in the users' stream since the process last checked.
    pub(crate) news: bool,
    /// What this connection alone may write.
    pub(crate) claim: Option<NodeId>,
}

/// All connections.
#[derive(Debug, Default)]
pub struct Clients {
    pub(crate) all: BTreeMap<ClientId, Client>,
    pub(crate) next: u64,
}
