//! Request and response between named services of two nodes, on the QUIC connections that replication uses. Size,
//! duration and concurrency are bounded. The router has services of its own, and the daemon registers further ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use rhio_messages::{consumers, describe, verify};
use rhio_net::links::Incoming;
use rhio_net::protocol::service::{self, MAX_LEN};
use rhio_net::rpc::{self, IdleTimeout};
use rhio_objects::publisher::{listing_server, tags_server};
use rhio_objects::subscriber::mirror;
use rhio_objects::writer::omitted;
use rhio_replication::runtime::quotas::Quotas;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, PeerTimeout, within};
use rhio_replication::services::{self, PeerHandler, PeerRequestError, Route};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::Report;
use rhio_replication::{clock_skew, duplicate_keys};
use tokio::time::timeout;

use super::author_queries;
use crate::contexts::Contexts;

/// The maximum number of requests that are served at once.
const MAX_CONCURRENT: usize = 32;
const MAX_CONCURRENT_PER_PEER: usize = 8;
/// How long a request may wait for a permit, and then for its handler.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends requests to peers' services and serves this node's. Cheap to clone.
#[derive(Clone)]
pub struct PeerRequests {
    contexts: Contexts,
    handlers: Arc<Mutex<HashMap<&'static str, PeerHandler>>>,
    quotas: Arc<Quotas>,
}

impl PeerRequests {
    /// Starts with the router's own services.
    pub(crate) fn new(contexts: Contexts) -> Self {
        let quotas = Arc::new(Quotas::new(MAX_CONCURRENT, MAX_CONCURRENT_PER_PEER));
        let Contexts { replication, messages, mirrors, objects } = &contexts;
        let routes = [
            clock_skew::route(Arc::clone(replication)),
            duplicate_keys::route(replication),
            describe::route(Arc::clone(messages)),
            consumers::locate::route(Arc::clone(messages)),
            consumers::backlog::route(Arc::clone(messages)),
            verify::server::route(Arc::clone(messages)),
            rhio_mirrors::publisher::answers::route(Arc::clone(mirrors)),
            listing_server::route(Arc::clone(objects)),
            tags_server::route(Arc::clone(objects)),
            mirror::server::predecessor_route(Arc::clone(objects)),
            mirror::server::stamp_route(Arc::clone(objects)),
            mirror::server::copies_route(Arc::clone(objects)),
            mirror::server::deletes_route(Arc::clone(objects)),
            mirror::server::delete_status_route(Arc::clone(objects)),
            omitted::route(Arc::clone(objects)),
            author_queries::route(contexts.clone()),
        ];
        let requests = Self { contexts, handlers: Arc::default(), quotas };
        for route in routes {
            requests.add(route);
        }
        requests
    }

    pub(crate) fn add(&self, route: Route) {
        self.register(route.name, route.handler);
    }

    /// Serves `service` for as long as the router runs. The handler must not own this value, which would be a cycle.
    pub fn register(&self, service: &'static str, handler: PeerHandler) {
        self.handlers.lock().insert(service, handler);
    }

    pub fn is_connected(&self, peer: &PublicKey) -> bool {
        self.contexts.replication.links.get(peer).is_some()
    }

    /// Whether the connection with a peer is metered, so that periodic requests should be rare.
    pub fn is_metered(&self, peer: &PublicKey) -> bool {
        self.contexts.replication.links.get(peer).is_some_and(|connection| connection.is_metered())
    }

    /// The report of the subscription that replicates an author's messages into a stream.
    pub fn subscription(&self, stream: &str, author: &PublicKey) -> Option<Report> {
        let subscriptions = self.contexts.messages.registry.subscriptions();
        subscriptions.iter().find(|one| one.stream == stream && one.author == *author).map(|one| one.status.report())
    }

    /// Sends one request to a connected peer. It does not dial.
    pub async fn request(&self, peer: &PublicKey, service: &str, body: &[u8]) -> Result<Bytes, PeerRequestError> {
        let connection = self.contexts.replication.links.get(peer).ok_or(PeerRequestError::NotConnected)?;
        services::send_on(&connection, service, body).await
    }

    pub(super) async fn serve(&self, mut incoming: Incoming) -> Result<(), SessionError> {
        let outcome = self.respond(&mut incoming).await;
        incoming.close(outcome.as_ref().err().map(SessionError::code)).await;
        outcome
    }

    async fn respond(&self, incoming: &mut Incoming) -> Result<(), SessionError> {
        let unavailable = || SessionError::Refused(CloseCode::Unavailable);
        let _permit = timeout(HANDLER_TIMEOUT, self.quotas.acquire(incoming.peer)).await.map_err(|_| unavailable())?;
        let reading = rpc::receive::<service::Request>(&mut incoming.reader);
        let request = IdleTimeout::default().run(&incoming.connection, reading).await.ok_or(PeerTimeout)??;
        let handler = self.handlers.lock().get(request.service()).cloned();
        let response = timeout(HANDLER_TIMEOUT, handler.ok_or_else(unavailable)?(incoming.peer, request.body())).await;
        let response = response.ok().flatten().filter(|body| body.len() <= MAX_LEN).ok_or_else(unavailable)?;
        within(FRAME_TIMEOUT, rpc::send(&mut incoming.writer, &service::Response(response))).await
    }
}
