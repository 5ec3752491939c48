//! Finds out what one run of a job has done to its table, from a listing of the destination and from the catalog.

use std::collections::BTreeSet;
use std::sync::Arc;

use rhio_blobs::bucket::{Bucket, Listed, Object};
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::moves;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;
use tokio::time::timeout;

use super::moved_parts::{Departure, Departures};
use crate::bucket::{is_replica_of, origin_hash};
use crate::subscription::queries::QUERY_TIMEOUT;
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;
use crate::writer::{adoption, aside};

/// One page of the table at the destination.
#[derive(Default)]
pub struct Page {
    listed: Vec<Listed>,
    /// Those of them for which a version is pending, with its content.
    pending: Vec<(ObjectKey, BlobHash)>,
    /// The parts that the catalog lacks.
    pub unlisted: Vec<Listed>,
    pub is_catalog_complete: bool,
}

pub struct Pages<'a> {
    destination: &'a Destination,
    marker: &'a ObjectKey,
    bucket: Arc<dyn Bucket>,
    from: Option<String>,
    has_more: bool,
}

impl Pages<'_> {
    pub async fn next(&mut self) -> Result<Option<Page>, TransferError> {
        if !self.has_more {
            return Ok(None);
        }
        let keys = &self.destination.subscription.keys;
        let listing = self.bucket.list(self.from.as_deref()).await?;
        self.has_more = listing.next.is_some();
        self.from = listing.next;
        let replaced = aside::replaced_folder(keys);
        let is_part = |key: &ObjectKey| {
            key != self.marker && !key.as_str().ends_with('/') && !key.as_str().starts_with(&replaced)
        };
        let parts = listing.objects.into_iter().filter(|part| is_part(&part.key));
        let parts: Vec<_> = parts.filter_map(|part| Some((keys.remote(part.key.as_str())?, part))).collect();
        let split = move |plan: &TransferPlan| {
            let mut page = Page { is_catalog_complete: plan.is_complete(), ..Page::default() };
            for (key, part) in parts {
                page.pending.extend(plan.wanted(&key).map(|put| (part.key.clone(), put.hash)));
                if plan.may_list(&key) { page.listed.push(part) } else { page.unlisted.push(part) }
            }
            page
        };
        query(self.destination, split).await.map(Some)
    }
}

async fn query<T: Send + 'static>(
    destination: &Destination,
    read: impl FnOnce(&TransferPlan) -> T + Send + 'static,
) -> Result<T, TransferError> {
    let response = timeout(QUERY_TIMEOUT, destination.subscription.queries.read(read)).await;
    response.ok().flatten().ok_or(TransferError::Retry("the catalog is being loaded"))
}

/// What becomes of a part that the catalog lacks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    Stays,
    Replaced,
    /// It is of an earlier run, and may have moved. The job has then left no sign of whether it replaces it.
    Unknown,
}

pub struct Run<'a> {
    destination: &'a Destination,
    /// The marker's local key.
    marker: &'a ObjectKey,
    /// The destination, which lists only the table.
    bucket: Arc<dyn Bucket>,
    /// By the destination's clock, it is after the previous run's parts arrived, and before the new ones did.
    previous_run: Option<u64>,
    /// The directories with parts that the catalog lists, or that this run has moved.
    directories: BTreeSet<String>,
    /// The directories in which it has left earlier parts in place.
    continued: BTreeSet<String>,
    has_unlisted: bool,
    /// `None` if nothing has moved to this destination.
    departures: Option<Departures>,
}

/// With its trailing slash.
fn directory(key: &ObjectKey) -> &str {
    key.as_str().trim_end_matches(|character| character != '/')
}

impl<'a> Run<'a> {
    pub async fn examine(
        destination: &'a Destination,
        marker: &'a ObjectKey,
        previous_run: Option<u64>,
        has_moves: bool,
    ) -> Result<Self, TransferError> {
        let Destination { cx, subscription, .. } = destination;
        let scope = subscription.keys.scope();
        // The marker's key starts with both, so the greater one is the longer one.
        let prefix = directory(marker).max(scope.as_str());
        let mut run = Self {
            destination,
            marker,
            bucket: cx.store.bucket_in(subscription.bucket.name(), prefix).ok_or(TransferError::Stopped)?,
            previous_run,
            directories: BTreeSet::new(),
            continued: BTreeSet::new(),
            has_unlisted: false,
            departures: None,
        };
        let mut pages = run.all_pages();
        while let Some(Page { listed, unlisted, .. }) = pages.next().await? {
            let is_earlier = |part: &&Listed| Some(part.modified) < previous_run;
            let name = |part: &Listed| directory(&part.key).to_owned();
            run.continued.extend(listed.iter().filter(is_earlier).map(name));
            run.directories.extend(listed.iter().map(name));
            run.directories.extend(unlisted.iter().filter(|part| has_moves && !is_earlier(part)).map(name));
            run.has_unlisted |= !unlisted.is_empty();
        }
        if let Some(marker) = subscription.keys.remote(marker.as_str()).filter(|_| has_moves && run.has_unlisted) {
            run.departures = Some(Departures::read(destination, &marker, directory(&marker)).await?);
        }
        Ok(run)
    }

    fn all_pages(&self) -> Pages<'a> {
        let bucket = Arc::clone(&self.bucket);
        Pages { destination: self.destination, marker: self.marker, bucket, from: None, has_more: true }
    }

    /// Lists the table again, if the catalog lacks a part.
    pub fn pages(&self) -> Pages<'a> {
        Pages { has_more: self.has_unlisted, ..self.all_pages() }
    }

    /// After an addition, a partition that the author has dropped as a whole stays, like any deleted object.
    pub fn affects(&self, part: &Listed) -> bool {
        self.continued.is_empty() || self.directories.contains(directory(&part.key))
    }

    /// The fate of an unlisted part that the run [affects](Self::affects).
    pub async fn fate(&self, part: &Listed) -> Result<Fate, TransferError> {
        let Some(copy) = self.copy(&part.key).await? else { return Ok(Fate::Stays) };
        let Some(departures) = &self.departures else { return Ok(Fate::Replaced) };
        let key = self.destination.subscription.keys.remote(part.key.as_str());
        let departure = key.and_then(|key| departures.of(&key));
        let is_earlier = departure == Some(Departure::EarlierRun) || Some(part.modified) < self.previous_run;
        let is_second_key = origin_hash(&copy).is_some_and(|hash| moves::first_key(part.key.as_str(), &hash).is_some());
        Ok(if departure == Some(Departure::Deleted) {
            Fate::Replaced
        } else if is_second_key || is_earlier && !self.continued.contains(directory(&part.key)) {
            Fate::Unknown
        } else {
            Fate::Stays
        })
    }

    /// Whether a run whose parts have yet to arrive may replace or overwrite any part.
    pub async fn replaces_parts(&self) -> Result<bool, TransferError> {
        let mut pages = self.all_pages();
        while let Some(Page { pending, unlisted, .. }) = pages.next().await? {
            for (key, hash) in pending {
                if self.copy(&key).await?.is_some_and(|copy| origin_hash(&copy) != Some(hash)) {
                    return Ok(true);
                }
            }
            for part in unlisted {
                let is_affected = self.affects(&part) || self.writes_beside(&part.key).await?;
                if is_affected && self.fate(&part).await? != Fate::Stays {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    async fn writes_beside(&self, part: &ObjectKey) -> Result<bool, TransferError> {
        let Some(part) = self.destination.subscription.keys.remote(part.as_str()) else { return Ok(false) };
        query(self.destination, move |plan| plan.lists_below(directory(&part))).await
    }

    async fn copy(&self, key: &ObjectKey) -> Result<Option<Object>, TransferError> {
        let Destination { cx, subscription, .. } = self.destination;
        let Some(mut object) = subscription.bucket.head(key).await? else { return Ok(None) };
        adoption::resolve(cx, &*subscription.bucket, key, &mut object).await?;
        Ok(is_replica_of(&object, &subscription.author).then_some(object))
    }
}
