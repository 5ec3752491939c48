//! Read-only checks of a replicated object against the version that its author has published, for audits and `rhio
//! verify`. The expected versions come from the subscription's [`TransferPlan`], its state of each key.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result};
use rhio_core::id::LogId;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::subscriber::replica::CatalogCopy;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use tokio::time::timeout;

use super::bucket::verified::VerifiedVersion;
use super::context::Context;
use super::subscription::BucketSubscription;
use super::subscription::queries::QUERY_TIMEOUT;
use super::writer::adoption;
use super::writer::inspect::has_content;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Integrity {
    Intact,
    Missing,
    Altered,
}

/// A set of catalog entries, with one bit for each. An entry's number stands for its key and version.
#[derive(Debug, Default)]
pub struct EntrySet(BTreeMap<u64, [u64; 64]>);

impl EntrySet {
    pub fn insert(&mut self, entry: u64) {
        if let Some(word) = self.0.entry(entry / 4096).or_insert([0; 64]).get_mut((entry / 64 % 64) as usize) {
            *word |= 1 << (entry % 64);
        }
    }

    pub fn contains(&self, entry: u64) -> bool {
        let word = self.0.get(&(entry / 4096)).and_then(|block| block.get((entry / 64 % 64) as usize));
        word.is_some_and(|word| word & (1 << (entry % 64)) != 0)
    }
}

/// Runs a query on the plan, which the subscription's worker owns.
pub async fn query<T: Send + 'static>(
    subscription: &BucketSubscription,
    read: impl FnOnce(&TransferPlan) -> T + Send + 'static,
) -> Result<T> {
    Ok(query_with_log(subscription, read).await?.1)
}

/// Like [`query`], and also returns the catalog to which the plan's entry numbers refer.
pub async fn query_with_log<T: Send + 'static>(
    subscription: &BucketSubscription,
    read: impl FnOnce(&TransferPlan) -> T + Send + 'static,
) -> Result<(Option<LogId>, T)> {
    let reading =
        subscription.queries.read_replica(|catalog| (catalog.copy().map(CatalogCopy::log), read(&catalog.plan)));
    timeout(QUERY_TIMEOUT, reading).await.ok().flatten().context("the catalog is not loaded")
}

/// Checks the copy of the author's `key`. Without `rehash`, its content is read only if its metadata is inconclusive.
pub async fn check_copy(
    cx: &Context,
    subscription: &BucketSubscription,
    key: &ObjectKey,
    known: &ObjectVersion,
    rehash: bool,
) -> Result<Integrity> {
    let bucket = &*subscription.bucket;
    let key = subscription.keys.local(key)?;
    let Some(mut object) = bucket.head(&key).await? else { return Ok(Integrity::Missing) };
    if object.size != known.size() {
        return Ok(Integrity::Altered);
    }
    // Not every server lets a folder marker be read.
    if object.size == 0 {
        return Ok(Integrity::Intact);
    }
    let version = VerifiedVersion::new(bucket.name(), &key, &object.etag, &known.hash());
    if !rehash {
        // An object's origin is usually in its metadata. For an object that was in the bucket before replication,
        // `resolve` loads the origin from outside the bucket.
        adoption::resolve(cx, bucket, &key, &mut object).await?;
        let is_marked = object.own_origin().is_some_and(|origin| origin.hash == known.hash().to_string());
        // `is_as_written` compares the ETag with the one in the metadata. If none is there, as after a multipart
        // upload, it is `None`, and `version` looks the ETag up in a cache of earlier verifications.
        let is_unchanged = match object.is_as_written {
            Some(is_as_written) => is_marked && is_as_written,
            None => version.is_recorded(&cx.state).await,
        };
        if is_unchanged {
            return Ok(Integrity::Intact);
        }
    }
    if !has_content(bucket, &key, &object, &known.hash(), known.size()).await? {
        return Ok(Integrity::Altered);
    }
    if object.is_as_written.is_none() && object.own_origin().is_some() {
        version.record(&cx.state).await;
    }
    Ok(Integrity::Intact)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_set_has_exactly_its_entries() {
        let entries = [0, 63, 64, 4095, 4096, 9000];
        let mut set = EntrySet::default();
        entries.into_iter().chain([u64::MAX]).for_each(|entry| set.insert(entry));
        assert_eq!((0..20_000).filter(|entry| set.contains(*entry)).collect::<Vec<_>>(), entries);
        assert!(set.contains(u64::MAX));
    }
}
