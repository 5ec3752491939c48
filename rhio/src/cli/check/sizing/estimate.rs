//! Estimates the memory, disk, state stream and S3 requests of one publication or subscription of a bucket. No IO.

use std::time::Duration;

use rhio_objects_proto::publisher::polling;
use rhio_objects_proto::publisher::polling::{Polling, RESCAN_BATCH};
use serde::Serialize;

/// The key length at which the next two figures apply, and that is assumed without a sample.
pub(super) const TYPICAL_KEY_LEN: u64 = 40;
/// Bytes per object in an index file at its largest: at a subscriber with every object pending.
const INDEX_BYTES: u64 = 500;
/// Bytes per object in an index that is kept in memory because the disk is unusable.
const FALLBACK_BYTES: u64 = 260;
/// Bytes in an index per byte of a key. It is stored twice, and random inserts fill pages to two thirds.
const KEY_WEIGHT: u64 = 3;
/// What an index file takes besides its objects: its tables' roots, and the pages of the previous commit.
const INDEX_BASE: u64 = 1 << 20;
/// While an author writes a new epoch from a listing, it also has an index of the old one.
const AUTHOR_INDEXES: u64 = 2;
/// What an entry with ten million objects adds to the process at its peak: caches, queues and the open transaction.
const ENTRY_MEMORY: u64 = 64 << 20;

/// An encoded put without its key, ETag and attributes: tag, hash, size, time and three lengths.
const PUT_BYTES: u64 = 48;
/// An ETag and a content type, which is assumed without a stored catalog.
pub(super) const TYPICAL_METADATA_LEN: u64 = 74;
/// A full operation has 32 KiB of entries. Its header and NATS's framing add about a 32nd.
const FRAMING_RATIO: u64 = 32;
/// A catalog is compacted at twice its objects plus this many entries. The new epoch then adds one entry per object.
const COMPACTION_SLACK: u64 = 10_000;

/// A hash tree has 64 bytes for each leaf but one, and takes whole blocks.
const TREE_LEAF: u64 = 16 * 1024;
const TREE_NODE: u64 = 64;
const DISK_BLOCK: u64 = 4096;

const PAGE_OBJECTS: u64 = 1000;
const MONTH: Duration = Duration::from_secs(31 * 24 * 3600);
/// More listings than the polling interval needs to reach its limit.
const SETTLING_LISTINGS: usize = 16;

/// Where an object count comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Basis {
    /// Exact.
    Listing,
    /// A lower bound.
    PartialListing,
    /// The catalog's entries, of which up to half are obsolete.
    Catalog,
}

/// What is known of the objects of one entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Contents {
    pub basis: Basis,
    pub objects: u64,
    /// Keys under the prefix that are listed but not published.
    pub excluded: u64,
    /// The mean, in bytes.
    pub key_len: u64,
    /// The mean of the ETag and the encoded attributes, in bytes.
    pub metadata_len: u64,
    /// The objects' total size.
    pub bytes: u64,
    /// The total size of their hash trees.
    pub tree_bytes: u64,
}

impl Contents {
    /// The fewest objects that agree with the count.
    pub fn min_objects(&self) -> u64 {
        match self.basis {
            Basis::Listing | Basis::PartialListing => self.objects,
            Basis::Catalog => self.objects.saturating_sub(COMPACTION_SLACK) / 2,
        }
    }

    /// The size of a catalog with this many entries in the state stream.
    pub fn catalog_bytes(&self, entries: u64) -> u64 {
        let bytes = entries.saturating_mul(PUT_BYTES + self.key_len + self.metadata_len);
        bytes.saturating_add(bytes / FRAMING_RATIO)
    }

    /// Scales a figure per object from the typical key length to this one.
    fn index_bytes(&self, typical: u64) -> u64 {
        self.objects.saturating_mul(typical - KEY_WEIGHT * TYPICAL_KEY_LEN + KEY_WEIGHT * self.key_len)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Author,
    Subscriber,
    /// A subscription without a local bucket.
    CatalogOnly,
}

/// The settings that the figures depend on.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// The buckets are on an S3 server, not in folders.
    pub is_s3: bool,
    pub poll_interval: Option<Duration>,
    pub has_events: bool,
    pub blobs_max_size: u64,
}

/// The `estimate` of a finding in `rhio check --json`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) struct Estimate {
    pub objects: u64,
    pub basis: Basis,
    pub memory_bytes: u64,
    pub memory_without_disk_bytes: u64,
    pub index_bytes: u64,
    pub index_peak_bytes: u64,
    pub hash_tree_bytes: u64,
    /// At the end of a compaction, for one stream replica.
    pub state_peak_bytes: u64,
    /// In 31 days without a change.
    pub monthly_list_requests: u64,
    pub monthly_head_requests: u64,
}

pub(super) fn estimate(contents: &Contents, role: Role, settings: &Settings) -> Estimate {
    let index_bytes = contents.index_bytes(INDEX_BYTES).saturating_add(INDEX_BASE);
    let fallback_bytes = contents.index_bytes(FALLBACK_BYTES);
    let indexes = if role == Role::Author { AUTHOR_INDEXES } else { 1 };
    // A small bucket does not fill the caches.
    let memory_bytes = index_bytes.min(ENTRY_MEMORY);
    let tree_bytes = match role {
        Role::Author => contents.tree_bytes,
        // It keeps the trees of large objects only, where rounding does not matter.
        Role::Subscriber => contents.tree_bytes.min(contents.bytes / (TREE_LEAF / TREE_NODE)),
        Role::CatalogOnly => 0,
    };
    let requests = idle_requests(contents, role, settings);
    Estimate {
        objects: contents.objects,
        basis: contents.basis,
        memory_bytes,
        memory_without_disk_bytes: memory_bytes.saturating_add(fallback_bytes.saturating_mul(indexes)),
        index_bytes,
        index_peak_bytes: index_bytes.saturating_mul(indexes),
        hash_tree_bytes: tree_bytes.min(settings.blobs_max_size),
        state_peak_bytes: contents.catalog_bytes(contents.objects.saturating_mul(3).saturating_add(COMPACTION_SLACK)),
        monthly_list_requests: requests.lists,
        monthly_head_requests: requests.heads,
    }
}

/// The disk space of one object's hash tree.
pub(super) fn tree_bytes(size: u64) -> u64 {
    (size.div_ceil(TREE_LEAF).saturating_sub(1) * TREE_NODE).next_multiple_of(DISK_BLOCK)
}

/// The disk space of the hash trees of objects of which only the number and the total size are known.
pub(super) fn total_tree_bytes(objects: u64, bytes: u64) -> u64 {
    let of_mean_size = tree_bytes(bytes.checked_div(objects).unwrap_or(0)).saturating_mul(objects);
    of_mean_size.max(bytes / (TREE_LEAF / TREE_NODE))
}

#[derive(Default)]
struct Requests {
    lists: u64,
    heads: u64,
}

/// An upper bound, because it assumes that a listing takes no time.
fn idle_requests(contents: &Contents, role: Role, settings: &Settings) -> Requests {
    if !settings.is_s3 || role == Role::CatalogOnly {
        return Requests::default();
    }
    // A health check is a short listing, unless there was a recent one.
    let check_interval = polling::check_interval(Some(polling::max_check_age(settings.poll_interval)));
    if role == Role::Subscriber {
        return Requests { lists: times(MONTH, check_interval), heads: 0 };
    }
    let pages = contents.objects.saturating_add(contents.excluded).div_ceil(PAGE_OBJECTS).max(1);
    let mut polling = Polling::new(settings.poll_interval).with_notifications(settings.has_events);
    let delays = std::iter::repeat_with(|| polling.on_listed(pages.try_into().unwrap_or(u32::MAX)));
    let delay = delays.take(SETTLING_LISTINGS).max().unwrap_or_default();
    let listings = times(MONTH, delay);
    let checks = times(delay.saturating_sub(Duration::from_millis(1)), check_interval);
    Requests {
        lists: listings.saturating_mul(pages.saturating_add(checks)),
        heads: listings.saturating_mul(contents.objects.min(RESCAN_BATCH as u64)),
    }
}

/// How many whole intervals fit into a period.
fn times(period: Duration, interval: Duration) -> u64 {
    (period.as_millis() / interval.as_millis().max(1)).try_into().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use rhio_core::id::{BlobHash, LogId};
    use rhio_core::log::body::{Body, BodyContent};
    use rhio_core::log::catalog::{Catalog, CatalogEntry, Put};
    use rhio_core::log::operation::Operation;
    use rhio_core::log::total::Total;
    use rhio_core::object::{Attributes, ObjectKey};

    use super::*;

    const S3: Settings = Settings { is_s3: true, poll_interval: None, has_events: false, blobs_max_size: 10 << 30 };

    fn contents(objects: u64) -> Contents {
        let bytes = objects.saturating_mul(100 << 10);
        Contents {
            basis: Basis::Listing,
            objects,
            excluded: 0,
            key_len: TYPICAL_KEY_LEN,
            metadata_len: 32,
            bytes,
            tree_bytes: total_tree_bytes(objects, bytes),
        }
    }

    #[test]
    fn the_index_grows_with_objects_and_keys_but_memory_does_not() {
        let large = estimate(&contents(10_000_000), Role::Author, &S3);
        assert_eq!(large.index_bytes, 10_000_000 * INDEX_BYTES + INDEX_BASE);
        assert_eq!(large.memory_bytes, estimate(&contents(50_000_000), Role::Author, &S3).memory_bytes);
        assert_eq!(large.memory_without_disk_bytes - large.memory_bytes, 10_000_000 * FALLBACK_BYTES * AUTHOR_INDEXES);
        let long_keys = Contents { key_len: TYPICAL_KEY_LEN + 100, ..contents(10_000_000) };
        assert_eq!(estimate(&long_keys, Role::Author, &S3).index_bytes - large.index_bytes, 3_000_000_000);
    }

    #[test]
    fn a_small_index_of_random_keys_is_not_underestimated() {
        // Such an index was measured at 3.2 MiB.
        let random = Contents { key_len: 197, ..contents(3000) };
        assert!(estimate(&random, Role::Author, &S3).index_bytes > 3300 << 10);
    }

    #[test]
    fn ten_million_objects_fit_the_default_budget_of_the_chart_and_the_operator() {
        assert!(estimate(&contents(10_000_000), Role::Author, &S3).index_peak_bytes < 10 << 30);
    }

    #[test]
    fn hash_trees_take_whole_blocks_up_to_the_cache_size() {
        let sizes = [0, 16 << 10, (16 << 10) + 1, 1 << 20, 1 << 30].map(tree_bytes);
        assert_eq!(sizes, [0, 0, 4096, 4096, 4 << 20]);
        let trees = |objects, role| estimate(&contents(objects), role, &S3).hash_tree_bytes;
        assert_eq!(trees(1000, Role::Author), 1000 * 4096);
        assert_eq!(trees(10_000_000, Role::Author), S3.blobs_max_size);
        assert_eq!(trees(1000, Role::CatalogOnly), 0);
    }

    #[test]
    fn the_catalog_size_agrees_with_a_signed_operation() {
        let put = |number: u32| Put {
            key: ObjectKey::new(format!("{number:040}")).unwrap(),
            hash: BlobHash::from_bytes([1; 32]),
            size: 100 << 10,
            modified: 1_800_000_000_000,
            etag: "e".repeat(32),
            attributes: Attributes::default(),
        };
        let mut waiting: VecDeque<_> = (0..1000).map(put).map(CatalogEntry::Put).collect();
        let catalog = Catalog::take(&mut waiting).unwrap();
        let estimated = contents(0).catalog_bytes(catalog.entries().len() as u64);
        let key = p2panda_core::SigningKey::from_bytes(&[1; 32]);
        let body = Body { before: Total::default(), content: BodyContent::Bucket(catalog) };
        let signed = Operation::sign(&key, LogId::from_bytes([2; 32]), None, 1, body).raw().len() as u64;
        assert!(signed <= estimated && estimated < signed + signed / 20, "{estimated} for {signed}");

        let peak = estimate(&contents(1_000_000), Role::Subscriber, &S3).state_peak_bytes;
        assert_eq!(peak, contents(0).catalog_bytes(3_010_000));
    }

    #[test]
    fn requests_follow_the_polling_interval() {
        let requests = |objects, role, settings: Settings| {
            let estimate = estimate(&contents(objects), role, &settings);
            [estimate.monthly_list_requests, estimate.monthly_head_requests]
        };
        let fixed = Settings { poll_interval: Some(Duration::from_secs(5)), ..S3 };
        // A listing every 30 minutes, or every 5 hours with events, and a check every 30 s in between.
        assert_eq!(requests(1_000_000, Role::Author, S3), [1488 * 1059, 14_880]);
        assert_eq!(requests(1_000_000, Role::Author, Settings { has_events: true, ..S3 }), [148 * 1599, 1480]);
        assert_eq!(requests(0, Role::Author, S3), [267_840, 0]);
        assert_eq!(requests(10_000, Role::Author, fixed), [5_356_800, 5_356_800]);
        assert_eq!(requests(1_000_000, Role::Subscriber, S3), [89_280, 0]);
        assert_eq!(requests(1_000_000, Role::Subscriber, fixed), [535_680, 0]);
        assert_eq!(requests(1_000_000, Role::CatalogOnly, S3), [0, 0]);
        assert_eq!(requests(1_000_000, Role::Author, Settings { is_s3: false, ..S3 }), [0, 0]);
    }

    #[test]
    fn totals_that_a_peer_has_signed_do_not_overflow() {
        for role in [Role::Author, Role::Subscriber] {
            assert_eq!(estimate(&contents(u64::MAX), role, &S3).state_peak_bytes, u64::MAX);
        }
        assert!(total_tree_bytes(1, u64::MAX) > 0);
    }
}
