//! Keeps a copy of each publication's object counts, so that no status query waits for an index.
//!
//! An inventory is locked while its index reads, writes or syncs, which takes as long as the disk likes. Only the task here
//! waits for that.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::publication::{BucketPublication, CatalogEnd};

/// Some counts change without the catalog.
const REFRESH_INTERVAL: Duration = Duration::from_secs(1);
const MAX_AGE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
pub struct Counts {
    /// The readable objects.
    pub objects: u64,
    pub bytes: u64,
    pub unread: u64,
    /// Objects that were replicated from peers, and are not published.
    pub foreign: u64,
}

#[derive(Clone, Debug)]
pub struct Snapshot {
    /// The counts are at least as new. `None` while the catalog cannot be written.
    pub view: Option<CatalogEnd>,
    /// `None` while the index is loaded again.
    pub counts: Option<Counts>,
    taken: Instant,
}

impl Snapshot {
    fn empty() -> Self {
        Self { view: None, counts: None, taken: Instant::now() }
    }

    /// Whether the index is busy for long, so that changes of the bucket go unnoticed.
    pub fn is_outdated(&self) -> bool {
        self.taken.elapsed() > MAX_AGE
    }

    /// The changes that are not signed, and the objects that cannot be read. `None` if that is unknown.
    pub fn unpublished(&self) -> Option<u64> {
        (!self.is_outdated()).then_some(self.view.as_ref()?.pending? + self.counts?.unread)
    }
}

/// By bucket.
#[derive(Debug, Default)]
pub struct InventoryCounts(Mutex<HashMap<String, watch::Receiver<Snapshot>>>);

impl InventoryCounts {
    pub fn get(&self, publication: &BucketPublication) -> Snapshot {
        let latest = self.0.lock().get(publication.bucket.name()).map(|latest| latest.borrow().clone());
        latest.unwrap_or_else(Snapshot::empty)
    }

    /// The task that refreshes a publication's counts until that stops.
    pub fn follow(&self, publication: Arc<BucketPublication>) -> impl Future<Output = ()> + Send + use<> {
        let (sender, receiver) = watch::channel(Snapshot::empty());
        let mut all = self.0.lock();
        all.retain(|_, latest| latest.has_changed().is_ok());
        all.insert(publication.bucket.name().to_owned(), receiver);
        async move {
            publication.stop.run_until_cancelled(refresh(&publication, &sender)).await;
        }
    }
}

async fn refresh(publication: &BucketPublication, sender: &watch::Sender<Snapshot>) {
    let mut views = publication.view();
    loop {
        let view = views.borrow_and_update().clone();
        let counts = publication.read_inventory(|inventory| Counts {
            objects: inventory.len() as u64,
            bytes: inventory.bytes(),
            unread: inventory.unread() as u64,
            foreign: inventory.foreign_count() as u64,
        });
        sender.send_replace(Snapshot { view, counts, taken: Instant::now() });
        let _ = timeout(REFRESH_INTERVAL, views.changed()).await;
    }
}
