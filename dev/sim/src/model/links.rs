//! The connections between nodes, and the frames in flight on them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use crate::base::{NodeId, ProcId};

/// A connection.
#[derive(Debug)]
pub struct Conn {
    /// Who dialled, and who was dialled.
    pub procs: [ProcId; 2],
    /// Whose they are.
    pub nodes: [NodeId; 2],
    pub(crate) broken: bool,
    pub(crate) noticed: [bool; 2],
    pub(crate) opened: [VecDeque<u64>; 2],
}

/// One direction of a stream.
#[derive(Debug, Default)]
pub(crate) struct Pipe {
    pub(crate) flying: usize,
    pub(crate) arrived: VecDeque<Option<Bytes>>,
    pub(crate) busy: u64,
    /// How many frames still arrive after the connection broke.
    pub(crate) grace: usize,
}

/// A stream.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) conn: u64,
    /// One per direction, named by who reads.
    pub(crate) pipes: [Pipe; 2],
}

/// All connections.
#[derive(Debug, Default)]
pub struct Network {
    pub(crate) conns: BTreeMap<u64, Conn>,
    pub(crate) streams: BTreeMap<u64, Stream>,
    pub(crate) incoming: BTreeMap<ProcId, VecDeque<u64>>,
    /// Pairs of nodes that can't reach each other.
    pub parted: Vec<(NodeId, NodeId)>,
    pub(crate) next: u64,
}
