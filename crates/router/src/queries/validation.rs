//! Connects the router with object validation, which the daemon runs.
//!
//! A subscription with `require: valid` holds an object back until its hash has a verdict. A candidate is an object
//! that this node may have to vote on.

use std::sync::Arc;
use std::time::Duration;

use rhio_api::CommandError;
use rhio_core::id::BlobHash;
use rhio_core::log::catalog::{CatalogEntry, Put};
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::validation::{Candidate, Verdicts};
use rhio_objects_proto::subscriber::transfer_plan::{LiveObject, TransferPlan};
use tokio::sync::broadcast;

use crate::Router;

/// How long a query of a subscription's transfer plan may take. A subscription does not respond while it loads its
/// catalog, and reports a change when it has finished.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// A position among all candidates. The default is the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CandidateCursor {
    /// The id of a publication or subscription.
    entry: String,
    /// The position in its list of objects.
    slot: usize,
}

impl Router {
    /// Sets where subscriptions with `require: valid` look up verdicts. Without a source they hold back everything.
    pub fn set_verdicts(&self, verdicts: Option<Arc<dyn Verdicts>>) {
        self.contexts.objects.validation.verdicts.send_replace(verdicts);
    }

    /// Yields objects as they are published, stored or held back; some repeat. After a `None` or a lag of the receiver,
    /// some may have been missed, and the caller must list them with [`Router::candidates`].
    pub fn candidate_changes(&self) -> broadcast::Receiver<Option<Arc<Candidate>>> {
        self.contexts.objects.validation.candidates.subscribe()
    }

    /// An object with this content that this node publishes, or else has stored, or else holds back.
    ///
    /// Fails if none is found while a catalog is still loading.
    pub async fn candidate(&self, hash: BlobHash) -> Result<Option<Candidate>, CommandError> {
        let cx = &self.contexts.objects;
        let loading = |bucket: &str| CommandError::unavailable(format!("the catalog of '{bucket}' is loading"));
        let mut found = Ok(None);
        let mut publications = cx.registry.publications();
        publications.sort_by_cached_key(|publication| publication.is_busy());
        for publication in publications {
            match publication.read_inventory(|it| it.find(&hash).next().map(|(key, known)| known.put(key.clone()))) {
                Some(Some(put)) => return Ok(publication.candidate(cx.me, &CatalogEntry::Put(put))),
                Some(None) => {}
                None => found = Err(loading(publication.bucket.name())),
            }
        }
        for subscription in cx.registry.subscriptions() {
            let locate = subscription.queries.read(move |plan| plan.locate_selected(&hash).and_then(WantedObject::of));
            match tokio::time::timeout(QUERY_TIMEOUT, locate).await.ok().flatten() {
                Some(Some(object)) if object.is_stored => return Ok(Some(object.candidate(&subscription))),
                Some(Some(object)) if subscription.requires_valid => found = Ok(Some(object.candidate(&subscription))),
                None if matches!(found, Ok(None)) => found = Err(loading(&subscription.remote)),
                _ => {}
            }
        }
        found
    }

    /// At most `max` objects that this node publishes, has stored or holds back, and the next page's cursor. A page before the
    /// last may be empty.
    pub async fn candidates(&self, cursor: &CandidateCursor, max: usize) -> (Vec<Candidate>, Option<CandidateCursor>) {
        let cx = &self.contexts.objects;
        let publications = cx.registry.publications();
        let subscriptions = cx.registry.subscriptions();
        let ids = publications.iter().map(|entry| entry.status.id());
        let ids = ids.chain(subscriptions.iter().map(|entry| entry.status.id()));
        let Some(id) = ids.clone().filter(|id| **id >= *cursor.entry).min() else { return (Vec::new(), None) };
        let from = if id == cursor.entry { cursor.slot } else { 0 };
        let (candidates, slot) = if let Some(publication) = publications.iter().find(|entry| entry.status.id() == id) {
            // A catalog that is being loaded is skipped, and reports a change when it has finished.
            let (entries, slot) = publication.read_inventory(|inventory| inventory.page(from, max)).unwrap_or_default();
            (entries.iter().filter_map(|entry| publication.candidate(cx.me, entry)).collect(), slot)
        } else if let Some(subscription) = subscriptions.iter().find(|entry| entry.status.id() == id) {
            let page = subscription.queries.read(move |plan| page(plan, from, max));
            let (objects, slot) = tokio::time::timeout(QUERY_TIMEOUT, page).await.ok().flatten().unwrap_or_default();
            let objects = objects.iter().filter(|object| object.is_stored || subscription.requires_valid);
            (objects.map(|object| object.candidate(subscription)).collect(), slot)
        } else {
            Default::default()
        };
        let next = match slot {
            Some(slot) => Some((id, slot)),
            None => ids.filter(|other| *other > id).min().map(|other| (other, 0)),
        };
        (candidates, next.map(|(entry, slot)| CandidateCursor { entry: entry.to_owned(), slot }))
    }
}

struct WantedObject {
    put: Put,
    is_stored: bool,
}

impl WantedObject {
    /// `None` if the author cannot read the object, so its hash is unknown.
    fn of(object: LiveObject) -> Option<Self> {
        Some(Self { put: object.known?.put(object.key.clone()), is_stored: object.is_stored })
    }

    fn candidate(&self, subscription: &BucketSubscription) -> Candidate {
        if self.is_stored { subscription.stored_candidate(&self.put) } else { subscription.remote_candidate(&self.put) }
    }
}

/// The objects of one page that the subscription wants, and the next page's position.
fn page(plan: &TransferPlan, from: usize, max: usize) -> (Vec<WantedObject>, Option<usize>) {
    let (listed, next) = plan.page(from, max);
    (listed.iter().filter_map(|object| WantedObject::of(plan.live_object(&object.key)?)).collect(), next)
}
