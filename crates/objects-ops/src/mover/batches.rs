//! Forms batches in which the hard links of a file stay together. Deleting one link makes the others new versions, which
//! would each wait for `min_age` again.

use std::collections::VecDeque;

use rhio_objects_proto::publisher::inventory::AgeCursor;

use super::evidence::Candidate;

/// The keys of one audit. They fit into its request even if every character needs an escape.
pub const MAX_BATCH: usize = 160;

/// Objects that move together.
pub type Group = Vec<Candidate>;

/// Groups a page of a folder's files, and returns the cursor of the next page. Links have the same time and ETag, so the
/// files with the last time are left to that page.
pub fn group_links(mut page: Vec<Candidate>, mut next: Option<AgeCursor>) -> (Vec<Group>, Option<AgeCursor>) {
    if let Some((last, _)) = next
        && page.first().is_some_and(|it| it.put.modified < last)
    {
        page.retain(|it| it.put.modified < last);
        next = Some((last, 0));
    }
    page.sort_by(|a, b| (a.put.modified, &a.put.etag).cmp(&(b.put.modified, &b.put.etag)));
    let mut groups = Vec::<Group>::new();
    for candidate in page {
        let is_link = |group: &&mut Group| {
            group.len() < MAX_BATCH && group.first().is_some_and(|it| it.put.etag == candidate.put.etag)
        };
        match groups.last_mut().filter(is_link) {
            Some(group) => group.push(candidate),
            None => groups.push(vec![candidate]),
        }
    }
    (groups, next)
}

/// Takes the first group, and further ones up to `len` objects.
pub fn take(groups: &mut VecDeque<Group>, len: usize) -> Vec<Candidate> {
    let mut batch = Vec::new();
    while let Some(group) = groups.pop_front_if(|group| batch.is_empty() || batch.len() + group.len() <= len) {
        batch.extend(group);
    }
    batch
}
