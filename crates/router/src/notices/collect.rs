//! Computes the [notices](super) of this node's publications, from memory.
//!
//! An item is skipped if it is foreign: replicated from another author, usually by a local subscription that writes
//! into the published stream or bucket. The notice names that author, to whom a subscriber has to subscribe as well.

use std::collections::{BTreeSet, HashMap};

use rhio_core::id::PublicKey;
use rhio_core::subject::Filter;
use rhio_messages::publication::Publication;
use rhio_messages::subscription::Subscription;
use rhio_objects::inventory_counts::Snapshot;
use rhio_objects::publication::BucketPublication;
use rhio_objects::subscription::BucketSubscription;
use rhio_replication::notices::format::{Notices, Scope, Skipped};
use rhio_replication::notices::store::PublicationNotices;
use rhio_replication::server::access_list::AccessList;
use rhio_replication::status::{EntryStatus, State};

use crate::contexts::Contexts;

/// The author's subjects that a subscription requests.
pub fn stream_scope(subscription: &Subscription) -> Scope {
    match &subscription.source_stream {
        Some(name) => Scope::Stream { name: name.clone(), subjects: subscription.stream_subjects.captured() },
        None => Scope::Subject(subscription.filter.clone()),
    }
}

/// The part of a publication under `filter`.
fn published_scope(publication: &Publication, filter: &Filter) -> Scope {
    if !publication.status.has_pattern() {
        return Scope::Subject(filter.clone());
    }
    let subjects = publication.stream_subjects.captured().iter().filter_map(|it| it.intersection(filter)).collect();
    Scope::Stream { name: publication.stream.clone(), subjects }
}

/// The author's bucket and prefix that a subscription requests.
pub fn bucket_scope(subscription: &BucketSubscription) -> Scope {
    Scope::Bucket { name: subscription.remote.clone(), prefix: subscription.keys.prefix.clone() }
}

pub fn subscribed(contexts: &Contexts) -> Vec<(PublicKey, Scope)> {
    let streams = contexts.messages.registry.subscriptions().into_iter().map(|of| (of.author, stream_scope(&of)));
    let buckets = contexts.objects.registry.subscriptions().into_iter().map(|of| (of.author, bucket_scope(&of)));
    streams.chain(buckets).collect()
}

/// Runs periodically, and when a peer requests notices. A change wakes the QUIC streams that send them to subscribers.
pub fn refresh(contexts: &Contexts) {
    let mut published = Vec::new();
    let mut add = |status: &EntryStatus, access_list: &AccessList, mut notices: Notices| {
        notices.skipped.retain(|skipped| skipped.author != contexts.replication.me);
        if !notices.is_empty() {
            published.push(PublicationNotices { id: status.id().to_owned(), readers: access_list.allowed(), notices });
        }
    };
    let subscriptions = contexts.messages.registry.subscriptions();
    let mut by_stream: HashMap<&str, Vec<&Subscription>> = HashMap::new();
    for subscription in &subscriptions {
        by_stream.entry(&subscription.stream).or_default().push(subscription);
    }
    // The members of a collection (a replicated document store) compare their data themselves.
    for publication in contexts.messages.registry.publications().iter().filter(|of| !of.status.is_collection()) {
        let writers = by_stream.get(publication.stream.as_str()).map(Vec::as_slice).unwrap_or_default();
        add(&publication.status, &publication.access_list, of_stream(publication, writers));
    }
    let subscriptions = contexts.objects.registry.subscriptions();
    for publication in contexts.objects.registry.publications() {
        let writers = subscriptions.iter().filter(|of| of.bucket.name() == publication.bucket.name());
        let snapshot = contexts.objects.registry.counts.get(&publication);
        let skipped = of_bucket(&publication, &snapshot, writers.map(|of| &**of));
        let scope =
            || Scope::Bucket { name: publication.bucket.name().to_owned(), prefix: publication.filter.prefix.clone() };
        let waiting = publication.status.has_outage().then(scope).into_iter().collect();
        add(&publication.status, &publication.access_list, Notices { skipped, waiting });
    }
    contexts.replication.notices.published.send_if_modified(|current| {
        let has_changed = *current != published;
        *current = published;
        has_changed
    });
}

/// `subscriptions` write to the published stream. `is_total` means that the publication has no items of its own.
fn of_stream(publication: &Publication, subscriptions: &[&Subscription]) -> Notices {
    let whole = || published_scope(publication, &publication.filter);
    let logs = publication.logs();
    let logs = logs.borrow();
    let Some(live) = &logs.live else {
        let waiting = matches!(publication.status.report().state, State::Waiting(_)).then(whole).into_iter().collect();
        return Notices { skipped: Vec::new(), waiting };
    };
    let is_empty = live.progress().borrow().tail.total.items == 0 && logs.closed.iter().all(|log| log.total.items == 0);
    let found = publication.foreign_authors.all();
    let mut has_writer = false;
    let mut skipped = Vec::new();
    for subscription in subscriptions {
        let Some(shared) = subscription.local_filter.intersection(&publication.filter) else { continue };
        has_writer = true;
        // `found` has the authors whose messages the publication has seen. After a restart it does not reread what
        // precedes its own last message, so if it has one, the subscription's progress counts as evidence too.
        if found.contains(&subscription.author) || !is_empty && has_replicated(subscription, &shared) {
            skipped.push(Skipped {
                scope: published_scope(publication, &shared),
                author: subscription.author,
                source: Some(stream_scope(subscription)),
                is_total: is_empty,
            });
        }
    }
    if !has_writer && !found.is_empty() {
        skipped = without_source(&found, &whole(), is_empty);
    }
    Notices { skipped, waiting: Vec::new() }
}

/// Whether a subscription has applied a log with messages for these local subjects.
fn has_replicated(subscription: &Subscription, local: &Filter) -> bool {
    subscription.replicas.all().iter().any(|replica| {
        replica.end().borrow().total.items > 0 && subscription.local_filter_of(&replica.descriptor).overlaps(local)
    })
}

fn of_bucket<'a>(
    publication: &BucketPublication,
    snapshot: &Snapshot,
    subscriptions: impl Iterator<Item = &'a BucketSubscription>,
) -> Vec<Skipped> {
    // `pending` is `None` until the bucket is listed. `unread` counts the objects that could not be read.
    let is_listed = snapshot.view.as_ref().is_some_and(|view| view.pending.is_some());
    let Some(counts) = snapshot.counts.filter(|counts| counts.foreign > 0) else { return Vec::new() };
    let is_empty = is_listed && counts.objects == 0 && counts.unread == 0;
    let local = |prefix: String| Scope::Bucket { name: publication.bucket.name().to_owned(), prefix };
    let published = &publication.filter.prefix;
    let whole = local(published.clone());
    let found = publication.foreign_authors.all();
    let writers: Vec<_> = subscriptions.filter(|of| local(of.keys.scope()).overlaps(&whole)).collect();
    if writers.is_empty() {
        return without_source(&found, &whole, is_empty);
    }
    let skipped = |subscription: &BucketSubscription| Skipped {
        // One of the two starts with the other, and the longer one sorts last.
        scope: local(subscription.keys.scope().max(published.clone())),
        author: subscription.author,
        source: Some(bucket_scope(subscription)),
        is_total: is_empty,
    };
    writers.into_iter().filter(|of| found.contains(&of.author)).map(skipped).collect()
}

/// Items that came through a mirror, a copy or a former subscription. They are not reported while a subscription writes
/// to the source, because their author is then usually its peer's previous key.
fn without_source(authors: &BTreeSet<PublicKey>, scope: &Scope, is_total: bool) -> Vec<Skipped> {
    authors.iter().map(|&author| Skipped { scope: scope.clone(), author, source: None, is_total }).collect()
}
