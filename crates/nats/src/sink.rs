//! Writes one author's records to a destination stream.
//!
//! A [`Sink`] has its own connection, which never reconnects. After a reconnect, a client would send its queued messages
//! while those in flight are lost, which reorders them. So a lost connection ends the sink, and the next sink reads what
//! the stream holds before it writes.
//!
//! A *claim* is a lock that keeps two connections from writing the same messages. A connection holds it by subscribing
//! to the claim's subject. The writes of a killed process can wait in a socket for as long as the server is paused, but
//! the server reads a connection to its end before it drops its subscriptions. So once a claim is vacant, no more
//! writes of its owner can arrive. An owner that stays is flooded with filler, so that NATS closes it unless it still
//! reads. With high availability (`is_replica`), a node's new leader process evicts the old one in this way.
//!
//! | methods of `Sink` | job |
//! | --- | --- |
//! | this file | opening, fencing other writers, loop detection |
//! | `info` | the stream's configuration and state |
//! | `publish` | size checks, and sending records singly or in bursts |
//! | `replies` | receiving acks and rejections |
//! | `flush` | waiting until the stream has processed what was sent |
//! | `read` | reading stored messages |
//!
//! The other modules are its parts, except [`forwarded`], which reads a destination stream for other subscribers.

use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::Source;
use rhio_core::subject::Filter;
use tokio::time::{Instant, timeout};

use crate::client::Client;
use crate::connection::raw::connect::{Requirements, connect_to_server};
use crate::connection::raw::exchange::{AskError, Exchange};
use crate::jetstream::wire::batch;
use crate::lease::fence::claim::{self, OnVacancy};

mod acks;
mod burst;
mod checks;
mod destination;
mod error;
mod flush;
pub mod forwarded;
mod info;
mod probe;
mod publish;
mod read;
mod remover;
mod replies;

use acks::{Acks, Clustering};
use burst::{BATCH_REPLY_ID, Burst};
use checks::control_line::ControlLines;
use checks::loops::LoopGuard;
use checks::mapping::MappingCheck;
use destination::Destination;
pub use error::{Overlap, SinkError};
pub use info::{PolledState, WriteConditions, WriteSettings};
pub use read::{Presence, TransformedRecords, is_queryable};
pub use remover::Remover;

/// Timeout for connecting, over all configured servers.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a sink looks for the stream's leader before it keeps the connection that it has.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
/// How long an earlier connection may keep its claim before it is flooded, which makes NATS close it unless it reads.
const FLOOD_DELAY: Duration = Duration::from_secs(1);
/// How long it may keep it after the flood before the wait fails. NATS's default write deadline is 10 s.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(4);
/// The same timeout for a connection of the previous leader.
const TAKEOVER_CLOSE_TIMEOUT: Duration = Duration::from_secs(15);

/// The server of a cluster that a sink connects to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Server {
    Any,
    /// The stream's leader, if a configured address leads to it. That saves a route for each message and its ack, but the
    /// leader's failure then also ends the sink.
    Leader,
}

/// A connection that writes one author's records to one stream.
///
/// A caller matches each reply to its record by the [reply id](crate::connection::raw::exchange).
pub struct Sink {
    destination: Destination,
    exchange: Exchange,
    /// The subject of the write claim, once it is acquired.
    claim: Option<String>,
    /// When a running eviction should have closed the previous leader's connections.
    evicted_by: Option<Instant>,
    mapping: MappingCheck,
    control_lines: ControlLines,
    loops: LoopGuard,
    acks: Acks,
    burst: Burst,
    /// The header block of the record being sent; reused to avoid an allocation per record.
    headers: Vec<u8>,
}

impl Sink {
    /// Connects and opens the stream, which must be writable and capture subjects under `filter` unchanged.
    pub async fn open(client: &Client, name: &str, filter: &Filter, author: PublicKey) -> Result<Self, SinkError> {
        Self::open_at(Server::Any, client, name, filter, author).await
    }

    /// Like [`Self::open`], and prefers a server.
    pub async fn open_at(
        server: Server,
        client: &Client,
        name: &str,
        filter: &Filter,
        author: PublicKey,
    ) -> Result<Self, SinkError> {
        let purpose = format!("writes {name}");
        // With high availability, small socket buffers let a flood fill them, so that NATS closes a frozen connection.
        let needs = Requirements { max_payload: client.pool.required_max_payload(), small_buffers: true };
        let connecting = timeout(CONNECT_TIMEOUT, Exchange::open_with(&client.pool.servers, &purpose, needs));
        let mut exchange = connecting.await.map_err(|_| AskError::TimedOut(CONNECT_TIMEOUT))??;
        let destination = Destination::open(client, &mut exchange, name, filter, author).await?;
        if server == Server::Leader
            && let Some(leader) = destination.better_server(&exchange.writer.info())
        {
            let searching = Box::pin(connect_to_server(&client.pool.servers, &purpose, needs, leader));
            if let Ok(Some(connection)) = timeout(LEADER_SEARCH_TIMEOUT, searching).await {
                exchange = Exchange::over(&client.pool.servers, connection).await?;
            }
        }

        let capabilities = destination.capabilities;
        let allows_batches = destination.config().allow_batch_publish && capabilities.acks;
        if allows_batches {
            exchange.subscribe_reply(&batch::replies(exchange.inbox()), BATCH_REPLY_ID).await?;
        }
        let is_replicated = probe::is_replicated(destination.info_at_open());
        Ok(Self {
            acks: Acks::new(destination.id.clone(), Clustering { may_drop: capabilities.may_drop, is_replicated }),
            destination,
            exchange,
            claim: None,
            evicted_by: None,
            // The first record is read back to detect subject mappings. Without acks, its sequence is unknown.
            mapping: if capabilities.acks { MappingCheck::Pending } else { MappingCheck::Done },
            control_lines: ControlLines::default(),
            loops: LoopGuard::default(),
            burst: Burst::new(allows_batches),
            headers: Vec::new(),
        })
    }

    /// Records that the previous leader's connections are being [evicted](crate::lease::fence::evict) and should be closed
    /// by `deadline`. Until then, waiting for a claim does not flood them too.
    pub fn expect_eviction(&mut self, deadline: Instant) {
        self.evicted_by = Some(deadline);
    }

    /// Waits until no other connection holds the claim `name`, then takes it. Returns whether it had to wait.
    pub async fn claim(&mut self, name: &str) -> Result<bool, SinkError> {
        self.exchange.allow_eviction().await?;
        let subject = self.claim_subject(name);
        let waited = self.wait_for_vacancy(&subject, OnVacancy::Acquire).await?;
        self.claim = Some(subject);
        Ok(waited)
    }

    /// Takes a claim that is unique to this connection and returns its name, so that a successor can
    /// [wait for its release](Self::wait_for_release).
    pub async fn claim_unique(&mut self) -> Result<String, SinkError> {
        let name = self.exchange.inbox().to_owned();
        self.exchange.join_group(&self.claim_subject(&name)).await?;
        Ok(name)
    }

    /// Waits until no connection holds the claim `name`, so that the server has read all of its writes. Returns whether it
    /// had to wait.
    pub async fn wait_for_release(&mut self, name: &str) -> Result<bool, SinkError> {
        self.wait_for_vacancy(&self.claim_subject(name), OnVacancy::Leave).await
    }

    async fn wait_for_vacancy(&mut self, subject: &str, on_vacancy: OnVacancy) -> Result<bool, SinkError> {
        let now = Instant::now();
        let (flood_at, timeout) = match self.evicted_by.filter(|deadline| *deadline > now) {
            Some(deadline) => (deadline, TAKEOVER_CLOSE_TIMEOUT),
            None => (now + FLOOD_DELAY, CLOSE_TIMEOUT),
        };
        claim::wait_for_vacancy(&mut self.exchange, subject, on_vacancy, flood_at, timeout).await?.ok_or_else(|| {
            let stream = self.destination.name().to_owned();
            if self.destination.client.is_replica() {
                SinkError::NotEvicted(stream)
            } else {
                SinkError::ClaimHeld(stream)
            }
        })
    }

    fn claim_subject(&self, name: &str) -> String {
        claim::write_subject(self.destination.client.inbox_prefix(), name)
    }

    /// A handle that purges and deletes under this sink's claim. Call it after [`claim`](Self::claim).
    pub fn remover(&self) -> Remover {
        Remover::new(&self.destination, self.claim.as_deref(), &self.exchange.writer)
    }

    /// Sets the stream that the records come from, and that writes must not reach. Fails if that is the destination itself,
    /// or if the overlap that stopped an `earlier` sink still exists. Stores nothing.
    pub async fn guard_against_loops(
        &mut self,
        source: Option<&Source>,
        earlier: Option<Overlap>,
    ) -> Result<(), SinkError> {
        self.loops.start(&self.destination, &mut self.acks, source, earlier).await
    }

    /// Fails if the records would also reach their source stream. Call it before writing each batch.
    pub async fn check_route(&mut self, records: &[Outgoing]) -> Result<(), SinkError> {
        self.loops.check_route(&self.destination, &mut self.acks, records).await
    }
}
