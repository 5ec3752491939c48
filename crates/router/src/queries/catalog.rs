//! Lists and looks up objects for the API and the CLI, from the catalogs' indexes.
//!
//! This node has a catalog for each bucket that it publishes (the publication's inventory) and each that it subscribes
//! to (the subscription's replica), even if it lacks the content. An "unread" object is one that its author lists but
//! cannot read, so it has no hash. In queries and results, `bucket` is always the author's bucket, not the local one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

pub use bucket::{BucketPage, BucketQuery};
use rhio_api::{CommandError, ErrorKind};
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::object::ObjectKey;
use rhio_core::object::keys::KeyPatterns;
use rhio_nats::state::RecordHandle;
use rhio_objects::publication::BucketPublication;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::queries::Entry;
use rhio_objects_proto::ObjectVersion;
use rhio_objects_proto::listing::{Filter, Page};
use rhio_objects_proto::publisher::inventory::Inventory;
use rhio_objects_proto::subscriber::replica::CatalogReplica;
use rhio_objects_proto::subscriber::slots::overlap;

use crate::Router;

mod bucket;
mod unavailable;

/// How long a subscription may take to load its catalog.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
const NOT_ARRIVED: &str = "is not available yet";
const LOADING: &str = "is still loading";
const INCOMPLETE: &str = "is not complete yet";
const MAX_LIMIT: usize = 10_000;

#[derive(Clone, Debug, Default)]
pub struct CatalogQuery {
    /// The author, as [`Router::resolve_node`] reads it.
    pub node: Option<String>,
    pub bucket: Option<String>,
    pub prefix: String,
    /// A pattern for the whole key, as in `exclude`.
    pub glob: Option<String>,
    /// Groups keys into common prefixes, as in S3.
    pub delimiter: Option<String>,
    /// The previous page's `next`.
    pub cursor: Option<String>,
    /// The maximum number of objects and prefixes, clamped to 1..=10,000.
    pub limit: usize,
}

/// One page, sorted by author, bucket and key.
#[derive(Clone, Debug, Default)]
pub struct CatalogPage {
    pub objects: Vec<CatalogObject>,
    pub prefixes: Vec<String>,
    /// The catalogs that the query's node and bucket match.
    pub catalogs: Vec<CatalogInfo>,
    /// The next page's cursor; `None` at the end.
    pub next: Option<String>,
}

/// A bucket that this node publishes or subscribes to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogInfo {
    pub author: PublicKey,
    /// The author's name, or else its public key.
    pub node: String,
    pub bucket: String,
}

/// An object that its author has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogObject {
    pub author: PublicKey,
    /// The author's name, or else its public key.
    pub node: String,
    pub bucket: String,
    pub key: ObjectKey,
    /// `None` when the author cannot read it.
    pub hash: Option<BlobHash>,
    pub size: u64,
    /// When it was written, in milliseconds since the Unix epoch; 0 when the author cannot read it.
    pub modified: u64,
    pub content_type: Option<String>,
    /// Whether a local bucket has this version.
    pub is_local: bool,
}

/// Identifies an object by its path at the author, or by its content hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectRef {
    Path {
        /// The author, as [`Router::resolve_node`] reads it.
        node: String,
        bucket: String,
        key: String,
    },
    Hash(BlobHash),
}

impl CatalogInfo {
    fn object(&self, Entry { key, known, size, is_stored }: Entry) -> CatalogObject {
        let Self { author, node, bucket } = self.clone();
        let content_type = known.as_ref().and_then(|known| known.attributes().get("content-type").map(str::to_owned));
        let hash = known.as_ref().map(ObjectVersion::hash);
        let modified = known.as_ref().map_or(0, ObjectVersion::modified);
        CatalogObject { author, node, bucket, key, hash, size, modified, content_type, is_local: is_stored }
    }

    /// The error for a source whose author refuses this node.
    fn denial(&self, source: &Source) -> Option<CommandError> {
        let Self { node, bucket, .. } = self;
        if let Source::Subscribed(subscription) = source
            && subscription.status.is_denied()
        {
            let reason = format!("'{node}' does not publish bucket '{bucket}' to this node");
            return Some(CommandError::new(ErrorKind::Forbidden, reason));
        }
        None
    }

    fn unavailable(&self, source: &Source, reason: &str) -> CommandError {
        let Self { node, bucket, .. } = self;
        let reason = format!("the catalog of '{node}/{bucket}' {reason}; see `rhio status`");
        self.denial(source).unwrap_or_else(|| CommandError::unavailable(reason))
    }
}

/// A publication or subscription that lists keys of a catalog.
enum Source {
    Own(Arc<BucketPublication>),
    Subscribed(Arc<BucketSubscription>),
}

fn own_entry(key: &ObjectKey, known: &ObjectVersion) -> Entry {
    Entry { key: key.clone(), known: Some(known.clone()), size: known.size(), is_stored: true }
}

/// Runs `read` in the subscription's worker. The replica's `plan` has the catalog's entries, and its `live_objects` are
/// those that are not deleted. An error completes the sentence "the catalog …".
async fn read<T: Send + 'static>(
    subscription: &BucketSubscription,
    read: impl FnOnce(&CatalogReplica<RecordHandle>) -> T + Send + 'static,
) -> Result<T, &'static str> {
    let read = |replica: &CatalogReplica<RecordHandle>| {
        let has_arrived = replica.plan.received() > 0 || replica.plan.live_objects().next().is_some();
        has_arrived.then(|| read(replica))
    };
    let response = tokio::time::timeout(QUERY_TIMEOUT, subscription.queries.read_replica(read)).await;
    response.ok().flatten().ok_or(LOADING)?.ok_or(NOT_ARRIVED)
}

impl Source {
    fn prefix(&self) -> &str {
        match self {
            Self::Own(publication) => &publication.filter.prefix,
            Self::Subscribed(subscription) => &subscription.keys.prefix,
        }
    }

    async fn list(&self, mut page: Page<Entry>) -> Result<Page<Entry>, &'static str> {
        match self {
            Self::Own(publication) => {
                let has_view = publication.view().borrow().is_some();
                let list = |inventory: &Inventory| {
                    inventory.list(&mut page, own_entry);
                    (has_view || !inventory.is_empty()).then_some(page)
                };
                publication.read_inventory(list).ok_or(LOADING)?.ok_or(NOT_ARRIVED)
            }
            Self::Subscribed(subscription) => {
                let list = move |replica: &CatalogReplica<RecordHandle>| {
                    replica.plan.list(&mut page, |object| object.into());
                    page
                };
                read(subscription, list).await
            }
        }
    }

    /// Returns `Ok(None)` only if the whole catalog is known.
    async fn get(&self, lookup: Lookup) -> Result<Option<Entry>, &'static str> {
        let (entry, is_complete) = match self {
            Self::Own(publication) => {
                let get = |inventory: &Inventory| {
                    let entry = match lookup {
                        Lookup::Key(key) if inventory.is_unread(&key) => {
                            Some(Entry { key, known: None, size: 0, is_stored: false })
                        }
                        Lookup::Key(key) => inventory.get(&key).map(|known| own_entry(&key, known)),
                        Lookup::Hash(hash) => inventory.find(&hash).next().map(|(key, known)| own_entry(key, known)),
                    };
                    (entry, inventory.is_complete())
                };
                publication.read_inventory(get).ok_or(LOADING)?
            }
            Self::Subscribed(subscription) => {
                let get = move |replica: &CatalogReplica<RecordHandle>| {
                    let plan = &replica.plan;
                    let object = match &lookup {
                        Lookup::Key(key) => plan.live_object(key),
                        Lookup::Hash(hash) => plan.locate(hash),
                    };
                    (object.map(Entry::from), plan.is_complete())
                };
                read(subscription, get).await?
            }
        };
        if entry.is_none() && !is_complete { Err(INCOMPLETE) } else { Ok(entry) }
    }
}

#[derive(Clone)]
enum Lookup {
    Key(ObjectKey),
    Hash(BlobHash),
}

/// A cursor is the last name of a page, in hex so that it needs no escaping.
fn cursor(info: &CatalogInfo, name: &str) -> String {
    hex::encode(format!("{}/{}/{name}", info.author, info.bucket))
}

struct Cursor {
    author: PublicKey,
    bucket: String,
    name: String,
}

fn parse_cursor(cursor: &str) -> Option<Cursor> {
    let text = String::from_utf8(hex::decode(cursor).ok()?).ok()?;
    let (author, rest) = text.split_once('/')?;
    let (bucket, name) = rest.split_once('/')?;
    Some(Cursor { author: author.parse().ok()?, bucket: bucket.to_owned(), name: name.to_owned() })
}

impl Router {
    /// The matching catalogs in order. It fails if a filter matches none.
    fn catalogs(
        &self,
        node: Option<&str>,
        bucket: Option<&str>,
    ) -> Result<Vec<(CatalogInfo, Vec<Source>)>, CommandError> {
        let cx = &self.contexts.objects;
        let author = node.map(|node| self.resolve_node(node)).transpose()?;
        let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for entry in cx.registry.publications() {
            found.entry((cx.me, entry.bucket.name().to_owned())).or_default().push(Source::Own(entry));
        }
        let mut subscriptions = cx.registry.subscriptions();
        // The first source that lists a key describes it.
        subscriptions.sort_by_key(|entry| (!entry.is_full_replica(), !entry.has_bucket()));
        for entry in subscriptions {
            found.entry((entry.author, entry.remote.clone())).or_default().push(Source::Subscribed(entry));
        }
        found.retain(|(by, name), _| {
            author.is_none_or(|author| author == *by) && bucket.is_none_or(|bucket| bucket == name)
        });
        if found.is_empty() && (node.is_some() || bucket.is_some()) {
            let bucket = bucket.map(|bucket| format!(" '{bucket}'")).unwrap_or_default();
            let node = node.map(|node| format!(" of node '{node}'")).unwrap_or_default();
            return Err(CommandError::not_found(format!(
                "this node publishes or subscribes to no bucket{bucket}{node}"
            )));
        }
        let info = |((author, bucket), sources): ((PublicKey, String), _)| {
            (CatalogInfo { author, node: self.node_name(author), bucket }, sources)
        };
        Ok(found.into_iter().map(info).collect())
    }

    /// A page of the objects that this node's publications and subscriptions list. Unless the query names a bucket, it
    /// skips the catalogs that have not arrived.
    pub async fn catalog(&self, query: CatalogQuery) -> Result<CatalogPage, CommandError> {
        let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
        let [node, bucket, glob, delimiter, after] =
            [query.node, query.bucket, query.glob, query.delimiter, query.cursor].map(non_empty);
        let glob = glob.map(|glob| KeyPatterns::new(&[glob])).transpose();
        let glob = glob.map_err(|error| CommandError::invalid(format!("the glob {error}")))?;
        let after =
            after.map(|cursor| parse_cursor(&cursor).ok_or_else(|| CommandError::invalid("the cursor is invalid")));
        let after = after.transpose()?;
        let filter = Filter { prefix: query.prefix, glob, delimiter, after: None };
        let catalogs = self.catalogs(node.as_deref(), bucket.as_deref())?;
        let mut result =
            CatalogPage { catalogs: catalogs.iter().map(|(info, _)| info.clone()).collect(), ..Default::default() };
        let mut remaining = query.limit.clamp(1, MAX_LIMIT);
        let mut last = None;
        for (info, sources) in &catalogs {
            let after = match &after {
                Some(Cursor { author, bucket, .. }) if (&info.author, &info.bucket) < (author, bucket) => continue,
                Some(Cursor { author, bucket, name }) if (&info.author, &info.bucket) == (author, bucket) => {
                    Some(name.clone())
                }
                _ => None,
            };
            let mut items = BTreeMap::new();
            for source in sources.iter().rev().filter(|source| overlap(source.prefix(), &filter.prefix)) {
                // An extra item shows whether another page follows.
                match source.list(Page::new(Filter { after: after.clone(), ..filter.clone() }, remaining + 1)).await {
                    Ok(page) => items.extend(page.into_items()),
                    Err(NOT_ARRIVED) if bucket.is_none() => {}
                    Err(reason) => return Err(info.unavailable(source, reason)),
                }
            }
            for (name, entry) in items {
                if remaining == 0 {
                    return Ok(CatalogPage { next: last, ..result });
                }
                remaining -= 1;
                last = (remaining == 0).then(|| cursor(info, &name));
                match entry {
                    Some(entry) => result.objects.push(info.object(entry)),
                    None => result.prefixes.push(name),
                }
            }
        }
        Ok(result)
    }

    /// Describes one object. Of several with one hash, it prefers a local one.
    pub async fn stat(&self, object: ObjectRef) -> Result<CatalogObject, CommandError> {
        let (catalogs, lookup, unknown) = match object {
            ObjectRef::Hash(hash) => (
                self.catalogs(None, None)?,
                Lookup::Hash(hash),
                format!("no catalog of this node lists the hash {hash}"),
            ),
            ObjectRef::Path { node, bucket, key } => {
                let catalogs = self.catalogs(Some(&node), Some(&bucket))?;
                let unknown = format!("'{node}/{bucket}' has no object '{key}'");
                let key =
                    ObjectKey::new(key).map_err(|error| CommandError::invalid(format!("invalid key: {error}")))?;
                (catalogs, Lookup::Key(key), unknown)
            }
        };
        let covers = |source: &Source| match &lookup {
            Lookup::Key(key) => key.as_str().starts_with(source.prefix()),
            Lookup::Hash(_) => true,
        };
        let sources = catalogs.iter().flat_map(|(info, sources)| sources.iter().map(move |source| (info, source)));
        let mut remote = None;
        let mut failure = CommandError::not_found(unknown);
        for (info, source) in sources.filter(|(_, source)| covers(source)).collect::<Vec<_>>() {
            match source.get(lookup.clone()).await {
                Ok(Some(entry)) if entry.is_stored => return Ok(info.object(entry)),
                Ok(entry) => remote = remote.or(entry.map(|entry| info.object(entry))),
                Err(reason) if matches!(lookup, Lookup::Key(_)) => failure = info.unavailable(source, reason),
                // One unreachable author must not turn every unknown hash into a server error.
                Err(reason) => failure.reason += &format!("; the catalog of '{}/{}' {reason}", info.node, info.bucket),
            }
        }
        remote.ok_or(failure)
    }
}
