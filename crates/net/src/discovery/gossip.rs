//! Nodes tell each other of nodes: one stream for each connection, opened by who made it, on which both speak whenever
//! they have something new.
//!
//! Nothing waits for it. What is told are hints that prove themselves: who is dialled must have the key.

use std::collections::{BTreeSet, HashMap};
use std::future::pending;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::peers::address_book::GossipState;
use rhio_core::peers::advertisement::{MAX_PER_ROUND, PeerVersions};
use rhio_core::peers::introduction::SignedIntroduction;
use rhio_core::wire::{CloseCode, Frame};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::advertiser::Advertiser;
use super::introducer::Introducer;
use super::now;
use super::own_addresses::Place;
use super::peer_records::Discovery;
use crate::congestion::rate_limit::Pace;
use crate::connection::Connection;
use crate::links::{Incoming, Links};
use crate::stream::{self, FrameReader, FrameWriter, StreamError, close};

/// Control frames go before everything else.
const PRIORITY: i32 = 2;
/// What is new is told at most this often.
const PACE: Duration = Duration::from_millis(200);
/// How long a node may take to take what it is told.
const PATIENCE: Duration = Duration::from_secs(20);
/// How often it is looked at where the other node is.
const LOOK: Duration = Duration::from_secs(10);
/// The wait before a conversation that broke off is begun again.
const AGAIN: Duration = Duration::from_secs(10);
/// Conversations that one node may have begun: each of its connections has one, and an old one may linger.
const MAX_OF_PEER: usize = 8;
/// What is read of one node, in bytes per second. Each frame counts for so many more, because signatures take time.
const RATE: u64 = 256 * 1024;
const PER_FRAME: usize = 1024;

/// What is spoken about; `None` for what this node takes no part in.
#[derive(Clone, Default)]
pub struct Topics {
    /// Where nodes are.
    pub discovery: Option<Arc<Discovery>>,
    /// What they hold.
    pub advertiser: Option<Arc<Advertiser>>,
    /// Which readers an author may name to others.
    pub introducer: Option<Arc<Introducer>>,
}

/// What nodes tell each other. Cheap to share.
pub struct Gossip {
    links: Links,
    place: Arc<Place>,
    topics: Topics,
    /// How many conversations each node has begun here.
    begun: Mutex<HashMap<PublicKey, usize>>,
}

/// What the other node has heard, or said itself.
#[derive(Default)]
struct Has {
    whereabouts: GossipState,
    claims: PeerVersions,
    invitation: Option<SignedIntroduction>,
}

/// A conversation that a node has begun; it ends when this goes.
struct Guest<'a> {
    gossip: &'a Gossip,
    peer: PublicKey,
}

impl Drop for Guest<'_> {
    fn drop(&mut self) {
        let mut begun = self.gossip.begun.lock();
        if let Some(count) = begun.get_mut(&self.peer) {
            *count -= 1;
        }
        begun.retain(|_, count| *count > 0);
    }
}

impl Gossip {
    /// Nobody speaks yet. What others say of where this node is goes to `place`.
    pub fn new(links: Links, place: Arc<Place>, topics: Topics) -> Self {
        Self { links, place, topics, begun: Mutex::default() }
    }

    /// Who holds what, as far as this node takes part in that.
    pub fn advertiser(&self) -> Option<&Advertiser> {
        self.topics.advertiser.as_deref()
    }

    /// Which readers authors name to others, as far as this node takes part in that.
    pub fn introducer(&self) -> Option<&Introducer> {
        self.topics.introducer.as_deref()
    }

    /// Whether this node takes part in anything.
    fn is_silent(&self) -> bool {
        self.topics.discovery.is_none() && self.topics.advertiser.is_none() && self.topics.introducer.is_none()
    }

    /// Speaks on every connection that this node makes, until stopped.
    pub async fn run(self: Arc<Self>, stop: CancellationToken) {
        if self.is_silent() {
            return;
        }
        let mut changes = self.links.changes();
        let mut talks = JoinSet::new();
        let mut running: BTreeSet<usize> = BTreeSet::new();
        loop {
            changes.borrow_and_update();
            for (peer, connection) in self.links.dialled() {
                let id = connection.id();
                if running.insert(id) {
                    let gossip = Arc::clone(&self);
                    talks.spawn(async move {
                        gossip.keep_talking(peer, &connection).await;
                        id
                    });
                }
            }
            tokio::select! {
                () = stop.cancelled() => return,
                _ = changes.changed() => {}
                Some(ended) = talks.join_next() => {
                    running.retain(|id| !matches!(ended, Ok(ended) if ended == *id));
                }
            }
        }
    }

    /// Speaks until the connection is gone.
    async fn keep_talking(&self, peer: PublicKey, connection: &Connection) {
        while connection.close_reason().is_none() {
            let outcome = match tokio::time::timeout(PATIENCE, stream::open(connection)).await {
                Ok(Ok((writer, reader))) => self.talk(peer, connection, writer, reader).await,
                Ok(Err(error)) => Err(error),
                Err(_) => Err(StreamError::Timeout),
            };
            match outcome {
                // It takes no part in this.
                Err(StreamError::Closed(CloseCode::Unavailable)) => break,
                Err(error) if error.is_violation() => {
                    warn!(
                        code = "peer_protocol_violation",
                        peer = %peer,
                        %error,
                        "protocol violation by a peer; closing the connection; check its rhio version"
                    );
                    close(connection, error.code());
                }
                Err(error) => debug!(peer = %peer, %error, "gossip stream ended"),
                Ok(()) => {}
            }
            tokio::select! {
                _ = connection.closed() => {}
                () = tokio::time::sleep(AGAIN) => {}
            }
        }
        connection.closed().await;
    }

    /// Speaks with a node that has begun to. `seen_at` is where it sees this one.
    ///
    /// # Errors
    /// When the stream breaks, the node breaks the protocol, or this one takes no part.
    pub async fn answer(&self, mut incoming: Incoming, seen_at: Option<SocketAddr>) -> Result<(), StreamError> {
        let peer = incoming.peer;
        let guest = self.admit(peer);
        if self.is_silent() || guest.is_none() {
            incoming.reader.stop(CloseCode::Unavailable);
            incoming.writer.reset(CloseCode::Unavailable);
            return Ok(());
        }
        self.note_seen(peer, &incoming.connection, seen_at);
        self.talk(peer, &incoming.connection, incoming.writer, incoming.reader).await
    }

    fn admit(&self, peer: PublicKey) -> Option<Guest<'_>> {
        let mut begun = self.begun.lock();
        let count = begun.entry(peer).or_default();
        (*count < MAX_OF_PEER).then(|| {
            *count += 1;
            Guest { gossip: self, peer }
        })
    }

    async fn talk(
        &self,
        peer: PublicKey,
        connection: &Connection,
        mut writer: FrameWriter,
        mut reader: FrameReader,
    ) -> Result<(), StreamError> {
        writer.set_priority(PRIORITY);
        let _session = self.introducer().map(|introducer| introducer.open_session(peer));
        let mut seen_at = connection.remote_address();
        tell(&mut writer, Frame::Hello { seen_at }).await?;
        let mut book = self.topics.discovery.as_ref().map(|discovery| discovery.book());
        let mut claims = self.topics.advertiser.as_ref().map(|advertiser| advertiser.subscribe());
        let mut has = Has::default();
        let mut pace = Pace::default();
        pace.set(Some(RATE));
        let mut read = reader.received();
        loop {
            // A connection outlives a change of the other node's address, which only others can tell it of.
            if connection.remote_address() != seen_at {
                seen_at = connection.remote_address();
                tell(&mut writer, Frame::Hello { seen_at }).await?;
            }
            let due = book.as_mut().map(|book| book.borrow_and_update().due(&peer, &mut has.whereabouts, now()));
            for signed in due.unwrap_or_default() {
                tell(&mut writer, Frame::Whereabouts(signed.raw().clone())).await?;
                has.whereabouts.mark_known(&signed);
            }
            claims.iter_mut().for_each(|claims| drop(claims.borrow_and_update()));
            let due = self.advertiser().map(|advertiser| advertiser.due(&peer, &mut has.claims)).unwrap_or_default();
            let has_more = due.len() >= MAX_PER_ROUND;
            for signed in due {
                tell(&mut writer, Frame::Claim(signed.raw().clone())).await?;
                has.claims.mark_known(&signed);
            }
            if let Some(signed) =
                self.introducer().and_then(|introducer| introducer.due(&peer, has.invitation.as_ref()))
            {
                tell(&mut writer, Frame::Invitation(signed.raw().clone())).await?;
                has.invitation = Some(signed);
            }
            tokio::select! {
                frame = reader.next() => {
                    let Some(frame) = frame? else { return Ok(()) };
                    self.hear(peer, connection, frame, &mut has)?;
                    let len = usize::try_from(reader.received() - read).unwrap_or(usize::MAX);
                    read = reader.received();
                    // Whoever talks without an end is heard slowly.
                    tokio::time::sleep(pace.take(len.saturating_add(PER_FRAME), std::time::Instant::now())).await;
                }
                () = changed(&mut book) => tokio::time::sleep(PACE).await,
                () = changed(&mut claims) => tokio::time::sleep(PACE).await,
                () = tokio::time::sleep(if has_more { PACE } else { LOOK }) => {}
            }
        }
    }

    fn hear(&self, peer: PublicKey, connection: &Connection, frame: Frame, has: &mut Has) -> Result<(), StreamError> {
        match frame {
            Frame::Hello { seen_at } => self.note_seen(peer, connection, seen_at),
            Frame::Whereabouts(raw) => {
                if let Some(discovery) = &self.topics.discovery {
                    has.whereabouts.mark_known(&discovery.hear(peer, raw)?);
                }
            }
            Frame::Claim(raw) => {
                if let Some(advertiser) = self.advertiser() {
                    has.claims.mark_known(&advertiser.receive(peer, raw)?);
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

    fn note_seen(&self, by: PublicKey, connection: &Connection, at: Option<SocketAddr>) {
        // An ephemeral port closes with its connection, so it is not worth advertising.
        if let Some(at) = at.filter(|_| !connection.is_ephemeral()) {
            self.place.seen(by, at);
        }
    }
}

async fn tell(writer: &mut FrameWriter, frame: Frame) -> Result<(), StreamError> {
    tokio::time::timeout(PATIENCE, writer.send(&frame)).await.map_err(|_| StreamError::Timeout)?
}

/// Waits until there is something new; for ever when there is nothing to watch.
async fn changed<T>(watched: &mut Option<watch::Receiver<T>>) {
    match watched {
        // Whoever writes it is there as long as anybody talks.
        Some(watched) => drop(watched.changed().await),
        None => pending().await,
    }
}
