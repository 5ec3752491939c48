//! Issues and renews a bucket's forwarding grant: the author's signed statement of who may read the bucket, until when
//! other subscribers (replicas) may serve it, and which epoch (generation) of its catalog is current.
//!
//! A new epoch lists every object again. Until that is complete, replicas can only serve the previous one, so the grant
//! names that, unless it was written under another key filter.

use std::sync::Arc;

use rhio_core::object::keys::KeyFilter;
use rhio_core::peers::grant::{LogTerms, Offer, RetainedRange, SignedGrant};
use rhio_replication::forwarding::grant_issuer::{GrantIssuer, Terms};
use rhio_replication::runtime::supervisor::BoxedTask;

use crate::context::Context;
use crate::publication::BucketPublication;

pub fn run(cx: Arc<Context>, publication: Arc<BucketPublication>) -> BoxedTask {
    Box::pin(async move { _ = publication.stop.run_until_cancelled(maintain(&cx, &publication)).await })
}

/// Whether an epoch is known to name only published keys. `oldest_epoch` is the first one under the current filter.
fn may_forward(publication: &BucketPublication, log: &LogTerms) -> bool {
    publication.filter == KeyFilter::default()
        || publication.oldest_epoch.get().is_some_and(|oldest| log.epoch >= *oldest)
}

async fn maintain(cx: &Context, publication: &BucketPublication) {
    cx.replication.grants.loaded().await;
    let offer = Offer::Bucket(publication.bucket.name().to_owned());
    let mut issuer = GrantIssuer::new(&cx.replication, offer.clone());
    let mut views = publication.view();
    loop {
        let epoch = views.borrow_and_update().as_ref().map(|view| view.descriptor.epoch);
        let readers = publication.access_list.allowed();
        // Keep the previous grant's epoch while the catalog is unavailable, or its new epoch is incomplete.
        let keeps_logs = epoch.is_none() || !publication.is_complete();
        let before = cx.replication.grants.get(cx.me, offer.name()).filter(|_| keeps_logs);
        // While the catalog cannot be written, the grant is reissued only if its readers have changed.
        let has_changed = |grant: &Arc<SignedGrant>| !grant.statement().admission.is_of(&readers);
        let needs_issue = epoch.is_some() || before.as_ref().is_some_and(has_changed);
        let before = before.map(|grant| grant.statement().logs.clone());
        let before = before.filter(|logs| !logs.is_empty() && logs.iter().all(|log| may_forward(publication, log)));
        // A bucket has no stream creation time (0), and its current log is open and has nothing trimmed.
        let now = |epoch| vec![LogTerms { epoch, created: 0, closed: None, trimmed: RetainedRange::default() }];
        if needs_issue {
            let logs = before.or_else(|| epoch.map(now)).unwrap_or_default();
            issuer.issue(&cx.replication, Terms { readers, logs });
        }
        tokio::select! {
            changed = views.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(issuer.poll_interval()) => {}
        }
    }
}
