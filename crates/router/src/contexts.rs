//! Bundles the shared state of the data path's layers: signed logs of any kind, streams, mirrors, and buckets.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_messages::context::BlobQueue;
use rhio_nats::state::StateError;
use rhio_objects::blob_requests::BlobRequests;
use rhio_replication::runtime::clock::now_millis;

/// Only the router sees them all. A worker receives the context of its own layer.
#[derive(Clone)]
pub struct Contexts {
    pub replication: Arc<rhio_replication::context::Context>,
    pub messages: Arc<rhio_messages::context::Context>,
    pub mirrors: Arc<rhio_mirrors::Context>,
    pub objects: Arc<rhio_objects::context::Context>,
}

impl Contexts {
    /// Whether `reader` may read an author's log from this node, which publishes or forwards it.
    pub fn may_read(&self, reader: &PublicKey, author: &PublicKey, log: LogId) -> bool {
        let Self { replication, messages, objects, .. } = self;
        if *author != replication.me {
            return replication.forwarding.enabled && replication.grants.admits_to(reader, author, log, now_millis());
        }
        messages.registry.publisher_of(log).is_some_and(|publication| publication.access_list.admits(reader))
            || objects.registry.publisher_of(log).is_some_and(|publication| publication.access_list.admits(reader))
    }
}

/// Lets the message layer request the objects that messages refer to, without importing the object layer.
pub struct ReferencedBlobs(pub Arc<BlobRequests>);

impl BlobQueue for ReferencedBlobs {
    fn enqueue<'a>(&'a self, author: PublicKey, records: &'a [Outgoing]) -> BoxFuture<'a, Result<(), StateError>> {
        Box::pin(self.0.enqueue(author, records, now_millis()))
    }
}
