//! Finds changes that no listing shows: of tags, and of other attributes where a server leaves the version as it was.
//!
//! Only a request for each object tells of them. So the objects take turns, a few for each listing, and what that costs does not
//! grow with the bucket. Nothing is concluded here: what differs is looked at as if the server had told of it.

use std::sync::Arc;

use rhio_blobs::bucket::Bucket;
use rhio_core::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;
use tokio::task::JoinSet;
use tracing::debug;

use crate::objects::publication::BucketPublication;

/// Objects of one turn. Where requests are paid for, looking at so many costs about as much as one page of a listing.
const TURN: usize = 10;

/// The way through the objects of one bucket, again and again.
#[derive(Debug, Default)]
pub(super) struct Review {
    /// A listing has ended since the last turn began.
    pub is_due: bool,
    /// Where in the inventory the next turn begins.
    from: usize,
    /// The turn that is being taken. It ends with the keys of what differs.
    pub turn: JoinSet<Vec<ObjectKey>>,
}

impl Review {
    /// Begins the next turn, if one is due and the last one has ended.
    pub fn go_on(&mut self, publication: &BucketPublication) {
        if self.turn.is_empty() && std::mem::take(&mut self.is_due) {
            let (said, next) = publication.inventory().page(self.from, TURN);
            self.from = next.unwrap_or(0);
            self.turn.spawn(differing(Arc::clone(&publication.bucket), said));
        }
    }
}

/// Those that have other attributes than the catalog says. Of another version, and of one that is gone, listings tell.
async fn differing(bucket: Arc<dyn Bucket>, said: Vec<CatalogEntry>) -> Vec<ObjectKey> {
    let mut keys = Vec::new();
    for entry in said {
        let CatalogEntry::Put(put) = entry else { continue };
        let there = bucket.describe(&put.key).await;
        match there {
            Ok(Some(object)) if object.etag.0 == put.etag && object.attributes != put.attributes => keys.push(put.key),
            Ok(_) => {}
            Err(error) => debug!(key = %put.key, %error, "failed to check object metadata for changes"),
        }
    }
    keys
}
