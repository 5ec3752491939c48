//! Lists and looks up one bucket for the S3 gateway, from its catalog. A [`Source`] is this node's own publication of
//! the bucket, or a subscription to it.
//!
//! S3 clients take a missing key as proof that it does not exist. So it is an error here if the catalog has not fully
//! arrived, or if the key may be in a hidden folder: one that the author cannot list.

use std::collections::BTreeMap;

use rhio_api::CommandError;
use rhio_core::object::{Attributes, ObjectKey};
use rhio_nats::state::RecordHandle;
use rhio_objects::publication::BucketPublication;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::queries::Entry;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::hidden::HiddenFolders;
use rhio_objects_proto::listing::{Filter, Page};
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_objects_proto::subscriber::replica::CatalogReplica;
use rhio_objects_proto::subscriber::slots::overlap;

use super::{CatalogInfo, CatalogObject, INCOMPLETE, LOADING, MAX_LIMIT, Router, Source, own_entry};

/// Why a catalog cannot respond.
enum Gap {
    /// Completes the sentence "the catalog …".
    Catalog(&'static str),
    /// The response depends on the contents of this hidden folder.
    Hidden(String),
}

impl CatalogInfo {
    fn gap_error(&self, source: &Source, gap: Gap) -> CommandError {
        let Self { node, bucket, .. } = self;
        match gap {
            Gap::Catalog(reason) => self.unavailable(source, reason),
            Gap::Hidden(folder) => CommandError::unavailable(format!(
                "the contents of '{folder}' in '{node}/{bucket}' are unknown: it is a symbolic link, or a folder that \
                 the author cannot read; replace it with a regular file or a readable folder, or add it to the \
                 publication's 'exclude'; see `rhio status` on node '{node}'"
            )),
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct BucketQuery {
    /// The author, as [`Router::resolve_node`] reads it.
    pub node: String,
    /// The author's bucket.
    pub bucket: String,
    pub prefix: String,
    /// Groups keys into common prefixes, as in S3.
    pub delimiter: Option<String>,
    /// The key or common prefix to start after.
    pub after: Option<String>,
    /// The maximum number of objects and prefixes, capped at 10,000. With 0, the query only checks that the catalog is
    /// complete.
    pub limit: usize,
    /// Fills [`BucketPage::attributes`].
    pub with_attributes: bool,
}

/// One page of a bucket, sorted by key.
#[derive(Clone, Debug, Default)]
pub struct BucketPage {
    /// The objects, including those that the author cannot read.
    pub objects: Vec<CatalogObject>,
    /// The metadata and tags of the readable objects, if the query requests them.
    pub attributes: BTreeMap<ObjectKey, Attributes>,
    pub prefixes: Vec<String>,
    /// The page's last name, if more follow.
    pub next: Option<String>,
}

fn unreadable(key: &ObjectKey, size: u64) -> Entry {
    Entry { key: key.clone(), known: None, size, is_stored: false }
}

fn require(condition: bool, otherwise: &'static str) -> Result<(), Gap> {
    if condition { Ok(()) } else { Err(Gap::Catalog(otherwise)) }
}

fn read_own<T>(publication: &BucketPublication, query: impl FnOnce(&Inventory) -> T) -> Result<T, Gap> {
    publication.read_inventory(query).ok_or(Gap::Catalog(LOADING))
}

/// Reads a subscription's catalog. Whether the author refuses this node is known only once that has loaded.
async fn read<T: Send + 'static>(
    subscription: &BucketSubscription,
    query: impl FnOnce(&CatalogReplica<RecordHandle>) -> T + Send + 'static,
) -> Result<T, Gap> {
    let response = super::read(subscription, query).await.map_err(Gap::Catalog)?;
    require(!subscription.status.is_denied(), "is not published to this node").map(|()| response)
}

/// Fails unless a key that the catalog lacks is certain not to exist.
fn confirm_absent(key: &ObjectKey, is_complete: bool, hidden: &HiddenFolders) -> Result<(), Gap> {
    require(is_complete, INCOMPLETE)?;
    // A hidden path may be a file as well as a folder.
    hidden.covering(&format!("{key}/")).map_or(Ok(()), |folder| Err(Gap::Hidden(folder.to_owned())))
}

impl Source {
    async fn check_complete(&self) -> Result<(), Gap> {
        let is_complete = match self {
            Self::Own(publication) => read_own(publication, Inventory::is_complete)?,
            Self::Subscribed(subscription) => read(subscription, CatalogReplica::<RecordHandle>::is_complete).await?,
        };
        require(is_complete, INCOMPLETE)
    }

    /// Adds this source's objects to the page. `fill_hidden` fails if the page would need a hidden folder's contents.
    async fn list_complete(&self, mut page: Page<Entry>) -> Result<Page<Entry>, Gap> {
        match self {
            Self::Own(publication) => read_own(publication, |inventory| {
                require(inventory.is_complete(), INCOMPLETE)?;
                page.fill_hidden(inventory.hidden()).map_err(Gap::Hidden)?;
                inventory.list(&mut page, own_entry);
                inventory.list_unread(&mut page, unreadable);
                Ok(page)
            })?,
            Self::Subscribed(subscription) => {
                let list = move |replica: &CatalogReplica<RecordHandle>| -> Result<Page<Entry>, Gap> {
                    require(replica.is_complete(), INCOMPLETE)?;
                    page.fill_hidden(replica.hidden()).map_err(Gap::Hidden)?;
                    replica.plan.list(&mut page, |object| object.into());
                    Ok(page)
                };
                read(subscription, list).await?
            }
        }
    }

    async fn get_or_confirm_absent(&self, key: ObjectKey) -> Result<Option<Entry>, Gap> {
        match self {
            Self::Own(publication) => {
                read_own(publication, |inventory| match (inventory.get(&key), inventory.unread_size(&key)) {
                    (Some(known), _) => Ok(Some(own_entry(&key, known))),
                    (None, Some(size)) => Ok(Some(unreadable(&key, size))),
                    (None, None) => confirm_absent(&key, inventory.is_complete(), inventory.hidden()).map(|()| None),
                })?
            }
            Self::Subscribed(subscription) => {
                let get = move |replica: &CatalogReplica<RecordHandle>| match replica.plan.live_object(&key) {
                    Some(object) => Ok(Some(Entry::from(object))),
                    None => confirm_absent(&key, replica.is_complete(), replica.hidden()).map(|()| None),
                };
                read(subscription, get).await?
            }
        }
    }
}

impl Router {
    /// A bucket's catalog, and the sources whose prefix passes `is_wanted`. Fails while the author refuses this node.
    fn bucket_sources(
        &self,
        node: &str,
        bucket: &str,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<(CatalogInfo, Vec<Source>), CommandError> {
        let found = self.catalogs(Some(node), Some(bucket))?.pop();
        let (info, mut sources) =
            found.ok_or_else(|| CommandError::not_found(format!("no bucket '{node}/{bucket}'")))?;
        if let Some(denial) = sources.iter().find_map(|source| info.denial(source)) {
            return Err(denial);
        }
        sources.retain(|source| is_wanted(source.prefix()));
        Ok((info, sources))
    }

    /// A page of one bucket, as far as this node publishes or subscribes to it.
    ///
    /// Fails with `NotFound` for an unknown node or bucket, `Unavailable` if the page could lack an object, and
    /// `Forbidden` if the author refuses this node.
    pub async fn list_bucket(&self, query: BucketQuery) -> Result<BucketPage, CommandError> {
        let BucketQuery { node, bucket, prefix, delimiter, after, limit, with_attributes } = query;
        let (info, sources) = self.bucket_sources(&node, &bucket, |covered| overlap(covered, &prefix))?;
        let limit = limit.min(MAX_LIMIT);
        let delimiter = delimiter.filter(|delimiter| !delimiter.is_empty());
        // An extra item shows whether another page follows.
        let mut page = Page::new(Filter { prefix, glob: None, delimiter, after }, limit + 1);
        for source in &sources {
            if limit == 0 {
                source.check_complete().await.map_err(|gap| info.gap_error(source, gap))?;
            } else {
                page = source.list_complete(page).await.map_err(|gap| info.gap_error(source, gap))?;
            }
        }
        let mut items = page.into_items();
        let mut result = BucketPage::default();
        if items.len() > limit {
            items.pop_last();
            result.next = items.keys().next_back().cloned();
        }
        for (name, entry) in items {
            match entry {
                Some(entry) => {
                    if with_attributes && let Some(known) = &entry.known {
                        result.attributes.insert(entry.key.clone(), known.attributes());
                    }
                    result.objects.push(info.object(entry));
                }
                None => result.prefixes.push(name),
            }
        }
        Ok(result)
    }

    /// Describes an object as [`list_bucket`](Self::list_bucket) does, with its attributes. `None` if the key does not
    /// exist, is invalid, or is outside the prefixes that this node publishes or subscribes to.
    pub async fn stat_key(
        &self,
        node: &str,
        bucket: &str,
        key: &str,
    ) -> Result<Option<(CatalogObject, Attributes)>, CommandError> {
        let (info, sources) = self.bucket_sources(node, bucket, |covered| key.starts_with(covered))?;
        let Ok(key) = ObjectKey::new(key) else { return Ok(None) };
        let mut absent = Ok(None);
        for source in &sources {
            match source.get_or_confirm_absent(key.clone()).await {
                Ok(Some(entry)) => {
                    let attributes = entry.known.as_ref().map(ObjectVersion::attributes).unwrap_or_default();
                    return Ok(Some((info.object(entry), attributes)));
                }
                Ok(None) => {}
                Err(gap) => absent = Err(info.gap_error(source, gap)),
            }
        }
        absent
    }
}
