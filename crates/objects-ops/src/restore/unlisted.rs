//! Finds the copies that may have been moved here, and that a replay of the journal does not list.
//!
//! A moved object leaves the catalog, so no later epoch repeats it. The journal lacks it if it moved before `backup_prefix` was
//! set or under a former key, if its segment has expired, or if the state streams were lost before that was written.

use std::collections::BTreeSet;

use anyhow::{Result, anyhow};
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_blobs::bucket::Listed;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::catalog::Put;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_objects_proto::history::{Replay, Version};
use rhio_objects_proto::moves;
use rhio_replication::runtime::progress::Progress;

use super::journal::Journal;
use super::replay::Reader;
use rhio_objects::bucket::origin_hash;
use rhio_objects::bucket::probe::is_probe;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::writer::aside;

/// The journal is read twice for each batch of this many copies.
const BATCH_LEN: usize = 50_000;
const MAX_CONCURRENT: usize = 8;

/// A copy in the destination, by the author's keys.
pub struct Candidate {
    key: ObjectKey,
    /// The key that it was published under, if `key` looks like a second key.
    first_key: Option<ObjectKey>,
    hash: BlobHash,
    size: u64,
    /// At the source, in milliseconds.
    modified: u64,
}

/// A version to restore, without its attributes.
pub struct Unlisted {
    /// The local key of its copy.
    pub local: ObjectKey,
    pub put: Put,
}

pub struct Search<'a> {
    pub subscription: &'a BucketSubscription,
    pub journal: &'a Journal<'a>,
    /// Only the keys that start with it count.
    pub prefix: &'a str,
    /// In microseconds.
    pub at: u64,
    pub progress: &'a Progress,
    /// `None` after the last page of the listing.
    pub token: Option<Option<String>>,
}

impl Search<'_> {
    /// The next batch of the destination's copies; `None` at the end.
    pub async fn next_candidates(&mut self) -> Result<Option<Vec<Candidate>>> {
        if self.token.is_none() {
            return Ok(None);
        }
        self.progress.phase("listing moved objects", None);
        let mut candidates = Vec::new();
        while candidates.len() < BATCH_LEN
            && let Some(token) = self.token.take()
        {
            let page = self.subscription.bucket.list(token.as_deref()).await?;
            self.token = page.next.map(Some);
            let search = &*self;
            let heads = stream::iter(page.objects).map(|listed| search.candidate(listed));
            let found: Vec<_> = heads.buffered(MAX_CONCURRENT).boxed().try_collect().await?;
            self.progress.add(found.len() as u64);
            candidates.extend(found.into_iter().flatten());
        }
        Ok(Some(candidates))
    }

    async fn candidate(&self, listed: Listed) -> Result<Option<Candidate>> {
        let BucketSubscription { bucket, keys, author, .. } = self.subscription;
        let local = &listed.key;
        let is_hidden = is_probe(local) || local.as_str().starts_with(&aside::replaced_folder(keys));
        let Some(key) = keys.remote(local.as_str()).filter(|key| !is_hidden && moves::is_movable(key)) else {
            return Ok(None);
        };
        let Some(object) = bucket.head(local).await? else { return Ok(None) };
        let Some(hash) = origin_hash(&object) else { return Ok(None) };
        let first_key = moves::first_key(key.as_str(), &hash).and_then(|first| ObjectKey::new(first).ok());
        let published_key = first_key.as_ref().unwrap_or(&key).as_str();
        let writer = object.own_origin().and_then(|origin| origin.author.parse::<PublicKey>().ok());
        // A former key's journal ends before its successor wrote anything.
        let is_of_journal = self.journal.author == *author || writer == Some(self.journal.author);
        let is_wanted = published_key.starts_with(self.prefix) && self.subscription.selects(published_key);
        let modified = aside::source_millis(&object);
        Ok((is_of_journal && is_wanted).then_some(Candidate { key, first_key, hash, size: object.size, modified }))
    }

    /// Those of the candidates that existed at the time, and that a replay up to it does not list.
    pub async fn unlisted(&self, candidates: Vec<Candidate>) -> Result<Vec<Unlisted>> {
        let keys: BTreeSet<_> =
            candidates.iter().flat_map(|it| it.first_key.iter().chain([&it.key])).cloned().collect();
        let published = self.read(&keys, u64::MAX, 0).await?.published;
        let page = self.read(&keys, self.at, usize::MAX).await?.replay.finish();
        let mut listed_keys = BTreeSet::new();
        let mut listed = BTreeSet::new();
        for (key, version) in page.map_err(|_| anyhow!("the journal has changed; retry"))?.into_versions() {
            if let Version::Known(put) | Version::Vanished(put) = version {
                let first_key = moves::first_key(key.as_str(), &put.hash);
                listed.insert((first_key.unwrap_or_else(|| key.to_string()), put.hash));
            }
            listed_keys.insert(key);
        }
        let mut unlisted = Vec::new();
        for Candidate { key, first_key, hash, size, modified } in candidates {
            let signed_at = |key: &ObjectKey| published.get(&(key.clone(), hash)).copied();
            let is_listed = first_key.as_ref().is_some_and(|first| listed.contains(&(first.to_string(), hash)));
            // Only a second key shows that a version has outlasted what the journal says about it.
            let written = first_key.as_ref().and_then(signed_at).unwrap_or(modified.saturating_mul(1000));
            if signed_at(&key).is_some() || is_listed || written > self.at {
                continue;
            }
            let local = self.subscription.keys.local(&key)?;
            let key = match listed_keys.contains(&key) {
                true => ObjectKey::new(moves::second_key(key.as_str(), &hash, None))?,
                false => key,
            };
            let put = Put { key, hash, size, modified, etag: String::new(), attributes: Attributes::default() };
            unlisted.push(Unlisted { local, put });
        }
        Ok(unlisted)
    }

    async fn read<'k>(&'k self, keys: &'k BTreeSet<ObjectKey>, at: u64, max_bytes: usize) -> Result<Reader<'k>> {
        self.progress.phase("reading the journal", None);
        let mut reader = Reader::new(self.subscription, "", at, Replay::new(None, max_bytes)).with_keys(keys);
        reader.read(self.journal, self.progress).await?;
        Ok(reader)
    }
}
