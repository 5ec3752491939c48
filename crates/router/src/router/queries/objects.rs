//! Pages through the objects that this node knows, and through those that failed.

use std::time::Duration;

use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::catalog::CatalogEntry;
use rhio_core::object::ObjectKey;

use crate::objects::context::Context;
use crate::objects::failures::ObjectFailure;
use crate::objects::publication::BucketPublication;
use crate::objects::subscription::BucketSubscription;
use crate::status::diagnostic::Diagnostic;

/// How long a subscription's worker may take to reply.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// An object in a catalog.
#[derive(Debug)]
pub struct ObjectInfo {
    /// The local bucket.
    pub bucket: String,
    /// Its local key; the author's if that would be too long.
    pub key: ObjectKey,
    /// `None` when its author cannot read it.
    pub hash: Option<BlobHash>,
    /// Its size in bytes.
    pub size: u64,
    /// Who published it.
    pub author: PublicKey,
    /// Whether the local bucket has it.
    pub is_stored: bool,
    /// Why the local bucket does not have it.
    pub failure: Option<Diagnostic>,
    /// Why its author cannot read it.
    pub unreadable: Option<String>,
}

/// Objects of published buckets come first.
#[derive(Debug, Default)]
pub struct ObjectPage {
    /// The objects.
    pub objects: Vec<ObjectInfo>,
    /// The next page's cursor; `None` at the end.
    pub next: Option<String>,
}

/// Whether this has the form of [`ObjectPage::next`].
pub fn is_object_cursor(cursor: &str) -> bool {
    parse_cursor(cursor).is_some()
}

/// The index of the publication or subscription, and the position in it.
fn parse_cursor(cursor: &str) -> Option<(usize, usize)> {
    let (entry, from) = cursor.split_once('.')?;
    Some((entry.parse().ok()?, from.parse().ok()?))
}

pub async fn page(cx: &Context, bucket: Option<&str>, cursor: Option<&str>, max: usize) -> Option<ObjectPage> {
    let (mut entry, mut from) = cursor.map_or(Some((0, 0)), parse_cursor)?;
    let (published, subscribed) = (cx.registry.publications(), cx.registry.subscriptions());
    let (entries, is_wanted) = (published.len() + subscribed.len(), |name| bucket.is_none_or(|wanted| wanted == name));
    let mut objects = Vec::new();
    while objects.len() < max && entry < entries {
        let left = max - objects.len();
        let subscription = entry.checked_sub(published.len()).and_then(|index| subscribed.get(index));
        let (page, next) = match (published.get(entry), subscription) {
            (Some(of), _) if is_wanted(of.bucket.name()) => published_page(of, cx.me, from, left),
            (_, Some(of)) if is_wanted(of.bucket.name()) => subscribed_page(of, from, left).await?,
            _ => (Vec::new(), None),
        };
        objects.extend(page);
        (entry, from) = next.map_or((entry + 1, 0), |next| (entry, next));
    }
    Some(ObjectPage { objects, next: (entry < entries).then(|| format!("{entry}.{from}")) })
}

type Page = (Vec<ObjectInfo>, Option<usize>);

fn published_page(publication: &BucketPublication, author: PublicKey, from: usize, max: usize) -> Page {
    let (page, next) = publication.inventory().page(from, max);
    let describe = |entry| match entry {
        CatalogEntry::Put(put) => Some(ObjectInfo {
            bucket: publication.bucket.name().to_owned(),
            key: put.key,
            hash: Some(put.hash),
            size: put.size,
            author,
            is_stored: true,
            failure: None,
            unreadable: None,
        }),
        _ => None,
    };
    (page.into_iter().filter_map(describe).collect(), next)
}

async fn subscribed_page(subscription: &BucketSubscription, from: usize, max: usize) -> Option<Page> {
    let (page, next) = tokio::time::timeout(QUERY_TIMEOUT, subscription.queries.page(from, max)).await.ok()??;
    let objects = page.into_iter().map(|listed| ObjectInfo {
        bucket: subscription.bucket.name().to_owned(),
        failure: subscription.failures.get(listed.key.as_str()).filter(|_| !listed.here),
        key: subscription.keys.local(&listed.key).unwrap_or(listed.key),
        hash: listed.hash,
        size: listed.size,
        author: subscription.author,
        is_stored: listed.here,
        unreadable: listed.unread,
    });
    Some((objects.collect(), next))
}

pub fn failures(cx: &Context, id: &str, after: Option<&str>, max: usize) -> Option<Vec<ObjectFailure>> {
    let (published, subscribed) = (cx.registry.publications(), cx.registry.subscriptions());
    let published = published.iter().map(|entry| (&entry.status, &entry.failures));
    let mut all = published.chain(subscribed.iter().map(|entry| (&entry.status, &entry.failures)));
    all.find(|(status, _)| status.id() == id).map(|(_, failures)| failures.list(after, max))
}
