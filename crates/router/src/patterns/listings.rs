//! Both ends of the `publications` service, which lists what the asking peer may read.
//!
//! A subscriber fetches the listing when it connects, and again when the author notifies it of a change. So an idle
//! link carries nothing, and a peer learns nothing from changes that it may not see. A job asks the author to list its
//! streams or buckets again first, because the author otherwise only polls them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Input, Listing, SourceKind};
use rhio_net::Connection;
use rhio_net::protocol::service::{PUBLICATIONS, PUBLICATIONS_CHANGED};
use rhio_replication::context::Context;
use rhio_replication::runtime::supervisor::backoff;
use rhio_replication::services::{self, CallError, Json, Raw, Service};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::reconcile::Reconciler;
use crate::serve::peer_requests::PeerRequests;

/// How long an author may take to connect, or to complete its listing, before that is reported.
pub(super) const GRACE: Duration = Duration::from_secs(5);
/// The minimum time between two fetches from one author.
const MIN_FETCH_INTERVAL: Duration = Duration::from_millis(500);
/// How long a request waits for NATS or S3 to be listed again.
const RELIST_TIMEOUT: Duration = Duration::from_secs(10);

struct Publications;

impl Service for Publications {
    const NAME: &'static str = PUBLICATIONS;
    type Request = Request;
    type Response = Listing;
    type Codec = Json;
}

struct PublicationsChanged;

impl Service for PublicationsChanged {
    const NAME: &'static str = PUBLICATIONS_CHANGED;
    type Request = ();
    type Response = ();
    type Codec = Raw;
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Request {
    /// Asks for one notification, when the listing next changes.
    watch: bool,
    /// What the author lists again before it responds.
    #[serde(default)]
    relist: BTreeSet<SourceKind>,
}

pub(super) enum FetchError {
    Retryable(Diagnostic),
    Final(Diagnostic),
}

impl From<FetchError> for Diagnostic {
    fn from(error: FetchError) -> Self {
        match error {
            FetchError::Retryable(failure) | FetchError::Final(failure) => failure,
        }
    }
}

#[derive(Default)]
struct Author {
    /// Signals that its listing has changed.
    changed: Notify,
    /// Held from a request until its response is in effect, so that an older listing cannot replace a newer one.
    fetching: tokio::sync::Mutex<()>,
}

pub struct Listings {
    cx: Arc<Context>,
    reconciler: Arc<Reconciler>,
    authors: Mutex<BTreeMap<PublicKey, Arc<Author>>>,
    /// For each subscriber, the task that notifies it.
    notifiers: Mutex<BTreeMap<PublicKey, AbortOnDropHandle<()>>>,
}

impl Listings {
    /// Registers the services. They are served for as long as the result lives.
    pub fn serve(cx: Arc<Context>, reconciler: Arc<Reconciler>, requests: &PeerRequests) -> Arc<Self> {
        let listings = Arc::new(Self { cx, reconciler, authors: Mutex::default(), notifiers: Mutex::default() });
        requests.add(Publications::route(Arc::downgrade(&listings), |listings, peer, request| async move {
            listings.upgrade()?.respond(peer, request).await
        }));
        requests.add(PublicationsChanged::route(Arc::downgrade(&listings), |listings, peer, ()| async move {
            listings.upgrade().map(|listings| listings.on_change(peer))
        }));
        listings
    }

    async fn respond(&self, peer: PublicKey, mut request: Request) -> Option<Listing> {
        let mut listing = self.reconciler.listing(&peer)?;
        // Only a pattern's readers can cause requests to NATS or S3.
        let has_mirrors = !listing.mirrors.patterns.is_empty();
        request
            .relist
            .retain(|kind| !listing.readable_patterns(*kind).is_empty() || has_mirrors && *kind == SourceKind::Stream);
        if !request.relist.is_empty() {
            let mut relists = Vec::new();
            for kind in request.relist {
                relists.push(match kind {
                    SourceKind::Stream => self.reconciler.relist_streams.request(),
                    SourceKind::Bucket => self.reconciler.relist_buckets.request(),
                });
            }
            timeout(RELIST_TIMEOUT, join_all(relists)).await.ok()?;
            listing = self.reconciler.listing(&peer)?;
        }
        if request.watch {
            let hasher = RandomState::new();
            let sent = hasher.hash_one(&listing);
            let is_changed = move |current: Listing| hasher.hash_one(current) != sent;
            let task = notify(Arc::clone(&self.cx), Arc::clone(&self.reconciler), peer, is_changed);
            let mut notifiers = self.notifiers.lock();
            notifiers.retain(|_, task| !task.is_finished());
            notifiers.insert(peer, AbortOnDropHandle::new(tokio::spawn(task)));
        }
        Some(listing)
    }

    fn on_change(&self, peer: PublicKey) {
        if let Some(author) = self.authors.lock().get(&peer) {
            author.changed.notify_one();
        }
    }

    fn author(&self, key: PublicKey) -> Arc<Author> {
        Arc::clone(self.authors.lock().entry(key).or_default())
    }

    /// Puts into effect a listing with every source of these kinds that the author had when the call began.
    ///
    /// Either site may have just restarted, so it waits for the link and retries a request that got no response.
    pub async fn refresh(
        &self,
        author: PublicKey,
        kinds: BTreeSet<SourceKind>,
        deadline: Instant,
    ) -> Result<(), Diagnostic> {
        let request = Request { watch: false, relist: kinds };
        let mut retries = backoff();
        loop {
            let connecting = timeout_at(deadline, self.cx.links.wait(&author));
            let connection = connecting.await.map_err(|_| self.cx.unreachable(&author))?;
            let relisting = timeout_at(deadline, self.relist(author, &connection, &request));
            let failure = match relisting.await.map_err(|_| self.timed_out(&author))? {
                Err(FetchError::Retryable(failure)) => failure,
                result => return result.map_err(Diagnostic::from),
            };
            timeout_at(deadline, sleep(retries.next_delay())).await.map_err(|_| failure)?;
        }
    }

    async fn relist(&self, author: PublicKey, connection: &Connection, request: &Request) -> Result<(), FetchError> {
        let followed = self.author(author);
        let _fetching = followed.fetching.lock().await;
        let listing = fetch(&self.cx, author, connection, request).await?;
        let is_complete = request.relist.iter().all(|kind| listing.has_all(*kind));
        if self.reconciler.set_listing(author, Some(listing)) {
            // The author's notification refers to the listing that this one has replaced.
            followed.changed.notify_one();
        }
        if is_complete { Ok(()) } else { Err(FetchError::Final(self.incomplete(&author))) }
    }

    fn timed_out(&self, author: &PublicKey) -> Diagnostic {
        let message = format!("timed out waiting for a current list from peer {}", self.cx.short_name(author));
        Diagnostic::new(ErrorCode::SourceUnavailable, message)
    }

    fn incomplete(&self, author: &PublicKey) -> Diagnostic {
        let name = self.cx.short_name(author);
        let message = format!("peer {name} cannot list all of its streams or buckets; see `rhio status` there");
        Diagnostic::new(ErrorCode::SourceUnavailable, message)
    }

    /// Follows the listing of each author that a pattern needs.
    pub async fn run(self: Arc<Self>) {
        let mut changes = self.reconciler.expansion.subscribe();
        let mut tasks = BTreeMap::new();
        loop {
            let authors = changes.borrow_and_update().authors.clone();
            for (author, task) in tasks.extract_if(.., |author, _| !authors.contains(author)) {
                drop(task);
                self.authors.lock().remove(&author);
                self.reconciler.set_listing(author, None);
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
        let followed = self.author(author);
        let links = &self.cx.links;
        let mut retries = backoff();
        let mut failing_for = Duration::ZERO;
        loop {
            let Ok(connection) = timeout(GRACE, links.wait(&author)).await else {
                self.reconciler.set_input(input(), Err(self.cx.unreachable(&author)));
                continue;
            };
            match self.watch(author, &followed, &connection).await {
                Ok(is_complete) => {
                    retries.reset();
                    failing_for = Duration::ZERO;
                    tokio::select! {
                        () = self.hold(author, is_complete, &followed.changed) => {}
                        _ = connection.closed() => self.reconciler.set_stale(input()),
                    }
                }
                Err(failure) => {
                    if failing_for >= GRACE {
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

    /// Puts the author's listing into effect, and returns whether it is complete.
    async fn watch(&self, author: PublicKey, followed: &Author, connection: &Connection) -> Result<bool, Diagnostic> {
        let _fetching = followed.fetching.lock().await;
        let listing = fetch(&self.cx, author, connection, &Request { watch: true, ..Request::default() }).await?;
        let is_complete = listing.has_all_streams && listing.has_all_buckets;
        self.reconciler.set_listing(author, Some(listing));
        self.reconciler.set_input(Input::Listing(author), Ok(()));
        Ok(is_complete)
    }

    /// Returns when the author has another listing.
    async fn hold(&self, author: PublicKey, is_complete: bool, changed: &Notify) {
        sleep(MIN_FETCH_INTERVAL).await;
        if !is_complete {
            if timeout(GRACE, changed.notified()).await.is_ok() {
                return;
            }
            self.reconciler.explain(Input::Listing(author), Some(self.incomplete(&author)));
        }
        changed.notified().await;
    }
}

pub(super) async fn fetch(
    cx: &Context,
    author: PublicKey,
    connection: &Connection,
    request: &Request,
) -> Result<Listing, FetchError> {
    match Publications::call_on(connection, request).await {
        Ok(listing) if listing.is_valid() => Ok(listing),
        Ok(_) | Err(CallError::Malformed(_)) => Err(FetchError::Final(Diagnostic::new(
            ErrorCode::Violation,
            format!("the list of publications of peer {author} is invalid or too large"),
        ))),
        Err(CallError::NoResponse(error)) => {
            Err(FetchError::Retryable(services::diagnose(cx, &author, PUBLICATIONS, &error)))
        }
    }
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
        } else if PublicationsChanged::call_on(&connection, &()).await.is_ok() {
            return;
        } else {
            sleep(retries.next_delay()).await;
        }
    }
}
