//! Estimates what each publication and subscription of a bucket needs, and checks that all of them fit together.

mod contents;
mod estimate;
mod space;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rhio_blobs::bucket::s3::S3Server;
use rhio_config::{Config, PeerRef, S3Endpoint};
use rhio_core::id::PublicKey;
use rhio_core::object::keys::KeyFilter;
use rhio_nats::state::catalog_sizes::{self, CatalogSize};
use rhio_router::{MAX_OBJECTS, memory_budget, memory_limit};
use tokio::sync::OnceCell;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use super::environment::Environment;
use super::nats::REQUEST_TIMEOUT;
use super::{CheckResult, Item, Plan};
use crate::cli::render::numbers::{bytes, count, counted};
use estimate::{Basis, Contents, Estimate, Role, Settings};
use space::{CatalogBytes, Disk, IndexBytes, StateSpace};

/// How long a bucket is listed.
const LIST_TIME: Duration = Duration::from_secs(5);
/// The timeout for a file system that hangs.
const FILE_TIMEOUT: Duration = Duration::from_secs(8);
/// The timeout for finding a joined author and reading its catalogs, with the connection to NATS.
const CATALOG_TIMEOUT: Duration = Duration::from_secs(12);

/// A publication or subscription.
struct Entry {
    role: Role,
    /// `None` for a publication.
    author: Option<PeerRef>,
    /// Its name at the author.
    bucket: String,
    keys: KeyFilter,
    /// The start of its line in the output.
    about: String,
    count: OnceCell<Count>,
}

#[derive(Clone, Copy, Debug)]
struct Count {
    /// Or why they are unknown.
    contents: Result<Contents, &'static str>,
    /// The size of its catalog in the state stream now.
    stored_bytes: u64,
}

/// The entries, with the requests that their probes share.
struct Survey {
    entries: Vec<Entry>,
    server: Option<S3Server>,
    /// By author. `None` inside: they could not be read.
    catalogs: BTreeMap<Option<PeerRef>, OnceCell<Option<Vec<CatalogSize>>>>,
}

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let survey = Arc::new(Survey::new(&env.config));
    for (index, entry) in survey.entries.iter().enumerate() {
        let survey = Arc::clone(&survey);
        plan.add(Item::named("bucket_size", "size of", &entry.bucket), move |env| async move {
            let Some(entry) = survey.entries.get(index) else { return CheckResult::skipped("no such entry") };
            assess_entry(entry, survey.count(&env, entry).await, &settings(&env.config))
        });
    }
    if !survey.entries.is_empty() {
        let item = Item::single("bucket_space", "space for buckets", "");
        plan.add(item, |env| async move { assess_total(&env, &survey).await });
    }
}

impl Survey {
    fn new(config: &Config) -> Self {
        let named = |name: &Option<String>| name.as_ref().map(|name| format!(" '{name}'")).unwrap_or_default();
        let published = config.publish.s3_buckets.iter().map(|entry| Entry {
            role: Role::Author,
            author: None,
            bucket: entry.bucket.clone(),
            keys: entry.filter.clone(),
            about: format!("publication{}", named(&entry.name)),
            count: OnceCell::new(),
        });
        let subscribed = config.subscribe.s3_buckets.iter().map(|entry| Entry {
            role: if entry.local_bucket.is_some() { Role::Subscriber } else { Role::CatalogOnly },
            author: Some(entry.author.clone()),
            bucket: entry.remote_bucket.clone(),
            keys: KeyFilter { prefix: entry.prefix.clone(), ..KeyFilter::default() },
            about: format!("subscription{} from {}", named(&entry.name), config.title(&entry.author)),
            count: OnceCell::new(),
        });
        let entries: Vec<_> = published.chain(subscribed).collect();
        let server = config.s3.as_ref().and_then(|s3| match &s3.endpoint {
            S3Endpoint::Server(endpoint) => rhio_router::s3_server(s3, endpoint).ok(),
            S3Endpoint::Folder(_) => None,
        });
        let catalogs = entries.iter().map(|entry| (entry.author.clone(), OnceCell::new())).collect();
        Self { entries, server, catalogs }
    }

    async fn count(&self, env: &Environment, entry: &Entry) -> Count {
        let counting = async {
            let (catalogs, listed) = tokio::join!(self.catalogs(env, entry), Box::pin(self.list(env, entry)));
            let catalog = catalogs.and_then(|catalogs| contents::of_catalog(catalogs, &entry.bucket));
            let reason = match (entry.role, catalogs) {
                (Role::Author, _) => "the bucket cannot be listed",
                (_, None) => "the stored catalogs cannot be read",
                (_, Some(_)) => "no catalog has arrived yet",
            };
            let stored_bytes = catalog.map_or(0, |catalog| catalog.catalog_bytes(catalog.objects));
            Count { contents: contents::best(catalog, listed).ok_or(reason), stored_bytes }
        };
        *entry.count.get_or_init(|| counting).await
    }

    async fn catalogs(&self, env: &Environment, entry: &Entry) -> Option<&[CatalogSize]> {
        let reading = async { timeout(CATALOG_TIMEOUT, read_catalogs(env, entry.author.as_ref())).await.ok()? };
        self.catalogs.get(&entry.author)?.get_or_init(|| reading).await.as_deref()
    }

    /// Lists a published bucket. On S3, where requests are billed, it stops once a catalog is found.
    async fn list(&self, env: &Environment, entry: &Entry) -> Option<Contents> {
        let s3 = env.config.s3.as_ref().filter(|_| entry.role == Role::Author)?;
        let deadline = Instant::now() + LIST_TIME;
        if let S3Endpoint::Folder(root) = &s3.endpoint {
            let folder = root.join(&entry.bucket);
            let keys = entry.keys.clone();
            let walking = spawn_blocking(move || contents::walk(&folder, &keys, deadline));
            return timeout(FILE_TIMEOUT, walking).await.ok()?.ok()?;
        }
        let bucket = self.server.as_ref()?.bucket(&entry.bucket).ok()?.with_prefix(&entry.keys.prefix);
        let catalogs = self.catalogs.get(&entry.author)?;
        let has_catalog = || catalogs.get().into_iter().flatten().flatten().any(|found| found.bucket == entry.bucket);
        contents::list(&bucket, &entry.keys, deadline, has_catalog).await
    }
}

/// The stored catalogs of an author, or else this node's own.
async fn read_catalogs(env: &Environment, author: Option<&PeerRef>) -> Option<Vec<CatalogSize>> {
    // Boxed, like the others: each level of nesting would copy these large futures on the stack.
    let client = Box::pin(env.nats()).await.ok()?;
    // A node without a key has never run.
    let Some(me) = env.me() else { return Some(Vec::new()) };
    let author = if let Some(author) = author { resolve(env, author).await } else { Some(me) };
    // A peer that a running daemon does not know has yet to join, so it has no catalog here.
    let Some(author) = author else { return Box::pin(env.daemon()).await.map(|_| Vec::new()) };
    let reading = Box::pin(catalog_sizes::read(client, &env.config.nats.state.stream, me, author));
    timeout(REQUEST_TIMEOUT, reading).await.ok()?.ok()
}

/// Only a running daemon knows the peers that have joined.
async fn resolve(env: &Environment, author: &PeerRef) -> Option<PublicKey> {
    if let Some(key) = author.resolve(&env.config.nodes) {
        return Some(key);
    }
    let PeerRef::Name(name) = author else { return None };
    let peer = Box::pin(env.daemon()).await?.peers.iter().find(|peer| peer.name.as_ref() == Some(name))?;
    peer.public_key.parse().ok()
}

fn settings(config: &Config) -> Settings {
    let s3 = config.s3.as_ref();
    Settings {
        is_s3: s3.is_some_and(|s3| matches!(s3.endpoint, S3Endpoint::Server(_))),
        poll_interval: s3.and_then(|s3| s3.poll_interval),
        has_events: s3.is_some_and(|s3| s3.events.is_some()),
        blobs_max_size: config.blobs_max_size,
    }
}

fn assess_entry(entry: &Entry, found: Count, settings: &Settings) -> CheckResult {
    let about = &entry.about;
    let contents = match found.contents {
        Ok(contents) => contents,
        Err(reason) if entry.role == Role::Author => return CheckResult::skipped(reason),
        Err(reason) => {
            let remedy = "run `rhio check` at the author, or here once the subscription runs";
            return CheckResult::warn(format!("{about}: size unknown, because {reason}"), remedy);
        }
    };
    let estimate = estimate::estimate(&contents, entry.role, settings);
    let detail = format!("{about}: {}", describe(&estimate));
    // A catalog also has the keys outside a subscription's prefix.
    let is_whole = entry.role == Role::Author || entry.keys.prefix.is_empty();
    let limit = format!("the limit of {} objects", count(MAX_OBJECTS));
    let split = "divide the bucket by prefix (docs/guides/scaling-out.md)";
    let result = if is_whole && contents.min_objects() > MAX_OBJECTS {
        CheckResult::fail(format!("{detail}; that exceeds {limit}"), split)
    } else if contents.objects > MAX_OBJECTS {
        CheckResult::warn(format!("{detail}; that may exceed {limit}"), split)
    } else if contents.basis == Basis::PartialListing {
        let remedy = "scale these figures to the whole bucket, or check again once it is published";
        CheckResult::warn(format!("{detail}; the listing did not finish"), remedy)
    } else {
        CheckResult::ok(detail)
    };
    CheckResult { estimate: serde_json::to_value(estimate).ok().map(Box::new), ..result }
}

fn describe(estimate: &Estimate) -> String {
    let objects = counted(estimate.objects, "object");
    let objects = match estimate.basis {
        Basis::Listing => objects,
        Basis::PartialListing => format!("at least {objects}"),
        Basis::Catalog => format!("about {objects} in its catalog"),
    };
    let requests = match estimate.monthly_list_requests.saturating_add(estimate.monthly_head_requests) {
        0 => String::new(),
        requests => format!(", {} S3 requests per idle month", count(requests)),
    };
    format!(
        "{objects}; memory {}, index {}, hash trees {}, state stream {}{requests}",
        bytes(estimate.memory_bytes),
        bytes(estimate.index_peak_bytes),
        bytes(estimate.hash_tree_bytes),
        bytes(estimate.state_peak_bytes),
    )
}

async fn assess_total(env: &Environment, survey: &Survey) -> CheckResult {
    let config = &env.config;
    let blobs_dir = config.blobs_dir.clone();
    let disk = timeout(FILE_TIMEOUT, spawn_blocking(move || Disk::of(&blobs_dir)));
    let counts = join_all(survey.entries.iter().map(|entry| survey.count(env, entry)));
    let (counts, disk, state) = tokio::join!(counts, disk, Box::pin(StateSpace::read(env)));
    if counts.iter().all(|found| found.contents.is_err()) {
        return CheckResult::skipped("no bucket's size is known");
    }
    let mut indexes = IndexBytes::default();
    let mut catalogs = CatalogBytes::default();
    for (entry, found) in survey.entries.iter().zip(&counts) {
        let Ok(contents) = &found.contents else { continue };
        let estimate = estimate::estimate(contents, entry.role, &settings(config));
        indexes.on_disk = indexes.on_disk.saturating_add(estimate.index_peak_bytes);
        indexes.in_memory = indexes.in_memory.saturating_add(estimate.memory_without_disk_bytes);
        catalogs.peak = catalogs.peak.saturating_add(estimate.state_peak_bytes);
        catalogs.stored = catalogs.stored.saturating_add(found.stored_bytes);
    }
    let disk = disk.ok().and_then(Result::ok).flatten();
    let disk = space::assess_disk(indexes, config.index_max_size, disk, memory_limit().map(memory_budget));
    let state = space::assess_state(catalogs, state.as_ref(), &config.nats.state.stream, config.nats.domain.as_deref());
    let is_counted = |found: &&Count| found.contents.is_ok_and(|contents| contents.basis != Basis::PartialListing);
    match counts.len() - counts.iter().filter(is_counted).count() {
        0 => disk.and(state),
        missing => {
            let detail = format!("{} not fully counted", counted(missing as u64, "bucket"));
            disk.and(state).and(CheckResult::warn(detail, "allow for more than these figures"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::check::finding::Outcome;

    fn assess(role: Role, prefix: &str, basis: Basis, objects: u64) -> CheckResult {
        let keys = KeyFilter { prefix: prefix.into(), ..KeyFilter::default() };
        let entry = Entry { role, author: None, bucket: "b".into(), keys, about: "b".into(), count: OnceCell::new() };
        let contents = Contents { basis, objects, excluded: 0, key_len: 40, metadata_len: 40, bytes: 0, tree_bytes: 0 };
        assess_entry(&entry, Count { contents: Ok(contents), stored_bytes: 0 }, &settings(&Config::default()))
    }

    #[test]
    fn only_a_count_that_is_surely_beyond_the_limit_fails() {
        for (role, prefix, basis, objects, outcome) in [
            (Role::Author, "", Basis::Listing, MAX_OBJECTS, Outcome::Ok),
            (Role::Author, "a/", Basis::PartialListing, MAX_OBJECTS + 1, Outcome::Fail),
            (Role::Author, "", Basis::Catalog, 2 * MAX_OBJECTS, Outcome::Warn),
            (Role::Subscriber, "", Basis::Catalog, 3 * MAX_OBJECTS, Outcome::Fail),
            (Role::Subscriber, "a/", Basis::Catalog, 3 * MAX_OBJECTS, Outcome::Warn),
        ] {
            assert_eq!(assess(role, prefix, basis, objects).outcome, outcome, "{role:?}, {basis:?}, {objects}");
        }
    }

    #[test]
    fn a_partial_listing_is_a_lower_bound_and_a_warning() {
        let result = assess(Role::Author, "", Basis::PartialListing, 5000);
        assert!(result.outcome == Outcome::Warn && result.detail.contains("at least 5,000 objects"), "{result:?}");
        assert_eq!(result.estimate.unwrap()["basis"], "partial_listing");
    }
}
