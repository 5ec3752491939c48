//! Notices that a subscriber has a newer epoch of a bucket's catalog than its author.
//!
//! A second process with the author's key can start an epoch that the first does not notice. The subscriber rejects the
//! older one, and pulls its own to compare them. The author then loads the newer epoch from its state stream. If a power
//! cut has erased that, it starts an epoch that replaces both.

use std::time::Duration;

use rhio_core::id::LogId;
use rhio_core::wire::Interest;
use rhio_nats::state::StateError;
use rhio_net::Incoming;
use rhio_objects_proto::publisher::reconnect::{StoredEnd, compare_epochs};
use rhio_replication::recovery::{first_operation, query_logs};
use rhio_replication::runtime::clock::now_millis;
use tokio::time::timeout;

use crate::contexts::Contexts;

/// How long the subscriber may take to list its copies of one bucket's catalogs.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Handles a pull of a catalog that this node does not serve. A new epoch is sent to every reader, so it starts only if
/// the subscriber presents a signed operation of the lost one.
pub(super) async fn check(cx: &Contexts, incoming: &Incoming, log: LogId) -> Result<(), StateError> {
    let Incoming { peer, connection, .. } = incoming;
    let me = cx.replication.me;
    for publication in cx.objects.registry.publications() {
        let served = publication.view().borrow().as_ref().map(|view| view.descriptor.epoch);
        let Some(served) = served.filter(|_| publication.access_list.admits(peer)) else { continue };
        let bucket = publication.bucket.name();
        let querying = query_logs(connection, me, Interest::Bucket(bucket.to_owned()).into());
        let Ok(Ok(copies)) = timeout(QUERY_TIMEOUT, querying).await else { break };
        // A log's id is the hash of its descriptor, so a signed operation also proves the bucket and the epoch.
        let Some(copy) = copies.into_iter().find(|copy| copy.descriptor.id() == log) else { continue };
        let epoch = copy.descriptor.epoch;
        if copy.descriptor.bucket_name() == Some(bucket)
            && served < epoch
            && first_operation(&cx.replication, connection.clone(), log).await.is_some()
        {
            let known = cx.replication.state.bucket_logs(me, bucket).await?;
            match compare_epochs(served, epoch, &known, now_millis()) {
                Some(StoredEnd::Superseded) => publication.log_superseded.notify_one(),
                Some(StoredEnd::Lost) => publication.log_lost.notify_one(),
                _ => {}
            }
        }
        break;
    }
    Ok(())
}
