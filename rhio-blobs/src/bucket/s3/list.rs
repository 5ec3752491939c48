//! ListObjectsV2, and the requests that supply what a listing lacks.

use std::collections::HashMap;

use futures_util::{StreamExt as _, TryStreamExt as _};
use reqwest::Method;
use rhio_core::object::ObjectKey;

use super::list_cache::ListCache;
use super::listing::Cursor;
use super::request::{Request, can_be_asked_for};
use super::xml::{Entry, ListPage, MASK, Spelling};
use super::{S3Bucket, headers, probe, xml};
use crate::bucket::{BucketError, Etag, Listed, Page, Skipped, Unfit};

const PAGE_SIZE: u32 = 1000;
/// How many entries of a page are completed at once.
const CONCURRENCY: usize = 16;
/// The most requests that are spent on one masked key.
const MAX_UNMASK_REQUESTS: usize = 256;

/// What earlier listings have found out with further requests.
#[derive(Debug, Default)]
pub(super) struct Completions {
    /// Size, ETag and time.
    versions: ListCache<(u64, Etag, u64)>,
    /// `None`: the search failed.
    keys: ListCache<Option<String>>,
}

impl S3Bucket {
    pub(super) async fn list_objects(&self, from: Option<&str>) -> Result<Page, BucketError> {
        let cursor = from.map_or(Some(Cursor::default()), Cursor::decode);
        let cursor = cursor.ok_or_else(|| self.unavailable("invalid listing continuation token"))?;
        let request = list_request(&self.prefix, PAGE_SIZE);
        let request = cursor.query().into_iter().fold(request, |request, (name, value)| request.query(name, value));
        let mut listed = self.list_page(request).await?;
        self.unmask_keys(&mut listed.entries).await?;
        let next = cursor.advance(&listed).map_err(|reason| self.unavailable(reason))?;
        if next.as_ref().is_some_and(Cursor::distrusts_tokens) {
            self.detected.behavior().broken_list_tokens = true;
        }

        let mut page = Page { next: next.as_ref().map(Cursor::encode), ..Page::default() };
        // A server may ignore `prefix`.
        listed.entries.retain(|entry| entry.name.starts_with(&self.prefix));
        let mut results =
            futures_util::stream::iter(listed.entries).map(|entry| self.completed(entry)).buffered(CONCURRENCY);
        while let Some(result) = results.try_next().await? {
            match result {
                Some(Ok(object)) => page.objects.push(object),
                Some(Err(skipped)) => page.skipped.push(skipped),
                None => {}
            }
        }
        if page.next.is_none() {
            self.completions.versions.end_listing();
            self.completions.keys.end_listing();
        }
        Ok(page)
    }

    /// The first entries with a prefix, as the server lists them.
    pub(super) async fn first_entries(&self, prefix: &str, max: u32) -> Result<ListPage, BucketError> {
        self.list_page(list_request(prefix, max)).await
    }

    /// The entry of exactly this key.
    pub(super) async fn list_entry(&self, key: &ObjectKey) -> Result<Option<Entry>, BucketError> {
        let page = self.first_entries(key.as_str(), 1).await?;
        Ok(page.entries.into_iter().find(|entry| entry.is_key(key.as_str())))
    }

    /// Whether a listing proves that a key does not exist. A key sorts before all others that start with it.
    pub(super) async fn is_absent(&self, key: &ObjectKey) -> bool {
        let Ok(page) = self.first_entries(key.as_str(), 1).await else { return false };
        let is_past = page.entries.first().is_some_and(|entry| entry.name.starts_with(key.as_str()));
        (is_past || !page.is_truncated) && !page.entries.iter().any(|entry| entry.is_key(key.as_str()))
    }

    async fn list_page(&self, request: Request) -> Result<ListPage, BucketError> {
        xml::list_page(&self.bytes(request).await?).map_err(|reason| self.unavailable(reason))
    }

    /// An entry as an object; `None` for a probe, or if it was deleted meanwhile. A HEAD supplies missing fields.
    async fn completed(&self, entry: Entry) -> Result<Option<Result<Listed, Skipped>>, BucketError> {
        let skipped = |why| Ok(Some(Err(Skipped::new(&entry.name, why))));
        let is_usable = entry.spelling == Spelling::Exact && can_be_asked_for(&entry.name);
        let Some(key) = ObjectKey::new(&*entry.name).ok().filter(|_| is_usable) else { return skipped(Unfit::Name) };
        if probe::is_probe(&key) {
            return Ok(None);
        }
        let version = match (entry.size, &entry.etag, entry.modified) {
            (Some(size), Some(etag), Some(modified)) => Some((size, etag.clone(), modified)),
            _ => match self.head_version(&key, &entry).await {
                Ok(version) => version,
                Err(error) => {
                    // One object must not block the listing, but an outage ends it.
                    self.first_entries(&self.prefix, 1).await?;
                    return skipped(Unfit::Unreadable(error.to_string()));
                }
            },
        };
        Ok(version.map(|(size, etag, modified)| Ok(Listed { key, size, etag, modified })))
    }

    async fn head_version(&self, key: &ObjectKey, entry: &Entry) -> Result<Option<(u64, Etag, u64)>, BucketError> {
        if entry.etag.is_none() {
            self.detected.behavior().lists_without_etags = true;
        }
        if let Some(version) = self.completions.versions.get(entry) {
            return Ok(Some(version));
        }
        let Some(response) = self.ask_for(key).await? else { return Ok(None) };
        let object = self.object_of(key, response.headers()).await?;
        // Only if the next write is certain to change the entry.
        let is_cacheable = match (&entry.etag, entry.modified) {
            (Some(etag), _) => *etag == object.etag,
            (None, Some(time)) => time <= object.modified && headers::is_settled(response.headers(), object.modified),
            (None, None) => false,
        };
        let version = (object.size, object.etag, object.modified);
        if is_cacheable {
            self.completions.versions.insert(entry, version.clone());
        }
        Ok(Some(version))
    }

    async fn unmask_keys(&self, entries: &mut [Entry]) -> Result<(), BucketError> {
        // Different keys can have equal entries.
        let mut seen: HashMap<Entry, usize> = HashMap::new();
        for entry in entries.iter_mut().filter(|entry| entry.spelling == Spelling::Masked) {
            let index = *seen.entry(entry.clone()).and_modify(|index| *index += 1).or_default();
            let name = match self.completions.keys.get(&(&*entry, index)) {
                Some(name) => name,
                None => {
                    let name = self.unmask(entry, index).await?;
                    self.completions.keys.insert(&(&*entry, index), name.clone());
                    name
                }
            };
            if let Some(name) = name {
                (entry.name, entry.spelling) = (name, Spelling::Exact);
            }
        }
        Ok(())
    }

    /// Finds the key behind a masked entry, after `skip` others with an equal entry. The server still matches `prefix` against
    /// real keys, so this tries each character in place of each mask, depth first.
    async fn unmask(&self, entry: &Entry, mut skip: usize) -> Result<Option<String>, BucketError> {
        let pieces: Vec<&str> = entry.name.split(MASK).collect();
        let extended = |start: &str, depth: usize| -> Vec<(String, usize)> {
            let Some(piece) = pieces.get(depth) else { return Vec::new() };
            let candidates = xml::maskable().rev().map(|c| (format!("{start}{c}{piece}"), depth + 1));
            candidates.filter(|(name, _)| name.starts_with(&self.prefix) || self.prefix.starts_with(name)).collect()
        };
        let mut stack = extended(pieces.first().copied().unwrap_or_default(), 1);
        for _ in 0..MAX_UNMASK_REQUESTS {
            let Some((name, depth)) = stack.pop() else { break };
            let first = match self.first_entries(name.as_str().max(&self.prefix), 1).await {
                Ok(page) => page.entries.into_iter().next(),
                // The server may reject a character.
                Err(_) => self.first_entries(&self.prefix, 1).await.map(|_| None)?,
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

fn list_request(prefix: &str, max: u32) -> Request {
    let request = Request::new(Method::GET).query("list-type", "2").query("encoding-type", "url");
    let request = request.query("max-keys", max.to_string());
    if prefix.is_empty() { request } else { request.query("prefix", prefix) }
}
