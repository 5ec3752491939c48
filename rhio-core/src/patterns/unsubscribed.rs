//! Finds the publications of a peer that the configuration has no subscription for.

use super::listing::{ListedSubject, Listing, Source};
use crate::id::PublicKey;
use crate::settings::patterns::{NODE_VARIABLE, matches};
use crate::settings::router::{PeerRef, Subscribe};
use crate::subject::Filter;

/// The part of `listing` that no entry selects. `name` is this node's name for the author.
///
/// It reads only the configuration, because patterns have not expanded yet when the author has just joined. An entry with a
/// narrower subject or a prefix counts, since the operator chose that part.
pub fn unsubscribed(listing: &Listing, subscribe: &Subscribe, author: PublicKey, name: Option<&str>) -> Listing {
    let is_author = |peer: &PeerRef| match peer {
        PeerRef::Key(key) => *key == author,
        PeerRef::Name(pattern) => name.is_some_and(|name| matches(pattern, name)),
    };
    let for_author = |text: &str| text.replace(NODE_VARIABLE, name.unwrap_or(NODE_VARIABLE));
    let entries = subscribe.nats_subjects.iter().chain(&subscribe.subject_patterns).filter(|it| is_author(&it.author));
    let filters: Vec<_> = entries.filter_map(|entry| Filter::parse(&for_author(entry.subject.as_str())).ok()).collect();
    let has_subject = |subject: &Filter| filters.iter().any(|filter| filter.overlaps(subject));
    let has_stream = |stream: &Source| {
        let mut selectors = subscribe.streams.iter().filter(|it| is_author(&it.author)).map(|entry| &entry.selector);
        selectors.any(|selector| selector.selects(&stream.name) && (selector.is_exact() || !stream.is_queue))
            || stream.subjects.iter().all(has_subject)
    };
    let has_bucket = |bucket: &Source| {
        let mut entries = subscribe.s3_buckets.iter().chain(&subscribe.bucket_patterns);
        entries.any(|entry| is_author(&entry.author) && matches(&for_author(&entry.remote_bucket), &bucket.name))
    };
    let is_of_whole_stream = |listed: &ListedSubject| listing.streams.iter().any(|whole| whole.name == listed.stream);
    let mut rest = listing.clone();
    rest.streams.retain(|stream| !has_stream(stream));
    rest.subjects.retain(|listed| !has_subject(&listed.subject) && !is_of_whole_stream(listed));
    let has_mirror = |name: &str| subscribe.streams.iter().any(|it| is_author(&it.author) && it.selector.selects(name));
    rest.mirrors.streams.retain(|name| !has_mirror(name));
    rest.buckets.retain(|bucket| !has_bucket(bucket));
    rest
}
