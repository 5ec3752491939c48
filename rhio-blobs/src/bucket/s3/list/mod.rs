//! Lists an S3 bucket page by page, and sends further requests for what a server's listing lacks or garbles.
//!
//! An entry without a size, ETag or time gets a HEAD. A key is masked if the server lists U+FFFD ([`MASK`]) in place of
//! a character that XML forbids; the real key is then found with prefix queries.
//!
//! The results of these requests are cached, so that later listings need not repeat them. A value is evicted once a
//! complete listing no longer has its entry.

mod cursor;

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};

use futures_util::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use rhio_core::object::ObjectKey;

use super::client::BucketClient;
use super::protocol::request::is_addressable;
use super::protocol::xml::{self, ListEntry, MASK, NameFidelity};
use super::protocol::{headers, is_probe_key};
use super::read::{Reader, lookup};
use crate::bucket::{BucketError, Etag, Listed, Page, Skipped, Unfit};
use cursor::Cursor;

const PAGE_SIZE: u32 = 1000;
/// The maximum number of concurrent HEADs for incomplete entries.
const CONCURRENCY: usize = 16;
/// The maximum number of requests to recover one masked key.
const MAX_UNMASK_REQUESTS: usize = 256;
/// About 100 MiB. Further entries are looked up with every listing.
const MAX_CACHED_ENTRIES: usize = 500_000;

/// Caches the results of those further requests between listings.
#[derive(Debug, Default)]
pub(super) struct ListCaches {
    /// Size, ETag and time.
    versions: ListCache<(u64, Etag, u64)>,
    /// The real keys of masked entries. `None` if the search failed.
    keys: ListCache<Option<String>>,
}

pub(super) struct Lister<'a> {
    pub(super) client: &'a BucketClient,
    pub(super) caches: &'a ListCaches,
}

impl Lister<'_> {
    pub(super) async fn list(&self, from: Option<&str>) -> Result<Page, BucketError> {
        let cursor = from.map_or(Some(Cursor::default()), Cursor::decode);
        let cursor = cursor.ok_or_else(|| self.client.unavailable("invalid listing continuation token"))?;
        let request = lookup::list_request(&self.client.prefix, PAGE_SIZE);
        let request = cursor.query().into_iter().fold(request, |request, (name, value)| request.query(name, value));
        let mut listed = lookup::fetch_page(self.client, request).await?;
        self.unmask_keys(&mut listed.entries).await?;
        let next = cursor.advance(&listed).map_err(|reason| self.client.unavailable(reason))?;
        if next.as_ref().is_some_and(|next| next.distrusts_tokens) {
            self.client.detected.behavior().broken_list_tokens = true;
        }

        let mut page = Page { next: next.as_ref().map(Cursor::encode), ..Page::default() };
        // A server may ignore `prefix`.
        listed.entries.retain(|entry| entry.name.starts_with(&self.client.prefix));
        let mut results =
            futures_util::stream::iter(listed.entries).map(|entry| self.resolve(entry)).buffered(CONCURRENCY);
        while let Some(result) = results.try_next().await? {
            match result {
                Some(Ok(object)) => page.objects.push(object),
                Some(Err(skipped)) => page.skipped.push(skipped),
                None => {}
            }
        }
        if page.next.is_none() {
            self.caches.versions.end_listing();
            self.caches.keys.end_listing();
        }
        Ok(page)
    }

    /// Converts an entry, with a HEAD for missing fields. `None` for one of rhio's test objects, or if it was deleted
    /// meanwhile.
    async fn resolve(&self, entry: ListEntry) -> Result<Option<Result<Listed, Skipped>>, BucketError> {
        let skipped = |why| Ok(Some(Err(Skipped::new(&entry.name, why))));
        let is_usable = entry.fidelity == NameFidelity::Exact && is_addressable(&entry.name);
        let Some(key) = ObjectKey::new(&*entry.name).ok().filter(|_| is_usable) else { return skipped(Unfit::Name) };
        if is_probe_key(&key) {
            return Ok(None);
        }
        let version = match (entry.size, &entry.etag, entry.modified) {
            (Some(size), Some(etag), Some(modified)) => Some((size, etag.clone(), modified)),
            _ => match self.head_version(&key, &entry).await {
                Ok(version) => version,
                Err(error) => {
                    // One object must not block the listing, but an outage ends it.
                    lookup::first_entries(self.client, &self.client.prefix, 1).await?;
                    return skipped(Unfit::Unreadable(error.to_string()));
                }
            },
        };
        Ok(version.map(|(size, etag, modified)| Ok(Listed { key, size, etag, modified })))
    }

    async fn head_version(&self, key: &ObjectKey, entry: &ListEntry) -> Result<Option<(u64, Etag, u64)>, BucketError> {
        if entry.etag.is_none() {
            self.client.detected.behavior().lists_without_etags = true;
        }
        if let Some(version) = self.caches.versions.get(entry) {
            return Ok(Some(version));
        }
        let reader = Reader::new(self.client);
        let Some(response) = reader.head_response(key).await? else { return Ok(None) };
        let object = reader.parse_object(key, response.headers()).await?;
        // Cache the result only if the next write is certain to change the entry.
        let is_cacheable = match (&entry.etag, entry.modified) {
            (Some(etag), _) => *etag == object.etag,
            (None, Some(time)) => time <= object.modified && headers::is_settled(response.headers(), object.modified),
            (None, None) => false,
        };
        let version = (object.size, object.etag, object.modified);
        if is_cacheable {
            self.caches.versions.insert(entry, version.clone());
        }
        Ok(Some(version))
    }

    async fn unmask_keys(&self, entries: &mut [ListEntry]) -> Result<(), BucketError> {
        // Different keys can have equal entries.
        let mut seen: HashMap<ListEntry, usize> = HashMap::new();
        for entry in entries.iter_mut().filter(|entry| entry.fidelity == NameFidelity::Masked) {
            let index = *seen.entry(entry.clone()).and_modify(|index| *index += 1).or_default();
            let name = match self.caches.keys.get(&(&*entry, index)) {
                Some(name) => name,
                None => {
                    let name = self.unmask(entry, index).await?;
                    self.caches.keys.insert(&(&*entry, index), name.clone());
                    name
                }
            };
            if let Some(name) = name {
                (entry.name, entry.fidelity) = (name, NameFidelity::Exact);
            }
        }
        Ok(())
    }

    /// Finds the key behind a masked entry, after `skip` others with an equal entry. The server still matches `prefix`
    /// against real keys, so this tries each character in place of each mask, depth first.
    async fn unmask(&self, entry: &ListEntry, mut skip: usize) -> Result<Option<String>, BucketError> {
        let pieces: Vec<&str> = entry.name.split(MASK).collect();
        let extended = |start: &str, depth: usize| -> Vec<(String, usize)> {
            let Some(piece) = pieces.get(depth) else { return Vec::new() };
            let candidates = xml::maskable().rev().map(|c| (format!("{start}{c}{piece}"), depth + 1));
            candidates
                .filter(|(name, _)| name.starts_with(&self.client.prefix) || self.client.prefix.starts_with(name))
                .collect()
        };
        let mut stack = extended(pieces.first().copied().unwrap_or_default(), 1);
        for _ in 0..MAX_UNMASK_REQUESTS {
            let Some((name, depth)) = stack.pop() else { break };
            // The request must stay within the bucket's prefix. One string starts with the other; `max` is the longer.
            let first = match lookup::first_entries(self.client, name.as_str().max(&self.client.prefix), 1).await {
                Ok(page) => page.entries.into_iter().next(),
                // The server may reject a character.
                Err(_) => lookup::first_entries(self.client, &self.client.prefix, 1).await.map(|_| None)?,
            };
            match first {
                Some(_) if depth < pieces.len() => stack.extend(extended(&name, depth)),
                Some(first) if first == *entry => match skip.checked_sub(1) {
                    Some(rest) => skip = rest,
                    None => return Ok(Some(name)),
                },
                Some(_) | None => {}
            }
        }
        Ok(None)
    }
}

#[derive(Debug)]
struct ListCache<T> {
    /// Entries are stored as a keyed hash of 128 bits.
    hashers: [RandomState; 2],
    /// Each value, and whether the running listing has used it.
    values: Mutex<HashMap<[u64; 2], (T, bool)>>,
}

impl<T> Default for ListCache<T> {
    fn default() -> Self {
        Self { hashers: Default::default(), values: Mutex::default() }
    }
}

impl<T: Clone> ListCache<T> {
    fn get(&self, entry: &impl Hash) -> Option<T> {
        let mut values = self.values.lock();
        let (value, is_used) = values.get_mut(&self.id(entry))?;
        *is_used = true;
        Some(value.clone())
    }

    fn insert(&self, entry: &impl Hash, value: T) {
        let mut values = self.values.lock();
        if values.len() < MAX_CACHED_ENTRIES {
            values.insert(self.id(entry), (value, true));
        }
    }

    /// Drops what was not used since the last call.
    fn end_listing(&self) {
        self.values.lock().retain(|_, (_, is_used)| std::mem::take(is_used));
    }

    fn id(&self, entry: &impl Hash) -> [u64; 2] {
        self.hashers.each_ref().map(|hasher| hasher.hash_one(entry))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_stays_while_listings_repeat_it() {
        let cache = ListCache::default();
        cache.insert(&"kept", 1);
        cache.insert(&"deleted", 2);
        cache.end_listing();
        assert_eq!(cache.get(&"kept"), Some(1));
        cache.end_listing();
        assert_eq!((cache.get(&"kept"), cache.get(&"deleted")), (Some(1), None));
    }
}
