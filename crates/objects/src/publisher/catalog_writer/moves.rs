//! Logs the [marks](rhio_objects_proto::moves) of a publication with `move`.

use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
use rhio_core::object::ObjectKey;
use rhio_objects_proto::moves;
use rhio_objects_proto::publisher::scan::ScanScheduler;
use rhio_replication::runtime::clock::now_millis;
use tokio::sync::oneshot;

use super::CatalogWriter;
use crate::publication::Release;

impl CatalogWriter {
    /// Queues the marks of the versions that the catalog still has.
    pub fn release(&mut self, scheduler: &mut ScanScheduler, mut puts: Vec<Put>) -> Release {
        let inventory = self.publication.inventory();
        let mut queued = None;
        puts.retain(|put| scheduler.release(&inventory, put).inspect(|len| queued = Some(*len)).is_some());
        let (done, durable) = oneshot::channel();
        self.waiters.extend(queued.map(|len| (self.taken + len as u64, done)));
        (puts, durable)
    }

    /// Replaces each delete that may have been a move with a mark.
    pub(super) fn mark_possible_moves(&self, changes: Catalog, scheduler: &ScanScheduler) -> Catalog {
        if !self.publication.filter.has_moves {
            return changes;
        }
        let inventory = self.publication.inventory();
        let min_age = self.publication.moves.rule.borrow().min_age_ms();
        let may_have_moved = |key: &ObjectKey| {
            let known = inventory.get(key).or_else(|| scheduler.remembered().get(key));
            known.is_some_and(|known| moves::may_have_moved(key, known.modified(), min_age, now_millis()))
        };
        let marked = changes.entries().iter().map(|entry| match entry {
            CatalogEntry::Delete(key) if may_have_moved(key) => moves::presumed_mark(key.clone()),
            other => other.clone(),
        });
        // It has as many entries as before.
        Catalog::new(marked.collect()).unwrap_or(changes)
    }
}
