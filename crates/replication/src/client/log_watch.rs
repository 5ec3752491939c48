//! The subscriber's end of a watch: a QUIC stream on which a peer lists an author's logs and how far each has grown,
//! and repeats the list on every change. The peer is the author, or a replica that stores and forwards the author's
//! logs.
//!
//! The stream also carries forwarding grants (`Frame::Charter`), the author's signed statements of who may read which
//! logs from replicas. A replica's list counts only as far as a grant covers it.

use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::Fuse;
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::peers::grant::{Offer, SignedGrant, listed};
use rhio_core::statement::StatementError;
use rhio_core::wire::{CloseCode, Frame, Interest, LogState};
use rhio_net::discovery::gossip::Gossip;
use rhio_net::{Connection, FrameReader, FrameWriter, StreamError};

use crate::context::Context;
use crate::grants::Grants;
use crate::runtime::timeouts::{PeerError, RESPONSE_TIMEOUT, within};
use crate::selection::Selection;

/// Completes when a better peer to replicate from is available, which ends a watch on a replica.
pub type Preemption = Pin<Box<dyn Future<Output = ()> + Send>>;

pub struct LogWatch {
    // Dropping it ends the watch.
    _writer: FrameWriter,
    reader: FrameReader,
    first: Option<Vec<LogState>>,
    author: PublicKey,
    selection: Selection,
    grants: Arc<Grants>,
    gossip: Arc<Gossip>,
    /// `None` if the peer is the author.
    replica: Option<Replica>,
    referred: Vec<PublicKey>,
}

/// The state for checking a replica's list against the grants.
struct Replica {
    me: PublicKey,
    logs: Vec<LogState>,
    preempted: Fuse<Preemption>,
}

impl LogWatch {
    /// Opens a watch on the author, and waits for the first list.
    pub async fn open<E: PeerError>(
        cx: &Context,
        connection: &Connection,
        author: PublicKey,
        selection: impl Into<Selection>,
    ) -> Result<Self, E> {
        Self::request(cx, connection, author, selection.into(), Frame::Watch, None).await
    }

    /// Like [`open`](Self::open), but sends `Seek`, which the author never answers with a redirect to replicas.
    pub async fn open_without_redirect<E: PeerError>(
        cx: &Context,
        connection: &Connection,
        author: PublicKey,
        selection: impl Into<Selection>,
    ) -> Result<Self, E> {
        Self::request(cx, connection, author, selection.into(), |interest| Frame::Seek { author, interest }, None).await
    }

    /// Opens a watch on a replica, which ends when `preempted` completes.
    pub async fn open_on_replica<E: PeerError>(
        cx: &Context,
        connection: &Connection,
        author: PublicKey,
        selection: impl Into<Selection>,
        preempted: Preemption,
    ) -> Result<Self, E> {
        let request = |interest| Frame::Seek { author, interest };
        let replica = Replica { me: cx.me, logs: Vec::new(), preempted: preempted.fuse() };
        Self::request(cx, connection, author, selection.into(), request, Some(replica)).await
    }

    async fn request<E: PeerError>(
        cx: &Context,
        connection: &Connection,
        author: PublicKey,
        selection: Selection,
        request: impl FnOnce(Interest) -> Frame,
        replica: Option<Replica>,
    ) -> Result<Self, E> {
        let requesting = async {
            let (mut writer, reader) = selection.open(connection).await?;
            writer.send(&request(selection.interest.clone())).await?;
            let grants = Arc::clone(&cx.grants);
            let gossip = Arc::clone(&cx.gossip);
            let mut watch = Self {
                _writer: writer,
                reader,
                first: None,
                author,
                selection,
                grants,
                gossip,
                replica,
                referred: Vec::new(),
            };
            watch.first = Some(watch.next().await?);
            Ok(watch)
        };
        within(RESPONSE_TIMEOUT, requesting).await
    }

    /// The first list of logs, and then each change. Cancel-safe.
    pub async fn next(&mut self) -> Result<Vec<LogState>, StreamError> {
        if let Some(first) = self.first.take() {
            return Ok(first);
        }
        loop {
            let frame = match &mut self.replica {
                None => self.reader.next().await?,
                Some(replica) => tokio::select! {
                    frame = self.reader.next() => frame?,
                    () = &mut replica.preempted => return Err(StreamError::Closed(CloseCode::Done)),
                },
            };
            match frame {
                Some(Frame::Logs(logs)) => {
                    let Some(replica) = &mut self.replica else { return Ok(self.selected(logs)) };
                    replica.logs = logs;
                    return self.listed();
                }
                Some(Frame::Charter(raw)) => {
                    self.grants.receive(self.author, raw).map_err(|error| match error {
                        StatementError::Decode(error) => error,
                        StatementError::Signature(_) => DecodeError::Invalid("forwarding grant signature"),
                    })?;
                    if self.replica.as_ref().is_some_and(|replica| !replica.logs.is_empty()) {
                        return self.listed();
                    }
                }
                // An author that redirects this node to replicas sends their signed statements of how much of each log
                // they hold (`Claim`), and their signed addresses (`Invitation`).
                Some(Frame::Claim(raw)) if self.replica.is_none() => {
                    if let Some(advertiser) = self.gossip.advertiser() {
                        advertiser.receive(self.author, raw)?;
                    }
                }
                Some(Frame::Invitation(raw)) if self.replica.is_none() => {
                    if let Some(introducer) = self.gossip.introducer() {
                        introducer.receive(self.author, raw)?;
                    }
                }
                Some(Frame::Referral(readers)) if self.replica.is_none() => self.referred = readers,
                Some(Frame::Refused { code, reason }) => return Err(StreamError::Refused { code, reason }),
                Some(_) => return Err(StreamError::Unexpected),
                None => return Err(StreamError::Closed(CloseCode::Done)),
            }
        }
    }

    /// The replicas from which the author wants this node to fetch small objects.
    pub fn referred(&self) -> &[PublicKey] {
        &self.referred
    }

    /// Removes other streams' logs, which the author must not have listed.
    fn selected(&self, mut logs: Vec<LogState>) -> Vec<LogState> {
        logs.retain(|log| !self.selection.is_other_stream(&log.descriptor));
        logs
    }

    /// The replica's logs that a grant lists. Without a grant the watch fails, so that such a replica cannot keep it
    /// open.
    fn listed(&self) -> Result<Vec<LogState>, StreamError> {
        let unavailable = StreamError::Closed(CloseCode::Unavailable);
        let Some(replica) = &self.replica else { return Err(unavailable) };
        let mut grants = self.grants.governing(self.author, &self.selection, &replica.me);
        // The grant of a whole stream matches every filter. Only the replica knows whether it has such subjects.
        grants.retain(|grant| match &grant.statement().offer {
            Offer::Messages { stream, filter } if filter.as_str() == ">" => {
                replica.logs.iter().filter_map(|log| log.descriptor.source()).any(|source| source.stream == *stream)
            }
            _ => true,
        });
        let grants: Vec<&SignedGrant> = grants.iter().map(|grant| &**grant).collect();
        if grants.is_empty() { Err(unavailable) } else { Ok(listed(&grants, &replica.logs)) }
    }
}
