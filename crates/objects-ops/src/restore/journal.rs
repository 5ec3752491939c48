//! The journal: the author's signed catalogs, as objects under the subscription's `backup_prefix`. It outlasts their
//! compaction, the state stream and the author. With `mirror`, this node's own catalog has a journal too.
//!
//! A segment is one object with consecutive operations of one epoch, in the state stream's commit format. Segments may
//! overlap. Its key is `<backup_prefix>.journal/<author>/<bucket>/<epoch>/<first>-<end>-<state>`, with numbers of 20 digits.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context as _, Result, anyhow};
use rhio_blobs::bucket::{Bucket, Condition, Content, Listed, ObjectMetadata};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::commit::Commit;
use rhio_core::log::operation::Operation;
use rhio_core::object::{Attributes, ObjectKey};

use rhio_objects::context::Context;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::writer::backup::JOURNAL;

/// A segment takes no further operation once it has this many bytes.
pub const TARGET_LEN: usize = 1 << 20;
const MAX_LEN: u64 = 4 << 20;
/// The segments that one walk of an unordered listing sorts in memory.
const MAX_SORTED: usize = 50_000;

#[derive(Clone, Debug)]
pub struct Segment {
    pub epoch: u64,
    pub operations: Range<u64>,
    /// The state stream's sequence of its last operation, when it was written.
    pub state_seq: u64,
    pub object: Listed,
}

pub struct Journal<'a> {
    cx: &'a Context,
    pub author: PublicKey,
    /// The name of the author's bucket.
    pub source: String,
    /// The folder of all journals.
    root: String,
    folder: String,
    bucket: Arc<dyn Bucket>,
}

/// The segments of a listing, in the order of their keys.
pub struct Listing {
    bucket: Arc<dyn Bucket>,
    folder: String,
    /// `None` after the last page.
    token: Option<Option<String>>,
    /// How many segments to sort at once, if the bucket lists in another order.
    batch_len: usize,
    /// The last key of the previous batch.
    after: Option<ObjectKey>,
}

impl Listing {
    /// The next segments; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Vec<Segment>>> {
        if self.bucket.lists_in_key_order() { self.next_page().await } else { self.next_batch().await }
    }

    /// Walks the whole listing for the lowest keys that remain.
    async fn next_batch(&mut self) -> Result<Option<Vec<Segment>>> {
        let mut lowest = BTreeMap::new();
        while let Some(page) = self.next_page().await? {
            let remaining = page.into_iter().filter(|it| Some(&it.object.key) > self.after.as_ref());
            lowest.extend(remaining.map(|it| (it.object.key.clone(), it)));
            while lowest.len() > self.batch_len {
                lowest.pop_last();
            }
        }
        self.token = (lowest.len() == self.batch_len).then_some(None);
        self.after = lowest.keys().next_back().cloned();
        Ok(self.after.is_some().then(|| lowest.into_values().collect()))
    }

    async fn next_page(&mut self) -> Result<Option<Vec<Segment>>> {
        let Some(token) = self.token.take() else { return Ok(None) };
        let page = self.bucket.list(token.as_deref()).await.context("failed to list the journal")?;
        self.token = page.next.map(Some);
        let mut segments: Vec<_> = page.objects.into_iter().filter_map(|it| segment(&self.folder, it)).collect();
        segments.sort_by(|one, other| one.object.key.cmp(&other.object.key));
        Ok(Some(segments))
    }
}

fn segment(folder: &str, object: Listed) -> Option<Segment> {
    let name = object.key.as_str().strip_prefix(folder)?;
    let numbers: Vec<u64> = name.split(['/', '-']).map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let [epoch, first, end, state_seq] = numbers[..] else { return None };
    (first < end).then_some(Segment { epoch, operations: first..end, state_seq, object })
}

impl<'a> Journal<'a> {
    pub fn new(cx: &'a Context, subscription: &'a BucketSubscription, backup_prefix: &str) -> Result<Self> {
        let bucket = cx.store.find_bucket(subscription.bucket.name()).map_err(|error| anyhow!("{error}"))?;
        let root = format!("{backup_prefix}{JOURNAL}/");
        let journal = Self { cx, author: cx.me, source: String::new(), root, folder: String::new(), bucket };
        Ok(journal.of(subscription.author, &subscription.remote))
    }

    /// The journal of another catalog, under the same `backup_prefix`.
    pub fn of(&self, author: PublicKey, source: &str) -> Self {
        let folder = format!("{}{author}/{source}/", self.root);
        let bucket = Arc::clone(&self.bucket);
        Self { cx: self.cx, author, source: source.to_owned(), root: self.root.clone(), folder, bucket }
    }

    /// The journal of this node's own objects in a bucket with `mirror`.
    pub fn own(&self) -> Self {
        self.of(self.cx.me, self.bucket.name())
    }

    /// Every key that has a journal for a bucket of the source's name.
    pub async fn authors(&self) -> Result<BTreeSet<PublicKey>> {
        let bucket =
            self.cx.store.buckets().find_in(self.bucket.name(), &self.root).map_err(|error| anyhow!("{error}"))?;
        let author = |object: &Listed| {
            let mut names = object.key.as_str().strip_prefix(&self.root)?.split('/');
            let author = names.next()?.parse::<PublicKey>().ok();
            author.filter(|_| names.next() == Some(self.source.as_str()))
        };
        let mut authors = BTreeSet::new();
        let mut token = None::<String>;
        loop {
            let page = bucket.list(token.as_deref()).await.context("failed to list the journals")?;
            authors.extend(page.objects.iter().filter_map(author));
            token = page.next;
            if token.is_none() {
                return Ok(authors);
            }
        }
    }

    /// Lists one epoch, or all.
    pub fn list(&self, epoch: Option<u64>) -> Result<Listing> {
        let prefix = epoch.map_or_else(|| self.folder.clone(), |epoch| format!("{}{epoch:020}/", self.folder));
        let bucket =
            self.cx.store.buckets().find_in(self.bucket.name(), &prefix).map_err(|error| anyhow!("{error}"))?;
        Ok(Listing { bucket, folder: self.folder.clone(), token: Some(None), batch_len: MAX_SORTED, after: None })
    }

    /// Its origin metadata keeps every release from publishing it.
    pub async fn write(&self, epoch: u64, operations: &[Operation], state_seq: u64) -> Result<()> {
        let Some((first, last)) = operations.first().zip(operations.last()) else { return Ok(()) };
        let name = format!("{}{epoch:020}/{:020}-{:020}-{state_seq:020}", self.folder, first.seq().0, last.seq().0 + 1);
        let raw = operations.iter().map(|operation| operation.raw().clone()).collect();
        let content = Commit { operations: raw, ..Commit::own(first.raw().clone()) }.encode();
        let hash = BlobHash::from_bytes(*blake3::hash(&content).as_bytes());
        let metadata = ObjectMetadata::of_author(Attributes::default(), hash.to_string(), self.author.to_string());
        self.bucket.put(&ObjectKey::new(name)?, Content::from_bytes(content), &metadata, &Condition::None).await?;
        Ok(())
    }

    /// The segment's operations, with valid signatures. `None` if it is damaged.
    pub async fn read(&self, segment: &Segment) -> Result<Option<Vec<Operation>>> {
        let key = &segment.object.key;
        let reading = async {
            let Some((object, content)) = self.bucket.open(key).await? else { return Ok(None) };
            if object.size > MAX_LEN { Ok(None) } else { content.collect().await.map(Some) }
        };
        let content = reading.await.with_context(|| format!("failed to read '{key}'"))?;
        let commit = content.and_then(|content| Commit::decode(content).ok());
        Ok(commit.and_then(|commit| commit.operations.into_iter().map(|raw| Operation::verify(raw).ok()).collect()))
    }
}

#[cfg(test)]
mod tests {
    use rhio_blobs::bucket::folder::FolderRoot;

    use super::*;

    #[tokio::test]
    async fn a_folder_of_several_pages_lists_its_segments_in_order() {
        const COUNT: u64 = 2_100;
        let root = tempfile::tempdir().unwrap();
        let epoch = root.path().join("copies/journal/1");
        std::fs::create_dir_all(&epoch).unwrap();
        // Some file systems list in the order of creation.
        for first in (0..COUNT).map(|index| index * 11 % COUNT) {
            std::fs::write(epoch.join(format!("{first:020}-{:020}-0", first + 1)), "").unwrap();
        }
        for len in [700, 1_500, MAX_SORTED] {
            let bucket = Arc::new(FolderRoot::open(root.path()).bucket("copies").unwrap());
            let folder = "journal/".to_owned();
            let mut listing = Listing { bucket, folder, token: Some(None), batch_len: len, after: None };
            let mut firsts = Vec::new();
            while let Some(segments) = listing.next().await.unwrap() {
                assert!(segments.len() <= len);
                firsts.extend(segments.iter().map(|segment| segment.operations.start));
            }
            assert_eq!(firsts, (0..COUNT).collect::<Vec<_>>());
        }
    }
}
