//! Applies a configuration, at startup, on each reload and when a peer joins: updates the peers to accept and dial, and
//! starts, updates or stops the tasks of each publication and subscription.
//!
//! A publication has a worker, and an issuer that signs its forwarding grant. A subscription has a worker, and a task
//! that states what it stores, for the receipts that go to its author. For messages, a third task (`unmatched`) reports
//! when the subject matches nothing that the author has published.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_core::patterns::Expansion;
use rhio_core::peers::access::Access;
use rhio_core::peers::grant::Offer;
use rhio_core::settings::overlap;
use rhio_core::settings::overlap::SubscriptionScope;
use rhio_core::settings::router::{
    DesiredEntries, MoveRule, PeerRef, PublishBucket, PublishSubject, Settings, SubscribeBucket, SubscribeSubject,
};
use rhio_messages::publication::Publication;
use rhio_messages::subscription::Subscription;
use rhio_net::links::Directory;
use rhio_objects::context::PublishedPatterns;
use rhio_objects::publication::{BucketPublication, moves};
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::no_bucket::NoBucket;
use rhio_replication::forwarding::grant_issuer;
use rhio_replication::runtime::supervisor::{BoxedTask, Supervised, reconcile};
use rhio_replication::status::EntryStatus;

use super::Reconciler;
use super::gate::RosterGate;
use super::{mirrors, site_role};
use crate::contexts::Contexts;
use crate::tasks::Tasks;

/// `desired` has the expanded entries with their names resolved.
pub fn apply(reconciler: &Reconciler, desired: &DesiredEntries, expansion: &Arc<Expansion>) {
    let Reconciler { contexts, settings, tasks, gate, .. } = reconciler;
    let mut directory = directory(desired, settings, contexts.replication.me);
    directory.authors.extend(&expansion.authors);
    contexts.replication.links.set_directory(directory);
    // The more tasks poll NATS, the longer each may wait between two polls of an idle stream.
    let copies = desired.publish.nats_subjects.len() + desired.subscribe.nats_subjects.len();
    contexts.messages.client.set_pollers(copies + expansion.published_mirrors.len() + expansion.mirrors.len());
    reconcile_messages(&contexts.messages, tasks, gate, desired, &expansion.standby_copies);
    mirrors::apply(&contexts.mirrors, tasks, &desired.nodes, expansion);
    // Set before any publisher starts, and whether or not the author has joined, so that replicated objects, and their
    // backups under a subscription's `backup_prefix`, are not mistaken for local ones.
    let subscribed = expansion.entries.subscribe.s3_buckets.iter().chain(&expansion.retired_buckets);
    let destinations = subscribed.clone().filter_map(SubscribeBucket::destination);
    contexts.objects.store.set_destinations(destinations.collect());
    let backups = subscribed.filter_map(SubscribeBucket::backups);
    contexts.objects.store.set_backups(backups.collect());
    let exclusive = contexts.objects.store.buckets().exclusive();
    exclusive.set_entries(&expansion.entries.publish.s3_buckets, &expansion.entries.subscribe.s3_buckets);
    contexts.objects.store.set_mirrored(site_role::mirrored_buckets(expansion));
    // Until the publications are set, a watch must not take a missing one for a refusal.
    contexts.objects.registry.set_patterns(published_patterns(desired));
    reconcile_objects(&contexts.objects, tasks, gate, desired);
    let is_expanded = expansion.has_listed_buckets();
    contexts.objects.registry.set_patterns(PublishedPatterns { is_expanded, ..published_patterns(desired) });
    withdraw_receipts(contexts);
    tasks.spawn_cancellable("grant-revocation", revoke_grants(contexts.clone(), Arc::clone(expansion)));
}

fn directory(desired: &DesiredEntries, settings: &Settings, me: PublicKey) -> Directory {
    let DesiredEntries { nodes, publish, subscribe, .. } = desired;
    let subjects = publish.nats_subjects.iter().map(|entry| &entry.allow);
    let subjects = subjects.chain(publish.streams.iter().map(|entry| &entry.allow));
    let buckets = publish.s3_buckets.iter().chain(&publish.bucket_patterns).map(|entry| &entry.allow);
    let authors = subscribe.nats_subjects.iter().map(|entry| &entry.author);
    let authors = authors.chain(subscribe.s3_buckets.iter().map(|entry| &entry.author));
    // The other members of a shard, a group of subscribers that divide a bucket's keys, are dialled like authors.
    let members = subscribe.s3_buckets.iter().flat_map(|entry| entry.fetch.members());
    let members = members.filter(|member| **member != PeerRef::Key(me));
    Directory {
        nodes: nodes.iter().map(|node| (node.public_key, node.endpoints.clone())).collect(),
        names: nodes.iter().filter_map(|node| Some((node.public_key, node.name.clone()?))).collect(),
        admits_any_node: desired.access == Access::Open,
        subscribers: subjects.chain(buckets).flatten().flatten().filter_map(|peer| peer.resolve(nodes)).collect(),
        authors: authors.chain(members).filter_map(|peer| peer.resolve(nodes)).collect(),
        dials_known_peers: settings.discovery,
        max_rates: nodes.iter().filter_map(|node| Some((node.public_key, node.max_rate?))).collect(),
    }
}

/// Starts a publication's worker and grant issuer once the peers that joined by invite are loaded. Otherwise the grant
/// would revoke their access.
fn spawn_publisher(
    tasks: &Tasks,
    gate: &RosterGate,
    publication: &impl Supervised,
    worker: BoxedTask,
    issuer: BoxedTask,
) {
    let gate = gate.clone();
    let spawner = tasks.clone();
    let status = publication.status().clone();
    let stop = publication.stop().clone();
    tasks.spawn_until("publisher-start", stop, async move {
        gate.loaded(Some(&status)).await;
        spawner.spawn("publisher", worker);
        spawner.spawn("grant-issuer", issuer);
    });
}

/// Adds the author's name to a subscription's log events.
fn record_author_name(status: &EntryStatus, desired: &DesiredEntries, author: PublicKey) {
    let node = desired.nodes.iter().find(|node| node.public_key == author);
    status.span().record("peer_name", node.and_then(|node| node.name.as_deref()));
}

/// The message subscriptions in their configured order, each with its author and its scope. Subscriptions with the same
/// author and stream divide overlapping subjects among themselves, and a scope is the part that one of them writes.
fn with_scopes(desired: &DesiredEntries) -> Vec<(&SubscribeSubject, PublicKey, SubscriptionScope)> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for (index, entry) in desired.subscribe.nats_subjects.iter().enumerate() {
        if let Some(author) = entry.author.resolve(&desired.nodes) {
            groups.entry((author, &entry.stream)).or_default().push((index, entry));
        }
    }
    let mut all = BTreeMap::new();
    for ((author, _), group) in groups {
        let scopes = overlap::scopes(&group.iter().map(|(_, entry)| entry.overlap_entry()).collect::<Vec<_>>());
        all.extend(group.into_iter().zip(scopes).map(|((index, entry), scope)| (index, (entry, author, scope))));
    }
    all.into_values().collect()
}

fn reconcile_messages(
    cx: &Arc<rhio_messages::context::Context>,
    tasks: &Tasks,
    gate: &RosterGate,
    desired: &DesiredEntries,
    standby_copies: &BTreeSet<String>,
) {
    // `repaired_streams` belong to collections: document stores that fetch lost messages from their other members.
    let update = |running: &Publication, entry: &PublishSubject| {
        running.set_max_direct(entry.max_direct);
        running.set_readers(desired.readers(&desired.nodes, entry.allow.as_deref()));
        running.set_signatures(entry.signatures);
        running.set_standby_copy(entry.pattern.is_some() && standby_copies.contains(&entry.stream));
        running.set_consumers(entry.consumers.clone());
        running.status.set_collection(desired.repaired_streams.contains(&entry.stream));
        running.status.set_label(entry.name.clone());
        running.status.set_pattern(entry.pattern.clone());
    };
    cx.registry.set_publications(reconcile(
        &cx.registry.publications(),
        &desired.publish.nats_subjects,
        |running, entry| running.filter == entry.subject && running.stream == entry.stream,
        update,
        |entry| {
            let filter = entry.subject.clone();
            let stream = entry.stream.clone();
            let stop = tasks.stop.child_token();
            let publication = Arc::new(Publication::new(
                filter,
                stream,
                desired.readers(&desired.nodes, entry.allow.as_deref()),
                stop,
            ));
            publication.status.set_lease(&cx.lease);
            update(&publication, entry);
            let worker = rhio_messages::publisher::worker::run(Arc::clone(cx), Arc::clone(&publication));
            let issuer = rhio_messages::publisher::grant::run(Arc::clone(cx), Arc::clone(&publication));
            spawn_publisher(tasks, gate, &*publication, worker, issuer);
            Some(publication)
        },
    ));
    cx.registry.set_subscriptions(reconcile(
        &cx.registry.subscriptions(),
        &with_scopes(desired),
        |running, (entry, author, scope)| running.author == *author && running.matches_config(entry, scope),
        |running, (entry, ..)| {
            running.update(entry);
            running.status.set_collection(desired.repaired_streams.contains(&entry.stream));
            record_author_name(&running.status, desired, running.author);
        },
        |&(entry, author, ref scope)| {
            let subscription = Arc::new(Subscription::new(entry, scope.clone(), author, tasks.stop.child_token()));
            subscription.status.set_lease(&cx.lease);
            subscription.status.set_collection(desired.repaired_streams.contains(&entry.stream));
            record_author_name(&subscription.status, desired, author);
            tasks.spawn(
                "stream-subscriber",
                rhio_messages::subscriber::worker::run(Arc::clone(cx), Arc::clone(&subscription)),
            );
            tasks.spawn(
                "stream-receipts",
                rhio_messages::receipts::statements::run(Arc::clone(cx), Arc::clone(&subscription)),
            );
            let unmatched = rhio_messages::subscriber::unmatched::run(Arc::clone(cx), Arc::clone(&subscription));
            tasks.spawn_until("unmatched-subject", subscription.stop.clone(), unmatched);
            Some(subscription)
        },
    ));
}

fn published_patterns(desired: &DesiredEntries) -> PublishedPatterns {
    let patterns = desired.publish.bucket_patterns.iter();
    let readers = patterns.map(|it| (it.bucket.clone(), desired.readers(&desired.nodes, it.allow.as_deref())));
    PublishedPatterns { readers: readers.collect(), is_expanded: false }
}

fn resolved(rule: &MoveRule, desired: &DesiredEntries) -> moves::Rule {
    let node = |peer: &PeerRef| {
        let key = peer.resolve(&desired.nodes);
        let name = desired.nodes.iter().find(|node| Some(node.public_key) == key).and_then(|node| node.name.clone());
        moves::Node { name: name.unwrap_or_else(|| peer.to_string()), key }
    };
    moves::Rule { nodes: rule.nodes.iter().map(node).collect(), copies: rule.copies, min_age: rule.min_age }
}

fn reconcile_objects(
    cx: &Arc<rhio_objects::context::Context>,
    tasks: &Tasks,
    gate: &RosterGate,
    desired: &DesiredEntries,
) {
    let published = &desired.publish.s3_buckets;
    let subscribed = &desired.subscribe.s3_buckets;
    let readers_of = |entry: &PublishBucket| desired.readers(&desired.nodes, entry.allow.as_deref());
    let update = |running: &BucketPublication, entry: &PublishBucket| {
        running.status.set_label(entry.name.clone());
        running.status.set_pattern(entry.pattern.clone());
        running.set_max_direct(entry.max_direct);
        running.set_readers(readers_of(entry));
        running.moves.set_rule(entry.moves.as_ref().map(|rule| resolved(rule, desired)).unwrap_or_default());
    };
    cx.registry.set_publications(reconcile(
        &cx.registry.publications(),
        published,
        |running, entry| {
            running.bucket.name() == entry.bucket
                && running.filter == entry.filter
                && running.commit_markers == entry.commit_markers
        },
        update,
        |entry| {
            let bucket = cx.store.bucket_in(&entry.bucket, &entry.filter.prefix)?;
            let (mut publication, requests) =
                BucketPublication::new(bucket, readers_of(entry), tasks.stop.child_token());
            (publication.filter, publication.commit_markers) = (entry.filter.clone(), entry.commit_markers.clone());
            update(&publication, entry);
            let publication = Arc::new(publication);
            tasks.spawn("inventory-counts", cx.registry.counts.follow(Arc::clone(&publication)));
            publication.status.set_lease(&cx.lease);
            let worker = rhio_objects::publisher::worker::run(Arc::clone(cx), Arc::clone(&publication), requests);
            let issuer = rhio_objects::publisher::grant::run(Arc::clone(cx), Arc::clone(&publication));
            tasks.spawn("bucket-refill", rhio_objects_ops::refill::run(Arc::clone(cx), Arc::clone(&publication)));
            if entry.filter.has_moves {
                tasks.spawn("mover", rhio_objects_ops::mover::run(Arc::clone(cx), Arc::clone(&publication)));
            }
            spawn_publisher(tasks, gate, &*publication, worker, issuer);
            Some(publication)
        },
    ));
    let update = |running: &BucketSubscription, entry: &SubscribeBucket| {
        running.status.set_label(entry.name.clone());
        running.status.set_pattern(entry.pattern.clone());
        running.control.set_paused_by_config(entry.paused);
        record_author_name(&running.status, desired, running.author);
    };
    cx.registry.set_subscriptions(reconcile(
        &cx.registry.subscriptions(),
        subscribed,
        |running, entry| running.matches_config(entry) && Some(running.author) == entry.author.resolve(&desired.nodes),
        update,
        |entry| {
            let bucket = match entry.destination() {
                Some((bucket, scope)) => cx.store.bucket_in(&bucket, &scope)?,
                // Without a local bucket, it only lists the author's objects and reads them on demand.
                None => Arc::new(NoBucket),
            };
            let author = entry.author.resolve(&desired.nodes)?;
            let subscription =
                Arc::new(BucketSubscription::new(entry, bucket, author, cx.me, tasks.stop.child_token()));
            subscription.status.set_lease(&cx.lease);
            update(&subscription, entry);
            tasks.spawn(
                "bucket-subscriber",
                rhio_objects::subscriber::worker::run(Arc::clone(cx), Arc::clone(&subscription)),
            );
            if entry.backup_prefix.is_some() {
                tasks.spawn(
                    "backup-journal",
                    rhio_objects_ops::restore::writer::run(Arc::clone(cx), Arc::clone(&subscription)),
                );
            }
            tasks.spawn("bucket-receipts", rhio_objects::receipts::statements::run(cx, Arc::clone(&subscription)));
            Some(subscription)
        },
    ));
}

/// Withdraws the receipts of subscriptions that were removed.
fn withdraw_receipts(contexts: &Contexts) {
    let streams = contexts.messages.registry.subscriptions();
    let buckets = contexts.objects.registry.subscriptions();
    let ids = streams.iter().map(|of| of.status.id()).chain(buckets.iter().map(|of| of.status.id()));
    contexts.replication.receipts.board.retain(ids);
}

/// Revokes the forwarding grants of publications that were removed.
async fn revoke_grants(Contexts { replication, messages, objects, .. }: Contexts, expansion: Arc<Expansion>) {
    replication.grants.loaded().await;
    let subjects = messages.registry.publications().into_iter();
    let subjects = subjects.map(|of| Offer::Messages { stream: of.stream.clone(), filter: of.filter.clone() });
    let buckets = objects.registry.publications().into_iter().map(|of| Offer::Bucket(of.bucket.name().to_owned()));
    let granted = replication.grants.of(replication.me).into_iter().map(|grant| grant.statement().offer.clone());
    let expected = granted.filter(|offer| expansion.may_publish_later(offer));
    let offered: BTreeSet<String> = subjects.chain(buckets).chain(expected).map(|offer| offer.name()).collect();
    grant_issuer::revoke_unpublished(&replication, &offered);
}
