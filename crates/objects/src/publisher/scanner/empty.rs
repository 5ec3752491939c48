//! Publishes the deletes of a bucket's last objects, or holds them. See [`crate::publication::emptiness`].
//!
//! The scheduler confirms a delete only while a listed object exists. An accepted empty listing gets a stand-in for it.

use rhio_blobs::bucket::Page;
use rhio_core::object::ObjectKey;
use rhio_core::shell;
use rhio_objects_proto::publisher::scan::{ScanRequest, ScanResult, ScannedObject};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

use super::Scanner;
use crate::bucket::probe::EMPTY_WITNESS;
use crate::publication::BucketPublication;
use crate::publication::emptiness::Storage;
use crate::stamping;

fn stand_in(key: ObjectKey) -> ScannedObject {
    ScannedObject { key, size: 0, modified: 0, etag: String::new() }
}

/// The result of a request for the stand-in.
pub(super) fn witness(publication: &BucketPublication, request: &ScanRequest) -> Option<ScanResult> {
    let ScanRequest::Witness(key) = request else { return None };
    (key.as_str() == EMPTY_WITNESS && publication.emptiness.is_accepted())
        .then(|| ScanResult::There(stand_in(key.clone())))
}

impl Scanner {
    /// Takes the published objects of a listing's page.
    pub(super) fn see_emptiness(&mut self, page: &Page, now_ms: u64) {
        let publication = &self.publication;
        if !page.objects.is_empty() {
            return publication.emptiness.on_objects();
        }
        if page.next.is_some() {
            return;
        }
        let storage = match &self.volumes {
            _ if stamping::is_stamped(&self.cx, publication) => Storage::Stamped,
            Some(volumes) if publication.folder.is_published(volumes) => Storage::SameDrives,
            None if self.is_watched && !self.cx.store.buckets().are_folders() => Storage::Watched,
            _ => Storage::Unknown,
        };
        let mut inventory = publication.inventory_mut();
        let known = (inventory.len() + inventory.unread()).max(self.scheduler.remembered().len());
        if publication.emptiness.accepts(known, storage)
            && let Ok(key) = ObjectKey::new(EMPTY_WITNESS)
        {
            let is_held = true;
            self.scheduler.see(&mut inventory, stand_in(key), is_held, now_ms);
        }
    }

    pub(super) fn hold_empty(&self, known: usize) {
        let BucketPublication { bucket, emptiness, filter, status, .. } = &*self.publication;
        let prefix = &filter.prefix;
        let under = if prefix.is_empty() { String::new() } else { format!(" under prefix '{prefix}'") };
        let noun = if known == 1 { "object" } else { "objects" };
        let message = format!(
            "the bucket listing{under} is empty, but it had {known} {noun} before; no deletes are published until the \
             listing{under} has an object again, or you run: rhio confirm-deletes {}",
            shell::operand(bucket.name())
        );
        emptiness.hold();
        status.set_waiting(Diagnostic::new(ErrorCode::BucketEmpty, message));
    }
}
