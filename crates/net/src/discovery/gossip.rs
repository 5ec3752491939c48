//! Exchanges signed statements with each peer: peer records (a node's addresses), availability advertisements (how much
//! of a publisher's data a node holds) and introductions (the addresses of a node that forwards a publisher's data).
//! Each connection has one gossip stream. The dialling node opens it, and both sides send whatever is new. The frames
//! have older names: `Whereabouts`, `Claim` and `Invitation`, in that order.
//!
//! Replication never waits for gossip. Addresses are only hints, because a dial authenticates the peer's key.

use std::collections::{BTreeSet, HashMap};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::peers::address_book::GossipState;
use rhio_core::peers::advertisement::{ADVERTISEMENT_TTL_MS, MAX_PER_ROUND, PeerVersions, SignedAdvertisement};
use rhio_core::peers::introduction::SignedIntroduction;
use rhio_core::peers::limits::{GOSSIP_FRAME_COST, GOSSIP_INTERVAL, MAX_GOSSIP_RATE};
use rhio_core::wire::{CloseCode, Frame};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::advertiser::Advertiser;
use super::introducer::Introducer;
use super::now;
use super::own_addresses::OwnAddresses;
use super::peer_records::PeerRecordTable;
use crate::congestion::rate_limit::Pacer;
use crate::connection::Connection;
use crate::links::{Incoming, Links};
use crate::stream::{self, FrameReader, FrameWriter, StreamError};

/// Control frames go before everything else.
const PRIORITY: i32 = 2;
/// How long opening the stream or sending one frame may take.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// How often an idle session checks the peer's address and due introductions.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The delay before a failed session is reopened.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Inbound sessions per peer. Each of its connections has one, and an old one may linger.
const MAX_SESSIONS_PER_PEER: usize = 8;

/// The kinds of statement that this node exchanges; `None` disables one.
#[derive(Clone, Default)]
pub struct Topics {
    pub discovery: Option<Arc<PeerRecordTable>>,
    pub advertiser: Option<Arc<Advertiser>>,
    pub introducer: Option<Arc<Introducer>>,
}

pub struct Gossip {
    links: Links,
    own_addresses: Arc<OwnAddresses>,
    topics: Topics,
    inbound: Mutex<HashMap<PublicKey, usize>>,
}

/// The statements that the peer is known to have, because either side has sent them.
#[derive(Default)]
struct PeerState {
    records: GossipState,
    advertisements: PeerVersions,
    introduction: Option<SignedIntroduction>,
    /// On a metered connection: the last head that each node has advertised for each log, and when.
    heads: HashMap<(PublicKey, LogId), (Head, Instant)>,
}

impl PeerState {
    /// Records an advertisement, and returns whether it has another head than its predecessor.
    fn has_new_head(&mut self, signed: &SignedAdvertisement) -> bool {
        let advertisement = signed.statement();
        let previous = self.heads.insert((signed.by(), advertisement.log), (advertisement.head, Instant::now()));
        previous.is_none_or(|(head, _)| head != advertisement.head)
    }
}

/// Counts an inbound session until it is dropped.
struct InboundSession<'a> {
    gossip: &'a Gossip,
    peer: PublicKey,
}

impl Drop for InboundSession<'_> {
    fn drop(&mut self) {
        let mut inbound = self.gossip.inbound.lock();
        if let Some(count) = inbound.get_mut(&self.peer) {
            *count -= 1;
        }
        inbound.retain(|_, count| *count > 0);
    }
}

impl Gossip {
    /// The addresses at which peers see this node are recorded in `own_addresses`.
    pub fn new(links: Links, own_addresses: Arc<OwnAddresses>, topics: Topics) -> Self {
        Self { links, own_addresses, topics, inbound: Mutex::default() }
    }

    pub fn advertiser(&self) -> Option<&Advertiser> {
        self.topics.advertiser.as_deref()
    }

    pub fn introducer(&self) -> Option<&Introducer> {
        self.topics.introducer.as_deref()
    }

    fn is_disabled(&self) -> bool {
        self.topics.discovery.is_none() && self.topics.advertiser.is_none() && self.topics.introducer.is_none()
    }

    /// Runs a session on every outbound connection, until stopped.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        if self.is_disabled() {
            return;
        }
        let mut changes = self.links.changes();
        let mut sessions = JoinSet::new();
        let mut running: BTreeSet<usize> = BTreeSet::new();
        loop {
            changes.borrow_and_update();
            for (peer, connection) in self.links.outbound_connections() {
                let id = connection.id();
                if running.insert(id) {
                    let gossip = Arc::clone(&self);
                    sessions.spawn(async move {
                        gossip.run_outbound(peer, &connection).await;
                        id
                    });
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                _ = changes.changed() => {}
                Some(ended) = sessions.join_next() => {
                    running.retain(|id| !matches!(ended, Ok(ended) if ended == *id));
                }
            }
        }
    }

    async fn run_outbound(&self, peer: PublicKey, connection: &Connection) {
        while connection.close_reason().is_none() {
            let outcome = match tokio::time::timeout(SEND_TIMEOUT, stream::open(connection)).await {
                Ok(Ok((writer, reader))) => self.run_session(peer, connection, writer, reader).await,
                Ok(Err(error)) => Err(error),
                Err(_) => Err(StreamError::Timeout),
            };
            match outcome {
                // The peer has gossip disabled, or too many sessions.
                Err(StreamError::Closed(CloseCode::Unavailable)) => break,
                Err(error) if error.is_violation() => {
                    warn!(
                        code = "peer_protocol_violation",
                        peer = %peer,
                        %error,
                        "peer violated the protocol; closing the connection; check its rhio version"
                    );
                    connection.close(error.code());
                }
                Err(error) => debug!(peer = %peer, %error, "gossip stream ended"),
                Ok(()) => {}
            }
            tokio::select! {
                _ = connection.closed() => {}
                () = tokio::time::sleep(RETRY_DELAY) => {}
            }
        }
        connection.closed().await;
    }

    /// Serves a session that a peer opened. `seen_at` is the address from its `Hello`. The stream is reset if gossip is
    /// disabled or the peer has too many sessions.
    pub async fn serve(&self, mut incoming: Incoming, seen_at: Option<SocketAddr>) -> Result<(), StreamError> {
        let peer = incoming.peer;
        let session = self.admit(peer);
        if self.is_disabled() || session.is_none() {
            incoming.reader.stop(CloseCode::Unavailable);
            incoming.writer.reset(CloseCode::Unavailable);
            return Ok(());
        }
        self.record_observed(peer, &incoming.connection, seen_at);
        self.run_session(peer, &incoming.connection, incoming.writer, incoming.reader).await
    }

    fn admit(&self, peer: PublicKey) -> Option<InboundSession<'_>> {
        let mut inbound = self.inbound.lock();
        let count = inbound.entry(peer).or_default();
        (*count < MAX_SESSIONS_PER_PEER).then(|| {
            *count += 1;
            InboundSession { gossip: self, peer }
        })
    }

    async fn run_session(
        &self,
        peer: PublicKey,
        connection: &Connection,
        mut writer: FrameWriter,
        mut reader: FrameReader,
    ) -> Result<(), StreamError> {
        writer.set_priority(PRIORITY);
        // When the last of a peer's sessions drops this guard, the peer's introduction is discarded.
        let _session = self.introducer().map(|introducer| introducer.open_session(peer));
        let mut seen_at = connection.remote_address();
        send(&mut writer, Frame::Hello { seen_at }).await?;
        let mut book = self.topics.discovery.as_ref().map(|discovery| discovery.book());
        let mut advertisements = self.topics.advertiser.as_ref().map(|advertiser| advertiser.subscribe());
        let mut state = PeerState::default();
        let mut pacer = Pacer::default();
        pacer.set(Some(MAX_GOSSIP_RATE));
        let mut read = reader.received();
        loop {
            // A connection survives a change of the peer's public address, which the peer cannot see by itself.
            if connection.remote_address() != seen_at {
                seen_at = connection.remote_address();
                send(&mut writer, Frame::Hello { seen_at }).await?;
            }
            let due = book.as_mut().map(|book| book.borrow_and_update().due(&peer, &mut state.records, now()));
            for signed in due.unwrap_or_default() {
                send(&mut writer, Frame::Whereabouts(signed.raw().clone())).await?;
                state.records.mark_known(&signed);
            }
            advertisements.iter_mut().for_each(|advertisements| drop(advertisements.borrow_and_update()));
            let due = self.advertiser().map(|advertiser| advertiser.due(&peer, &mut state.advertisements));
            let due = due.unwrap_or_default();
            let has_more = due.len() >= MAX_PER_ROUND;
            for signed in due {
                // A mere refresh is not worth its bytes on a metered connection, and the peer's copy expires.
                if !connection.is_metered() || state.has_new_head(&signed) {
                    send(&mut writer, Frame::Claim(signed.raw().clone())).await?;
                }
                state.advertisements.mark_known(&signed);
            }
            state.heads.retain(|_, (_, at)| at.elapsed() < Duration::from_millis(ADVERTISEMENT_TTL_MS));
            let due = self.introducer().and_then(|introducer| introducer.due(&peer, state.introduction.as_ref()));
            if let Some(signed) = due {
                send(&mut writer, Frame::Invitation(signed.raw().clone())).await?;
                state.introduction = Some(signed);
            }
            tokio::select! {
                frame = reader.next() => {
                    let Some(frame) = frame? else { return Ok(()) };
                    self.receive(peer, connection, frame, &mut state)?;
                    let len = usize::try_from(reader.received() - read).unwrap_or(usize::MAX);
                    read = reader.received();
                    // Rate-limit reads, so that a flood cannot monopolise the CPU.
                    tokio::time::sleep(pacer.take(len.saturating_add(GOSSIP_FRAME_COST), std::time::Instant::now())).await;
                }
                () = changed(&mut book) => tokio::time::sleep(GOSSIP_INTERVAL).await,
                () = changed(&mut advertisements) => tokio::time::sleep(GOSSIP_INTERVAL).await,
                () = tokio::time::sleep(if has_more { GOSSIP_INTERVAL } else { POLL_INTERVAL }) => {}
            }
        }
    }

    fn receive(
        &self,
        peer: PublicKey,
        connection: &Connection,
        frame: Frame,
        state: &mut PeerState,
    ) -> Result<(), StreamError> {
        match frame {
            Frame::Hello { seen_at } => self.record_observed(peer, connection, seen_at),
            Frame::Whereabouts(raw) => {
                if let Some(discovery) = &self.topics.discovery {
                    state.records.mark_known(&discovery.receive(peer, raw)?);
                }
            }
            Frame::Claim(raw) => {
                if let Some(advertiser) = self.advertiser() {
                    state.advertisements.mark_known(&advertiser.receive(peer, raw)?);
                }
            }
            Frame::Invitation(raw) => {
                if let Some(introducer) = self.introducer() {
                    introducer.receive(peer, raw)?;
                }
            }
            _ => return Err(StreamError::Unexpected),
        }
        Ok(())
    }

    fn record_observed(&self, by: PublicKey, connection: &Connection, at: Option<SocketAddr>) {
        // An ephemeral port closes with its connection, so it is not worth advertising.
        if let Some(at) = at.filter(|_| !connection.is_ephemeral()) {
            self.own_addresses.record_observed(by, at);
        }
    }
}

async fn send(writer: &mut FrameWriter, frame: Frame) -> Result<(), StreamError> {
    tokio::time::timeout(SEND_TIMEOUT, writer.send(&frame)).await.map_err(|_| StreamError::Timeout)?
}

/// Waits for a change. Never completes for a disabled topic.
async fn changed<T>(watched: &mut Option<watch::Receiver<T>>) {
    match watched {
        // The sender outlives every session.
        Some(watched) => drop(watched.changed().await),
        None => pending().await,
    }
}
