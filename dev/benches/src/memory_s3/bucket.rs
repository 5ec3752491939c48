//! The stand-in's objects: real ones in a map, and any number of [synthetic] ones.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use md5::{Digest as _, Md5};

use super::synthetic;

#[derive(Debug)]
pub struct Object {
    pub size: u64,
    /// Without quotes.
    pub etag: String,
    /// In seconds since the Unix epoch.
    pub modified: i64,
    /// Header names and values.
    pub metadata: Vec<(String, String)>,
    /// `None` for a synthetic object.
    pub content: Option<Bytes>,
    pub stored_at: Instant,
}

impl Object {
    pub fn new(content: Vec<u8>, modified: i64, metadata: Vec<(String, String)>) -> Self {
        let size = content.len() as u64;
        let etag = format!("{:032x}", u128::from_be_bytes(Md5::digest(&content).into()));
        Self { size, etag, modified, metadata, content: Some(content.into()), stored_at: Instant::now() }
    }
}

/// A key, with its size, ETag and time.
pub type Listed = (String, u64, String, i64);

#[derive(Debug, Default)]
pub struct Bucket {
    pub objects: BTreeMap<String, Arc<Object>>,
    synthetic_count: u64,
    synthetic_modified: i64,
}

impl Bucket {
    /// Adds `count` synthetic objects with this modification time.
    pub fn set_synthetic(&mut self, count: u64, modified: i64) {
        self.synthetic_count = count;
        self.synthetic_modified = modified;
    }

    /// Adds `count` real objects. No two have the same content.
    pub fn fill(&mut self, count: u64, size: usize) {
        for number in 0..count {
            let mut content = vec![0; size];
            fastrand::Rng::with_seed(number).fill(&mut content);
            let object = Object::new(content, synthetic::MODIFIED, synthetic::metadata());
            self.objects.insert(synthetic::key(number), Arc::new(object));
        }
    }

    pub fn get(&self, key: &str) -> Option<Arc<Object>> {
        self.objects.get(key).cloned().or_else(|| {
            let number = synthetic::first(self.synthetic_count, |other| other >= key);
            (number < self.synthetic_count && synthetic::key(number) == key).then(|| {
                let (size, etag) = synthetic::version(number);
                let modified = self.synthetic_modified;
                let metadata = synthetic::metadata();
                Arc::new(Object { size, etag, modified, metadata, content: None, stored_at: Instant::now() })
            })
        })
    }

    /// Up to `max` keys that have the prefix and follow `after`, in order.
    pub fn list(&self, prefix: &str, after: &str, max: usize) -> Vec<Listed> {
        let from = if prefix > after { Bound::Included(prefix) } else { Bound::Excluded(after) };
        let real = self.objects.range::<str, _>((from, Bound::Unbounded));
        let real = real.map(|(key, object)| (key.clone(), object.size, object.etag.clone(), object.modified));
        let first = synthetic::first(self.synthetic_count, |key| key > after && key >= prefix);
        let generated = (first..self.synthetic_count).map(|number| {
            let (size, etag) = synthetic::version(number);
            (synthetic::key(number), size, etag, self.synthetic_modified)
        });
        let mut page: Vec<Listed> = real.take(max).chain(generated.take(max)).collect();
        page.retain(|listed| listed.0.starts_with(prefix));
        page.sort();
        page.truncate(max);
        page
    }

    /// Fails unless it has exactly the real objects of `source`, byte for byte.
    pub fn check_copy_of(&self, source: &Self) -> anyhow::Result<()> {
        for (key, object) in &source.objects {
            let copy = self.objects.get(key).with_context(|| format!("the destination lacks '{key}'"))?;
            ensure!(copy.content == object.content, "the copy of '{key}' has other content");
        }
        let extra = self.objects.len() - source.objects.len();
        ensure!(extra == 0, "the destination has {extra} objects that the source lacks");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_merge_real_and_synthetic_keys() {
        let mut bucket = Bucket::default();
        bucket.set_synthetic(2500, 0);
        let real = ["a".to_owned(), synthetic::key(1200) + ".new", "z".to_owned()];
        bucket.objects.extend(real.clone().map(|key| (key, Arc::new(Object::new(Vec::new(), 0, Vec::new())))));
        let mut expected: Vec<_> = (0..2500).map(synthetic::key).chain(real).collect();
        expected.sort();
        for prefix in ["", "site-0000/sensor-01/", "z", "y"] {
            let mut keys: Vec<String> = Vec::new();
            while let page @ [_, ..] = &bucket.list(prefix, keys.last().map_or("", String::as_str), 700)[..] {
                keys.extend(page.iter().map(|listed| listed.0.clone()));
            }
            assert!(keys.iter().eq(expected.iter().filter(|key| key.starts_with(prefix))), "{prefix}");
        }
        assert!(expected.iter().all(|key| bucket.get(key).is_some()) && bucket.get(&synthetic::key(2500)).is_none());
    }

    #[test]
    fn a_missing_altered_or_extra_copy_fails_the_check() {
        let filled = |count, size| {
            let mut bucket = Bucket::default();
            bucket.fill(count, size);
            bucket
        };
        let passes = |count, size| filled(count, size).check_copy_of(&filled(3, 8)).is_ok();
        assert_eq!([passes(3, 8), passes(2, 8), passes(3, 9), passes(4, 8)], [true, false, false, false]);
    }
}
