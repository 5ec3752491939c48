//! What a subscription to a bucket holds, in the state stream: [`rhio_core::catalog::followed`] decides, this looks and writes
//! for it.

use std::sync::atomic::Ordering;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use rhio_core::catalog::followed::{CatalogCopies, CatalogCopy, Followed};
use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::OperationError;
use rhio_core::record::Position;
use rhio_core::seal::Tail;
use tracing::warn;

use super::error::SubscribeError;
use crate::objects::catalog_reader::CommitReader;
use crate::objects::context::Context;
use crate::objects::subscription::BucketSubscription;
use crate::runtime::clock::now_millis;
use crate::status::{Count, LogEnd};

use rhio_nats::state::{LogSubject, Note};

/// What this node holds, and what there is to do.
pub(crate) type FollowedBucket = Followed<Note>;

/// A subscription's copies of the author's catalogs.
pub(crate) struct Copied<'a> {
    cx: &'a Context,
    subscription: &'a BucketSubscription,
    /// Names the subscription in the state stream.
    id: String,
}

impl<'a> Copied<'a> {
    pub(crate) fn new(cx: &'a Context, subscription: &'a BucketSubscription) -> Self {
        Self { cx, subscription, id: subscription.id() }
    }

    /// Where the copy of a log is.
    pub(crate) fn subject(&self, log: LogId) -> LogSubject {
        self.cx.state.applied(self.subscription.author, log, &self.id)
    }
}

impl<'a> CatalogCopies for Copied<'a> {
    type Error = SubscribeError;
    type Commits = CommitReader<'a>;
    type Note = Note;

    async fn known(&self) -> Result<Vec<LogDescriptor>, SubscribeError> {
        let subscription = self.subscription;
        Ok(self.cx.state.bucket_logs(subscription.author, &subscription.remote).await?)
    }

    async fn read(&self, log: &LogDescriptor) -> Result<CommitReader<'a>, SubscribeError> {
        Ok(CommitReader::begin(&self.cx.state, log.id(), &self.subject(log.id())).await?)
    }

    async fn settled(&self, log: LogId) -> Result<(Note, Option<Bytes>), SubscribeError> {
        Ok(self.cx.state.landed(self.cx.state.stored_id(log), &self.id).await?)
    }

    async fn begin(&self, log: &LogDescriptor) -> Result<(), SubscribeError> {
        self.cx.state.put_descriptor(log).await?;
        failpoint::hit("catalog-known");
        Ok(())
    }

    async fn discard(&self, log: LogId, end: u64, why: OperationError) -> Result<(), SubscribeError> {
        warn!(
            parent: self.subscription.status.span(),
            code = "catalog_copy_corrupt",
            error = %why,
            "stored copy of the author's catalog is corrupt; fetching it again"
        );
        self.subscription.held.drop(log);
        let (mut note, _) = self.settled(log).await?;
        self.cx.state.drop_note(&mut note).await?;
        Ok(self.cx.state.prune(&self.subject(log), end + 1).await?)
    }
}

/// Reads what is stored, and lets others have it.
pub(crate) async fn load(cx: &Context, subscription: &BucketSubscription) -> Result<FollowedBucket, SubscribeError> {
    let copies = Copied::new(cx, subscription);
    let held = FollowedBucket::load(&copies, subscription.deletes, now_millis()).await?;
    let logs: Vec<_> = held.copies().map(|copy| cx.state.stored_id(copy.log())).collect();
    cx.state.drop_other_landings(&copies.id, &logs).await?;
    held.copies().for_each(|copy| show_copy(&copies, copy));
    Ok(held)
}

/// The local bucket is gone, with everything that was brought there.
pub(crate) async fn forget(cx: &Context, subscription: &BucketSubscription) -> Result<(), SubscribeError> {
    let copies = Copied::new(cx, subscription);
    for descriptor in copies.known().await? {
        let (mut note, noted) = copies.settled(descriptor.id()).await?;
        if noted.is_some() {
            warn!(
                parent: subscription.status.span(),
                code = "destination_bucket_deleted",
                "destination bucket was deleted; all objects will be replicated again once it exists"
            );
            subscription.missed.store(now_millis(), Ordering::Relaxed);
            cx.state.drop_note(&mut note).await?;
        }
    }
    Ok(())
}

/// Lets others have what is stored of a catalog, unless it is in format 1, which they cannot verify.
pub(crate) fn show_copy(copies: &Copied<'_>, copy: &CatalogCopy) {
    if copies.cx.state.is_format1(copy.log()) {
        return;
    }
    let end = Tail { head: copy.chain.head(), through: Position::default(), total: copy.chain.total() };
    copies.subscription.held.hold(&copy.descriptor, &copies.subject(copy.log()), end);
}

/// Shows what is here, and where the catalog ends.
pub(crate) fn show(subscription: &BucketSubscription, held: &mut FollowedBucket) {
    subscription.here.0.store(held.plan.landed() as u64, Ordering::Relaxed);
    subscription.here.1.store(held.plan.landed_bytes(), Ordering::Relaxed);
    let lack = held.plan.lag();
    subscription.lack.send_if_modified(|before| std::mem::replace(before, lack) != lack);
    let Some(copy) = held.copy() else { return };
    subscription.set_settled(copy.log(), held.plan.progress());
    let (head, total) = (copy.chain.head(), copy.chain.total());
    let total = Count { messages: total.items, bytes: total.bytes };
    subscription.status.set_end(LogEnd { log: copy.log(), head, total, source: None }, None);
    let missing_since = held.missing_since().map(|micros| UNIX_EPOCH + Duration::from_micros(micros));
    subscription.status.set_missing_since(missing_since);
}
