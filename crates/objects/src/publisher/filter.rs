//! Applies a publication's `prefix`, `include` and `exclude` to listing pages. It also leaves out rhio's probe objects, and side
//! files: the metadata objects of the original rhio, this project's predecessor. `KeyFilter::admits` rejects those.
//!
//! A page's `hidden` names are links and unreadable folders, below which absent keys must not count as deleted.

use std::collections::BTreeSet;

use rhio_blobs::bucket::{Listed, Page, Skipped};
use rhio_core::object::keys::{KeyFilter, KeyPatterns};
use rhio_core::object::{SIDE_FILE_FOLDER, is_side_file};
use rhio_objects_proto::moves;
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_objects_proto::publisher::scan::ScanScheduler;

use crate::bucket::probe::is_probe;

/// Whether the catalog, which subscribers read, may contain this key. That includes the folders above the prefix, which
/// can hide published objects and whose names the prefix discloses anyway.
pub(super) fn catalog_may_contain(filter: &KeyFilter, key: &str) -> bool {
    filter.admits(key) || (key.ends_with('/') && filter.may_admit_below(key))
}

/// An excluded object of a page that has no published one. It proves that the bucket is not empty, so that the deletion
/// of the last published object is not mistaken for a lost bucket.
pub(super) fn excluded_sample(filter: &KeyFilter, page: &Page) -> Option<Listed> {
    let has_published = page.objects.iter().any(|listed| filter.admits(listed.key.as_str()));
    page.objects.first().filter(|_| !has_published).cloned()
}

pub(super) fn has_side_files(page: &Page) -> bool {
    page.objects.iter().any(|listed| is_side_file(listed.key.as_str()))
}

pub(super) fn page(filter: &KeyFilter, mut page: Page) -> Page {
    // Earlier releases published side files. Their subscribers delete what is no longer listed, unless its folder is
    // hidden.
    if has_side_files(&page) {
        page.hidden.push(SIDE_FILE_FOLDER.trim_end_matches('/').to_owned());
    }
    page.objects.retain(|listed| filter.admits(listed.key.as_str()) && !is_probe(&listed.key));
    let files = non_folders(&page.skipped);
    let is_published = |name: &String| {
        let is_unselected_file = files.contains(name) && !filter.selects(name);
        !is_unselected_file && catalog_may_contain(filter, &format!("{name}/"))
    };
    let (hidden, unpublished): (Vec<_>, Vec<_>) = page.hidden.into_iter().partition(is_published);
    page.hidden = hidden;
    // `skipped` names the entries that cannot be replicated, for this node's status only. The names may be truncated,
    // so they are not compared with the prefix, which the bucket's listing has applied.
    page.skipped.retain(|skipped| !filter.exclude.matches(&skipped.name) && !unpublished.contains(&skipped.name));
    page.skipped.retain(|skipped| skipped.why.may_be_folder() || filter.selects(&skipped.name));
    page.skipped.retain(|skipped| !is_side_file(&skipped.name));
    page
}

/// The skipped entries that have nothing below them.
fn non_folders(skipped: &[Skipped]) -> BTreeSet<&String> {
    skipped.iter().filter(|entry| !entry.why.may_be_folder()).map(|file| &file.name).collect()
}

/// Records a page's hidden paths. One whose name `skipped` has truncated or escaped counts as a folder.
pub(super) fn hide(scheduler: &mut ScanScheduler, inventory: &mut Inventory, hidden: &[String], skipped: &[Skipped]) {
    let files = non_folders(skipped);
    for name in hidden {
        scheduler.hide_path(inventory, name, !files.contains(name));
    }
}

/// The id by which the catalog names a filter; `None` for one that admits every key. It is a keyed hash, so that
/// readers cannot guess the patterns.
pub(super) fn scope(filter: &KeyFilter, secret: &[u8; 32]) -> Option<String> {
    if *filter == KeyFilter::default() {
        return None;
    }
    let mut hasher = blake3::Hasher::new_derive_key("rhio catalog scope 1");
    hasher.update(secret);
    // No pattern starts with `!`, so the lists cannot be confused, and a filter without `include` keeps its id.
    let included = sorted(&filter.include).map(|pattern| format!("!{pattern}"));
    for text in [filter.prefix.clone()].into_iter().chain(sorted(&filter.exclude).cloned()).chain(included) {
        hasher.update(&(text.len() as u64).to_be_bytes()).update(text.as_bytes());
    }
    let id = hasher.finalize().to_hex().to_string();
    Some(if filter.has_moves { moves::scope(&id) } else { id })
}

fn sorted(patterns: &KeyPatterns) -> impl Iterator<Item = &String> {
    BTreeSet::from_iter(patterns.patterns()).into_iter()
}
