//! Counts the objects of a bucket: from its stored catalog, or by a listing with a time limit.

use std::fs;
use std::io;
use std::path::Path;

use rhio_blobs::bucket::Bucket;
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::keys::KeyFilter;
use rhio_nats::state::catalog_sizes::CatalogSize;
use tokio::time::{Instant, timeout_at};

use super::estimate::{Basis, Contents, TYPICAL_KEY_LEN, TYPICAL_METADATA_LEN, total_tree_bytes, tree_bytes};

/// The contents according to the largest stored epoch of a bucket's catalog. A newer one may be incomplete.
pub(super) fn of_catalog(catalogs: &[CatalogSize], bucket: &str) -> Option<Contents> {
    let epochs = catalogs.iter().filter(|catalog| catalog.bucket == bucket);
    let CatalogSize { total, sample, .. } = epochs.max_by_key(|catalog| catalog.total.items)?;
    let mut puts = 0;
    let mut key_len = 0;
    let mut metadata_len = 0;
    for entry in sample {
        let CatalogEntry::Put(put) = entry else { continue };
        let attributes: usize = put.attributes.iter().map(|(name, value)| 4 + name.len() + value.len()).sum();
        puts += 1;
        key_len += put.key.as_str().len() as u64;
        metadata_len += (put.etag.len() + attributes) as u64;
    }
    // One entry marks the end of the snapshot.
    let objects = total.items.saturating_sub(1);
    Some(Contents {
        basis: Basis::Catalog,
        objects,
        excluded: 0,
        key_len: key_len.checked_div(puts).unwrap_or(TYPICAL_KEY_LEN),
        metadata_len: metadata_len.checked_div(puts).unwrap_or(TYPICAL_METADATA_LEN),
        bytes: total.bytes,
        tree_bytes: total_tree_bytes(objects, total.bytes),
    })
}

/// The better of two counts. A catalog that is still being written can have fewer objects than a partial listing.
pub(super) fn best(catalog: Option<Contents>, listed: Option<Contents>) -> Option<Contents> {
    match (catalog, listed) {
        (Some(catalog), Some(listed)) if listed.basis == Basis::Listing || listed.objects > catalog.objects => {
            Some(Contents { metadata_len: catalog.metadata_len, ..listed })
        }
        _ => catalog.or(listed),
    }
}

/// The sums of a listing.
#[derive(Default)]
struct Tally {
    objects: u64,
    excluded: u64,
    key_bytes: u64,
    bytes: u64,
    tree_bytes: u64,
}

impl Tally {
    fn add(&mut self, filter: &KeyFilter, key: &str, size: u64) {
        if !filter.admits(key) {
            self.excluded += 1;
            return;
        }
        self.objects += 1;
        self.key_bytes += key.len() as u64;
        self.bytes = self.bytes.saturating_add(size);
        self.tree_bytes = self.tree_bytes.saturating_add(tree_bytes(size));
    }

    fn contents(self, basis: Basis) -> Contents {
        let Self { objects, excluded, key_bytes, bytes, tree_bytes } = self;
        let key_len = key_bytes.checked_div(objects).unwrap_or(TYPICAL_KEY_LEN);
        Contents { basis, objects, excluded, key_len, metadata_len: TYPICAL_METADATA_LEN, bytes, tree_bytes }
    }
}

/// Lists until the deadline, an error, or a page after which `is_enough` holds. `None` if the first page fails.
pub(super) async fn list(
    bucket: &dyn Bucket,
    filter: &KeyFilter,
    deadline: Instant,
    is_enough: impl Fn() -> bool,
) -> Option<Contents> {
    let mut tally = Tally::default();
    let mut cursor: Option<String> = None;
    while let Ok(Ok(page)) = timeout_at(deadline, bucket.list(cursor.as_deref())).await {
        for object in &page.objects {
            tally.add(filter, object.key.as_str(), object.size);
        }
        cursor = page.next;
        if cursor.is_none() {
            return Some(tally.contents(Basis::Listing));
        }
        if is_enough() {
            break;
        }
    }
    cursor.map(|_| tally.contents(Basis::PartialListing))
}

/// Like [`list`] for a folder, which is not opened as a bucket: that would delete a running daemon's temporary files.
/// Blocks.
pub(super) fn walk(folder: &Path, filter: &KeyFilter, deadline: Instant) -> Option<Contents> {
    fs::read_dir(folder).ok()?;
    let mut tally = Tally::default();
    let basis = match visit(folder, "", filter, deadline, &mut tally) {
        Ok(()) => Basis::Listing,
        Err(_) => Basis::PartialListing,
    };
    Some(tally.contents(basis))
}

/// Follows no link, so the longest path bounds the depth. Fails at the deadline, or at a folder that it cannot read.
fn visit(folder: &Path, parent: &str, filter: &KeyFilter, deadline: Instant, tally: &mut Tally) -> io::Result<()> {
    for entry in fs::read_dir(folder)? {
        if Instant::now() >= deadline {
            return Err(io::ErrorKind::TimedOut.into());
        }
        let entry = entry?;
        // It was deleted in the meantime.
        let Ok(metadata) = entry.metadata() else { continue };
        let key = format!("{parent}{}", entry.file_name().to_string_lossy());
        let below = format!("{key}/");
        if metadata.is_file() {
            tally.add(filter, &key, metadata.len());
        } else if metadata.is_dir() && (below.starts_with(&filter.prefix) || filter.prefix.starts_with(&below)) {
            visit(&entry.path(), &below, filter, deadline, tally)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_walk_counts_the_published_files_until_its_deadline() {
        let root = tempfile::tempdir().unwrap();
        for key in ["a/b/1", "a/b/c/2", "a/3", "d/4"] {
            let path = root.path().join(key);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "abc").unwrap();
        }
        let filter = KeyFilter { prefix: "a/b/".into(), ..KeyFilter::default() };
        let later = Instant::now() + Duration::from_secs(600);
        let found = walk(root.path(), &filter, later).unwrap();
        assert_eq!((found.basis, found.objects, found.bytes, found.key_len), (Basis::Listing, 2, 6, 6));
        assert_eq!(walk(root.path(), &filter, Instant::now()).unwrap().basis, Basis::PartialListing);
        assert_eq!(walk(&root.path().join("missing"), &filter, later), None);
    }

    #[test]
    fn a_listing_replaces_the_catalog_if_it_is_complete_or_larger() {
        let counted = |basis, objects| Some(Tally { objects, ..Tally::default() }.contents(basis));
        let catalog = counted(Basis::Catalog, 2000);
        assert_eq!(best(catalog, counted(Basis::PartialListing, 1000)), catalog);
        assert_eq!(best(catalog, None), catalog);
        for listed in [counted(Basis::Listing, 900), counted(Basis::PartialListing, 3000)] {
            assert_eq!(best(catalog, listed), listed);
            assert_eq!(best(None, listed), listed);
        }
    }
}
