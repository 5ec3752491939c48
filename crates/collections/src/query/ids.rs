//! Walks the ids in the index, deleted entities included, in an order that writes do not change.
//!
//! NATS cannot list a range of subjects, so each sorted page reads every id. A large collection is therefore walked by shard and
//! id, which reads only the page's shards. The first page picks the order, and the cursor keeps it.

use std::collections::{BTreeSet, VecDeque};

use data_encoding::BASE64URL_NOPAD;

use super::options::{ListQuery, invalid_cursor};
use crate::error::Error;
use crate::store::{Part, SHARD_DEPTH, Store, shard};

/// The most states that are listed in sorted order, and the checkpoint.
const MAX_SORTED: u64 = 10_001;
/// The most subjects that one request reads, on average.
const GROUP_SUBJECTS: u64 = 1024;
/// The share of `max_payload` for each of them, 2.5 times the longest subject. A leaf node enforces that limit on responses.
const SUBJECT_BYTES: usize = 1024;
/// Ids from which their total is estimated.
const MIN_SAMPLE: u64 = 48;
/// Ids that are kept from one pass over a sorted collection.
const SORTED_BUFFER: usize = 4096;

/// The place of an id in the order: its shard, or 0 in sorted order, and the id.
type Place = (u16, String);

pub(super) struct IdWalk<'a> {
    store: &'a Store,
    /// The ids that the index may lack, with their shards.
    unindexed: Vec<(u16, String)>,
    prefix: &'a str,
    is_sorted: bool,
    /// The hex digits that the shards of one request share.
    depth: u32,
    /// Every id up to here is done.
    done: Place,
    queue: VecDeque<Place>,
    /// Where reading continues when the queue is empty; `None` at the end.
    resume: Option<Place>,
}

impl<'a> IdWalk<'a> {
    pub async fn open(store: &'a Store, unindexed: &[String], query: &'a ListQuery) -> Result<Self, Error> {
        let cursor = query.cursor.as_deref().filter(|cursor| !cursor.is_empty());
        let cursor = cursor.map(|cursor| decode(cursor).ok_or_else(invalid_cursor)).transpose()?;
        let size = size(store).await?;
        let (is_sorted, done) = cursor.unwrap_or((size <= MAX_SORTED, Place::default()));
        let depth = depth(store, size);
        let prefix = query.prefix.as_deref().unwrap_or_default();
        let resume = Some(done.clone());
        let unindexed = unindexed.iter().map(|id| (shard(id), id.clone())).collect();
        Ok(Self { store, unindexed, prefix, is_sorted, depth, done, queue: VecDeque::new(), resume })
    }

    /// Up to `count` next ids, possibly none; `None` at the end.
    pub async fn peek(&mut self, count: usize) -> Result<Option<Vec<String>>, Error> {
        if self.queue.is_empty() {
            let Some(resume) = self.resume.take() else { return Ok(None) };
            self.done = resume;
            self.fill().await?;
        }
        Ok(Some(self.queue.iter().take(count).map(|(_, id)| id.clone()).collect()))
    }

    /// Moves past the next id.
    pub fn advance(&mut self) {
        if let Some(place) = self.queue.pop_front() {
            self.done = place;
        }
    }

    /// The cursor for the remaining ids; `None` at the end.
    pub fn cursor(&self) -> Option<String> {
        let (shard, id) = if self.queue.is_empty() { self.resume.as_ref()? } else { &self.done };
        let bytes = [&[u8::from(self.is_sorted)][..], &shard.to_be_bytes(), id.as_bytes()].concat();
        Some(BASE64URL_NOPAD.encode(&bytes))
    }

    async fn fill(&mut self) -> Result<(), Error> {
        let shards = 1 << (4 * (SHARD_DEPTH - self.depth));
        let mut places = BTreeSet::new();
        if self.is_sorted {
            let mut has_more = false;
            for group in (0..=u16::MAX).step_by(shards) {
                places.extend(self.read(group).await?);
                while places.len() > SORTED_BUFFER {
                    has_more |= places.pop_last().is_some();
                }
            }
            self.resume = places.last().filter(|_| has_more).cloned();
        } else {
            places.extend(self.read(self.done.0).await?);
            let next = (usize::from(self.done.0) / shards + 1) * shards;
            self.resume = u16::try_from(next).ok().map(|shard| (shard, String::new()));
        }
        self.queue = places.into_iter().collect();
        Ok(())
    }

    /// The remaining ids in the group of shards that holds `group`.
    async fn read(&self, group: u16) -> Result<Vec<Place>, Error> {
        let mut ids = self.store.ids(group, self.depth).await?;
        let is_in_group = |shard: u16| u32::from(shard ^ group) >> (4 * (SHARD_DEPTH - self.depth)) == 0;
        ids.extend(self.unindexed.iter().filter(|(shard, _)| is_in_group(*shard)).map(|(_, id)| id.clone()));
        let ids = ids.into_iter().filter(|id| id.starts_with(self.prefix));
        let places = ids.map(|id| (if self.is_sorted { 0 } else { shard(&id) }, id));
        Ok(places.filter(|place| *place > self.done).collect())
    }
}

/// The number of states, or an estimate. The index's other subjects, the markers of duplicates, can outnumber them.
async fn size(store: &Store) -> Result<u64, Error> {
    let subjects = store.info(Part::Index).await?.num_subjects;
    if subjects > MAX_SORTED {
        for depth in (0..=depth(store, subjects)).rev() {
            let sample = store.ids(0, depth).await?.len() as u64;
            if sample >= MIN_SAMPLE || depth == 0 {
                return Ok(sample << (4 * depth));
            }
        }
    }
    Ok(subjects)
}

fn depth(store: &Store, size: u64) -> u32 {
    let most = GROUP_SUBJECTS.min((store.max_payload() / SUBJECT_BYTES).max(16) as u64);
    (0..SHARD_DEPTH).find(|depth| size >> (4 * depth) <= most).unwrap_or(SHARD_DEPTH)
}

fn decode(cursor: &str) -> Option<(bool, Place)> {
    let (is_sorted, shard, id) = match BASE64URL_NOPAD.decode(cursor.as_bytes()).ok()?.as_slice() {
        [1, 0, 0, id @ ..] => (true, 0, id.to_vec()),
        [0, high, low, id @ ..] => (false, u16::from_be_bytes([*high, *low]), id.to_vec()),
        _ => return None,
    };
    Some((is_sorted, (shard, String::from_utf8(id).ok()?)))
}
