//! Both ends of the `publications` service, which lists what the asking peer may read.
//!
//! A subscriber fetches the listing when it connects, and again when the author notifies it of a change. So an idle
//! link carries nothing, and a peer learns nothing from changes that it may not see.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Input, Listing};
use rhio_net::Connection;
use rhio_net::protocol::service::{PUBLICATIONS, PUBLICATIONS_CHANGED};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::replication::context::Context;
use crate::replication::services;
use crate::router::reconcile::Reconciler;
use crate::router::serve::peer_requests::{PeerHandler, PeerRequests};
use crate::runtime::supervisor::backoff;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// How long an author may take to connect, or to complete its listing, before that is reported.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// The minimum time between two fetches from one author.
const MIN_FETCH_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    /// Asks for one notification, when the listing next changes.
    pub watch: bool,
}

pub struct Listings {
    cx: Arc<Context>,
    reconciler: Arc<Reconciler>,
    /// For each author, the signal that its listing has changed.
    changed: Mutex<BTreeMap<PublicKey, Arc<Notify>>>,
    /// For each subscriber, the task that notifies it.
    notifiers: Mutex<BTreeMap<PublicKey, AbortOnDropHandle<()>>>,
}

impl Listings {
    /// Registers the services. They are served for as long as the result lives.
    pub fn serve(cx: Arc<Context>, reconciler: Arc<Reconciler>, requests: &PeerRequests) -> Arc<Self> {
        let listings = Arc::new(Self { cx, reconciler, changed: Mutex::default(), notifiers: Mutex::default() });
        let handler = |respond: fn(&Self, PublicKey, &[u8]) -> Option<Bytes>| -> PeerHandler {
            let listings = Arc::downgrade(&listings);
            Arc::new(move |peer, body| {
                Box::pin(std::future::ready(listings.upgrade().and_then(|listings| respond(&listings, peer, &body))))
            })
        };
        requests.register(PUBLICATIONS, handler(Self::respond));
        requests.register(PUBLICATIONS_CHANGED, handler(Self::on_change));
        listings
    }

    fn respond(&self, peer: PublicKey, body: &[u8]) -> Option<Bytes> {
        let request: Request = serde_json::from_slice(body).ok()?;
        let listing = self.reconciler.listing(&peer)?;
        if request.watch {
            let hasher = RandomState::new();
            let sent = hasher.hash_one(&listing);
            let is_changed = move |current: Listing| hasher.hash_one(current) != sent;
            let task = notify(Arc::clone(&self.cx), Arc::clone(&self.reconciler), peer, is_changed);
            let mut notifiers = self.notifiers.lock();
            notifiers.retain(|_, task| !task.is_finished());
            notifiers.insert(peer, AbortOnDropHandle::new(tokio::spawn(task)));
        }
        serde_json::to_vec(&listing).ok().map(Bytes::from)
    }

    fn on_change(&self, peer: PublicKey, _body: &[u8]) -> Option<Bytes> {
        if let Some(changed) = self.changed.lock().get(&peer) {
            changed.notify_one();
        }
        Some(Bytes::new())
    }

    /// Follows the listing of each author that a pattern needs.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.reconciler.expansion.subscribe();
        let mut tasks = BTreeMap::new();
        loop {
            let authors = changes.borrow_and_update().authors.clone();
            for (author, task) in tasks.extract_if(.., |author, _| !authors.contains(author)) {
                drop(task);
                self.changed.lock().remove(&author);
                self.reconciler.update_facts(|facts| drop(facts.listings.remove(&author)));
                self.reconciler.set_input(Input::Listing(author), Ok(()));
            }
            for author in authors {
                let spawn = || AbortOnDropHandle::new(tokio::spawn(Arc::clone(&self).follow(author)));
                tasks.entry(author).or_insert_with(spawn);
            }
            let _ = changes.changed().await;
        }
    }

    async fn follow(self: Arc<Self>, author: PublicKey) {
        let input = || Input::Listing(author);
        let changed = Arc::clone(self.changed.lock().entry(author).or_default());
        let links = &self.cx.links;
        let mut retries = backoff();
        let mut failing_for = Duration::ZERO;
        loop {
            let Ok(connection) = timeout(GRACE, links.wait(&author)).await else {
                self.reconciler.set_input(input(), Err(self.cx.unreachable(&author, links.is_refused_by(&author))));
                continue;
            };
            match fetch(&self.cx, author, &connection, &Request { watch: true }).await {
                Ok(listing) => {
                    retries.reset();
                    failing_for = Duration::ZERO;
                    tokio::select! {
                        () = self.hold(author, listing, &changed) => {}
                        _ = connection.closed() => self.reconciler.set_stale(input()),
                    }
                }
                Err(failure) => {
                    if failing_for >= GRACE || failure.error_code() == ErrorCode::PeerLacksFeature {
                        self.reconciler.set_input(input(), Err(failure));
                    } else {
                        self.reconciler.set_stale(input());
                    }
                    let delay = retries.next_delay();
                    failing_for += delay;
                    sleep(delay).await;
                }
            }
        }
    }

    /// Puts a listing into effect, and returns when the author has another.
    async fn hold(&self, author: PublicKey, listing: Listing, changed: &Notify) {
        let is_complete = listing.has_all_streams && listing.has_all_buckets;
        self.reconciler.update_facts(|facts| drop(facts.listings.insert(author, listing)));
        self.reconciler.set_input(Input::Listing(author), Ok(()));
        sleep(MIN_FETCH_INTERVAL).await;
        if !is_complete {
            if timeout(GRACE, changed.notified()).await.is_ok() {
                return;
            }
            let name = self.cx.short_name(&author);
            let message = format!("peer {name} cannot list all of its streams or buckets; see `rhio status` there");
            self.reconciler
                .explain(Input::Listing(author), Some(Diagnostic::new(ErrorCode::SourceUnavailable, message)));
        }
        changed.notified().await;
    }
}

pub(super) async fn fetch(
    cx: &Context,
    author: PublicKey,
    connection: &Connection,
    request: &Request,
) -> Result<Listing, Diagnostic> {
    let request =
        serde_json::to_vec(request).map_err(|error| Diagnostic::new(ErrorCode::Internal, error.to_string()))?;
    let response = services::send_on(connection, PUBLICATIONS, PUBLICATIONS, &request).await;
    let body = response.map_err(|error| services::diagnose(cx, &author, PUBLICATIONS, &error))?;
    serde_json::from_slice(&body).ok().filter(Listing::is_valid).ok_or_else(|| {
        Diagnostic::new(
            ErrorCode::Violation,
            format!("the list of publications of peer {author} is invalid or too large"),
        )
    })
}

/// Notifies a peer once. It ends with the last connection, since the peer fetches the listing on the next one.
async fn notify(cx: Arc<Context>, reconciler: Arc<Reconciler>, peer: PublicKey, is_changed: impl Fn(Listing) -> bool) {
    let mut expansions = reconciler.expansion.subscribe();
    let mut retries = backoff();
    while let Some(connection) = cx.links.get(&peer) {
        if !reconciler.listing(&peer).is_some_and(&is_changed) {
            tokio::select! {
                _ = expansions.changed() => {}
                _ = connection.closed() => sleep(retries.next_delay()).await,
            }
        } else if services::send_on(&connection, PUBLICATIONS, PUBLICATIONS_CHANGED, &[]).await.is_ok() {
            return;
        } else {
            sleep(retries.next_delay()).await;
        }
    }
}
