//! Pages through the objects of all published and subscribed buckets for the API, and through those that failed to
//! replicate.

use std::time::Duration;

use rhio_api::model::{Blob, Obstacle};
use rhio_core::id::PublicKey;
use rhio_core::log::catalog::CatalogEntry;
use rhio_objects::publication::BucketPublication;
use rhio_objects::subscription::BucketSubscription;

use super::status::obstacles;
use crate::Router;

/// How long a subscription's worker may take to reply.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// Objects of published buckets come first.
#[derive(Debug, Default)]
pub struct ObjectPage {
    pub objects: Vec<Blob>,
    /// The next page's cursor; `None` at the end.
    pub next: Option<String>,
}

/// Whether this has the form of [`ObjectPage::next`].
pub fn is_object_cursor(cursor: &str) -> bool {
    parse_cursor(cursor).is_some()
}

#[derive(Default)]
struct Cursor {
    /// An index into the publications, followed by the subscriptions.
    entry: usize,
    from: usize,
}

fn parse_cursor(cursor: &str) -> Option<Cursor> {
    let (entry, from) = cursor.split_once('.')?;
    Some(Cursor { entry: entry.parse().ok()?, from: from.parse().ok()? })
}

impl Router {
    /// The failed objects of the entry with this id, in the order of their keys. `None` if no bucket entry has the id.
    pub fn object_failures(&self, id: &str, after: Option<&str>, max: usize) -> Option<Vec<Obstacle>> {
        let published = self.contexts.objects.registry.publications();
        let subscribed = self.contexts.objects.registry.subscriptions();
        let published = published.iter().map(|entry| (&entry.status, &entry.failures));
        let mut all = published.chain(subscribed.iter().map(|entry| (&entry.status, &entry.failures)));
        all.find(|(status, _)| status.id() == id).map(|(_, failures)| obstacles(failures.list(after, max)))
    }

    /// A page of the known objects, of one local bucket or of all. `None` for an invalid cursor, or if a catalog is
    /// being loaded.
    pub async fn objects(&self, bucket: Option<&str>, cursor: Option<&str>, max: usize) -> Option<ObjectPage> {
        let cx = &self.contexts.objects;
        let Cursor { mut entry, mut from } = cursor.map_or(Some(Cursor::default()), parse_cursor)?;
        let published = cx.registry.publications();
        let subscribed = cx.registry.subscriptions();
        let entries = published.len() + subscribed.len();
        let is_wanted = |name| bucket.is_none_or(|wanted| wanted == name);
        let mut objects = Vec::new();
        while objects.len() < max && entry < entries {
            let left = max - objects.len();
            let subscription = entry.checked_sub(published.len()).and_then(|index| subscribed.get(index));
            let (page, next) = match (published.get(entry), subscription) {
                (Some(of), _) if is_wanted(of.bucket.name()) => published_page(of, cx.me, from, left)?,
                (_, Some(of)) if is_wanted(of.bucket.name()) => subscribed_page(of, from, left).await?,
                _ => (Vec::new(), None),
            };
            objects.extend(page);
            (entry, from) = next.map_or((entry + 1, 0), |next| (entry, next));
        }
        Some(ObjectPage { objects, next: (entry < entries).then(|| format!("{entry}.{from}")) })
    }
}

type Page = (Vec<Blob>, Option<usize>);

fn published_page(publication: &BucketPublication, author: PublicKey, from: usize, max: usize) -> Option<Page> {
    let (page, next) = publication.read_inventory(|inventory| inventory.page(from, max))?;
    let describe = |entry| match entry {
        CatalogEntry::Put(put) => Some(Blob {
            bucket: publication.bucket.name().to_owned(),
            key: put.key.to_string(),
            hash: Some(put.hash.to_string()),
            size: put.size,
            origin: author.to_string(),
            here: true,
            problem: None,
            code: None,
        }),
        _ => None,
    };
    Some((page.into_iter().filter_map(describe).collect(), next))
}

async fn subscribed_page(subscription: &BucketSubscription, from: usize, max: usize) -> Option<Page> {
    let (page, next) = tokio::time::timeout(QUERY_TIMEOUT, subscription.queries.page(from, max)).await.ok()??;
    let objects = page.into_iter().map(|listed| {
        let failure = subscription.failures.get(listed.key.as_str()).filter(|_| !listed.here);
        Blob {
            bucket: subscription.bucket.name().to_owned(),
            // The author's key stands in for a local one that would be too long.
            key: subscription.keys.local(&listed.key).unwrap_or(listed.key).to_string(),
            hash: listed.hash.map(|hash| hash.to_string()),
            size: listed.size,
            origin: subscription.author.to_string(),
            here: listed.here,
            problem: failure.as_ref().map(ToString::to_string).or(listed.unread),
            code: failure.map(|failure| failure.code().to_owned()),
        }
    });
    Some((objects.collect(), next))
}
