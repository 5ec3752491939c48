//! Request and response between named services of two nodes, on the QUIC connections that replication uses. Size,
//! duration and concurrency are bounded. The router has services of its own, and the daemon registers further ones.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::wire::CloseCode;
use rhio_messages::{consumers, describe, verify};
use rhio_net::links::Incoming;
use rhio_net::protocol::service::{self, CAPABILITY, MAX_LEN};
use rhio_net::rpc::{self, IdleTimeout};
use rhio_objects::publisher::listing_server;
use rhio_objects::writer::omitted;
use rhio_replication::clock_skew;
use rhio_replication::runtime::quotas::Quotas;
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, PeerTimeout, within};
use rhio_replication::services::{self, PeerRequestError};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::Report;
use tokio::time::timeout;

use super::author_queries;
use crate::contexts::Contexts;

/// The maximum number of requests that are served at once.
const MAX_CONCURRENT: usize = 32;
const MAX_CONCURRENT_PER_PEER: usize = 8;
/// How long a request may wait for a permit, and then for its handler.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(15);

/// Responds to a peer, which the connection has authenticated. Any admitted peer can call it, so it checks access itself.
/// `None` means that the service is unavailable.
pub type PeerHandler = Arc<dyn Fn(PublicKey, Bytes) -> BoxFuture<'static, Option<Bytes>> + Send + Sync>;

type Builtin = for<'a> fn(&'a Contexts, PublicKey, Bytes) -> BoxFuture<'a, Option<Bytes>>;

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
        let requests = Self { contexts, handlers: Arc::default(), quotas };
        let services: [(&'static str, Builtin); 9] = [
            (service::CLOCK, |cx, peer, body| {
                Box::pin(async move { Some(clock_skew::serve(&cx.replication, peer, &body)) })
            }),
            (service::DESCRIBE, |cx, peer, body| describe::serve(&cx.messages, peer, body)),
            (service::INSTANCE, |cx, _, _| {
                Box::pin(async move { Some(Bytes::copy_from_slice(&cx.replication.instances.own)) })
            }),
            (service::LOCATE, |cx, peer, body| consumers::locate::serve(&cx.messages, peer, body)),
            (service::BACKLOG, |cx, peer, body| consumers::backlog::serve(&cx.messages, peer, body)),
            (service::DIGESTS, |cx, peer, body| verify::server::serve(&cx.messages, peer, body)),
            (service::BUCKET_LISTING, |cx, peer, body| listing_server::serve(&cx.objects, peer, body)),
            (service::CONFIRM_DELETE, |cx, peer, body| omitted::serve(&cx.objects, peer, body)),
            (service::OMISSIONS, |cx, peer, body| Box::pin(author_queries::serve(cx, peer, body))),
        ];
        for (name, serve) in services {
            let contexts = requests.contexts.clone();
            let handler: PeerHandler = Arc::new(move |peer, body| {
                let contexts = contexts.clone();
                Box::pin(async move { serve(&contexts, peer, body).await })
            });
            requests.register(name, handler);
        }
        requests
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
        services::send_on(&connection, CAPABILITY, service, body).await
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
