//! Connects the anti-entropy of collections to the router's peer connections.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_collections::Collections;
use rhio_collections::sync::{PeerError, Peers, Replication};
use rhio_core::id::PublicKey;
use rhio_router::{PeerRequestError, PeerRequests, Router, State};

const SERVICE: &str = "collections";

pub struct CollectionPeers(PeerRequests);

impl CollectionPeers {
    pub fn new(router: &Router) -> Arc<Self> {
        Arc::new(Self(router.peer_requests()))
    }

    /// Passes peers' requests to `collections`. Call it once they are configured: an unknown collection is refused.
    pub fn serve(&self, collections: &Arc<Collections>) {
        let collections = Arc::downgrade(collections);
        let handler = move |peer, request| -> BoxFuture<'static, Option<Bytes>> {
            let collections = collections.upgrade();
            Box::pin(async move { Some(collections?.serve(peer, request).await) })
        };
        self.0.register(SERVICE, Arc::new(handler));
    }
}

impl Peers for CollectionPeers {
    fn is_connected(&self, peer: &PublicKey) -> bool {
        self.0.is_connected(peer)
    }

    fn is_metered(&self, peer: &PublicKey) -> bool {
        self.0.is_metered(peer)
    }

    fn replication(&self, stream: &str, author: &PublicKey) -> Replication {
        match self.0.subscription(stream, author).map(|report| (report.state, report.lag.messages)) {
            Some((State::Active, Some(0))) => Replication::CaughtUp,
            Some((State::Active, _)) => Replication::Behind,
            Some((State::Paused, _)) => Replication::Paused,
            Some((State::Starting | State::Waiting(_), _)) | None => Replication::Waiting,
        }
    }

    fn request(&self, peer: PublicKey, body: Bytes) -> BoxFuture<'_, Result<Bytes, PeerError>> {
        Box::pin(async move {
            self.0.request(&peer, SERVICE, &body).await.map_err(|error| match error {
                PeerRequestError::NotConnected => PeerError::NotConnected,
                PeerRequestError::Unsupported => PeerError::Unsupported,
                PeerRequestError::Failed(reason) => PeerError::Failed(reason),
            })
        })
    }
}
