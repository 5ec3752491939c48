//! A snapshot of the router's state.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rhio_api::model::FollowedConsumer;
use rhio_core::id::PublicKey;
use rhio_core::log::fork::Fork;
use rhio_core::peers::advertisement::Advertisement;
use rhio_core::peers::grant::Offer;
use rhio_core::settings::router::{Fetch, KeyFilter};
use rhio_core::wire::Interest;
use rhio_net::records::PeerReport;

use crate::messages::consumer_state::ConsumerState;
use crate::messages::publication::Publication;
use crate::messages::subscription::{Discards, Subscription};
use crate::objects::failures::ObjectFailure;
use crate::objects::publication::BucketPublication;
use crate::objects::subscription::BucketSubscription;
use crate::objects::subscription::handover::HandoverStatus;
use crate::objects::transfers::Transfer;
use crate::objects::validation::HeldBack;
use crate::replication::context::Context;
use crate::replication::duplicate_keys;
use crate::replication::readership::Reader;
use crate::router::layers::Layers;
use crate::router::notices::{Finding, Findings};
use crate::router::reconcile::View;
use crate::router::reconcile::names::Blocked;
use crate::router::reconcile::placeholder::Placeholder;
use crate::status::diagnostic::{Diagnostic, ErrorCode};
use crate::status::{Count, Lag, LogEnd, Report, State, summarize};

/// Failed objects that are listed with an entry.
const MAX_FAILURES: usize = 100;

/// Everything that the router knows without IO.
#[derive(Debug, Default)]
pub struct Status {
    /// Subjects first, then buckets.
    pub publications: Vec<PublicationStatus>,
    /// Subjects first, then buckets, then those that wait for the peer that they name.
    pub subscriptions: Vec<SubscriptionStatus>,
    /// Known and connected peers.
    pub peers: Vec<PeerStatus>,
    /// Open invites: the invited name, and the expiry.
    pub invites: Vec<(String, SystemTime)>,
    /// Object transfers in flight.
    pub transfers: Vec<Transfer>,
    /// Proofs that an author signed two versions of a log.
    pub forks: Vec<Arc<Fork>>,
    /// The recent ones among them, of known authors.
    pub recent_forks: Vec<Arc<Fork>>,
    /// What degrades health besides waiting entries, each with what it is about.
    pub conditions: Vec<(String, Diagnostic)>,
}

/// What an entry replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// JetStream messages.
    Messages,
    /// The objects of a bucket.
    Objects,
}

/// A publication.
#[derive(Debug)]
pub struct PublicationStatus {
    /// Its id in the API.
    pub id: String,
    /// The name that the configuration gives it.
    pub label: Option<String>,
    /// What it replicates.
    pub kind: Kind,
    /// The subject filter or the bucket.
    pub source: String,
    /// The local stream or bucket.
    pub local: String,
    /// The published keys of a bucket.
    pub filter: KeyFilter,
    /// State and counters.
    pub report: Report,
    /// The durable end of its log.
    pub end: Option<LogEnd>,
    /// Messages or objects that are not signed yet; `None` while unknown.
    pub pending: Option<u64>,
    /// Objects that cannot be read.
    pub unreadable: u64,
    /// The objects in its catalog.
    pub objects: Count,
    /// The subscribers that it serves.
    pub readers: Vec<Reader>,
    /// When its forwarding grant expires, in milliseconds since the Unix epoch; 0 without one.
    pub forwardable_until: u64,
    /// Findings about the publication as a whole.
    pub notices: Vec<ObjectFailure>,
    /// How many objects have failed.
    pub failure_count: usize,
    /// The first of them.
    pub failures: Vec<ObjectFailure>,
}

/// A subscription.
#[derive(Debug)]
pub struct SubscriptionStatus {
    /// Its id in the API.
    pub id: String,
    /// The name that the configuration gives it.
    pub label: Option<String>,
    /// What it replicates.
    pub kind: Kind,
    /// The author's subject filter or bucket.
    pub source: String,
    /// The destination stream or bucket; empty for a light subscription.
    pub local: String,
    /// Which objects it stores; `None` for messages.
    pub fetch: Option<Fetch>,
    /// Its pinned prefixes.
    pub pins: Vec<String>,
    /// The prefix of the author's keys that it replicates; empty for none.
    pub prefix: String,
    /// What it prepends to them.
    pub local_prefix: String,
    /// Who publishes it; `None` while the peer that it names has not joined.
    pub author: Option<PublicKey>,
    /// The author's local name.
    pub author_name: Option<String>,
    /// The peer that it replicates from: the author or a replica.
    pub provider: Option<PublicKey>,
    /// Whether that peer is a replica that reaches the author.
    pub reaches_author: bool,
    /// The consumers that it selects.
    pub consumers: Vec<FollowedConsumer>,
    /// Whether the standby could take them over; `None` without a verdict.
    pub standby_ready: Option<bool>,
    /// State and counters.
    pub report: Report,
    /// The objects that it has stored.
    pub objects: Count,
    /// Whether deletes wait for confirmation.
    pub holds_deletes: bool,
    /// Findings about the subscription as a whole.
    pub notices: Vec<ObjectFailure>,
    /// How it writes to its bucket, and what that bucket's server supports.
    pub write_strategy: Option<String>,
    /// The copies that await their handover; `None` without `shard`.
    pub handover: Option<HandoverStatus>,
    /// What `require: valid` holds back; `None` without it.
    pub held_back: Option<HeldBack>,
    /// The subscribers that it forwards to.
    pub readers: Vec<Reader>,
    /// When the author's forwarding grant expires, in milliseconds since the Unix epoch; 0 without one.
    pub forwardable_until: u64,
    /// How many objects have failed.
    pub failure_count: usize,
    /// The first of them.
    pub failures: Vec<ObjectFailure>,
}

/// A peer.
#[derive(Debug)]
pub struct PeerStatus {
    /// Its local name.
    pub name: Option<String>,
    /// Whether it joined by invite and the configuration does not list it.
    pub is_joined: bool,
    /// Its connection. `addresses` holds its configured or stored endpoints, each as `host:port`.
    pub link: PeerReport,
    /// The logs that it advertises, each with its subject filter or bucket where that is known.
    pub logs: Vec<(Advertisement, Option<String>)>,
}

/// How much a snapshot contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Detail {
    Full,
    /// No peers or consumers, and no grant expiry for subscriptions, each of which would search all grants.
    Progress,
}

pub fn take(layers: &Layers, view: &View, detail: Detail) -> Status {
    let Layers { replication: cx, messages, objects } = layers;
    let until = |author, interest| match detail {
        Detail::Full => cx.grants.until(author, &interest).unwrap_or(0),
        Detail::Progress => 0,
    };
    let mut status = Status {
        peers: if detail == Detail::Full { peers(cx, view) } else { Vec::new() },
        conditions: view.conditions.clone(),
        transfers: objects.store.transfers.list(),
        forks: cx.forks.list(),
        recent_forks: cx.forks.recent(&cx.links.known()),
        ..Status::default()
    };
    let mut degrade = |what: &str, conditions: Vec<Diagnostic>| {
        status.conditions.extend(conditions.into_iter().map(|condition| (what.to_owned(), condition)));
    };
    let findings = Findings::new(layers);
    for entry in messages.registry.publications() {
        let skipped = findings.of_publication(entry.status.id(), &entry.readership);
        degrade(entry.status.name(), [entry.status.conditions(), skip_conditions(&skipped)].concat());
        let live = entry.logs().borrow().live.clone();
        degrade(entry.status.name(), Vec::from_iter(live.and_then(|live| entry.consumers_conflict(&live.source))));
        status.publications.push(stream_publication(&entry, skip_notices(skipped)));
    }
    for entry in messages.registry.subscriptions() {
        degrade(entry.status.name(), entry.status.conditions());
        degrade(entry.status.name(), Vec::from_iter(messages.consumers.condition(entry.status.id())));
        let discards = entry.discards().filter(|discards| discards.degrades_health);
        degrade(entry.status.name(), Vec::from_iter(discards.map(|discards| discards.diagnostic)));
        let until = until(entry.author, Interest::Messages(entry.filter.clone()));
        let mut subscription = stream_subscription(cx, &entry, until, &messages.consumers, detail);
        let skipped = Vec::from_iter(findings.of_stream(&entry));
        degrade(entry.status.name(), skip_conditions(&skipped));
        subscription.notices.extend(skip_notices(skipped));
        if let Some(waiting) = findings.waiting_publication(&entry) {
            degrade(entry.status.name(), vec![waiting]);
            subscription.report.lag = Lag::default();
            subscription.report.lag_age = None;
        }
        status.subscriptions.push(subscription);
    }
    for entry in objects.registry.publications() {
        degrade(entry.status.name(), [entry.status.conditions(), entry.failures.conditions()].concat());
        let skipped = findings.of_publication(entry.status.id(), &entry.readership);
        degrade(entry.status.name(), skip_conditions(&skipped));
        status.publications.push(bucket_publication(cx, &entry, skip_notices(skipped)));
    }
    for entry in objects.registry.subscriptions() {
        degrade(entry.status.name(), [entry.status.conditions(), entry.failures.conditions()].concat());
        degrade(entry.status.name(), [entry.handover.status().conditions(), entry.notices.conditions()].concat());
        let until = until(entry.author, Interest::Bucket(entry.remote.clone()));
        let mut subscription = bucket_subscription(cx, &entry, until);
        let skipped = Vec::from_iter(findings.of_bucket(&entry));
        degrade(entry.status.name(), skip_conditions(&skipped));
        subscription.notices.extend(skip_notices(skipped));
        if let Some(waiting) = findings.waiting_bucket(&entry).filter(|_| subscription.report.state == State::Active) {
            subscription.report.state = State::Waiting(waiting);
            subscription.report.lag = Lag::default();
            subscription.report.lag_age = None;
        }
        status.subscriptions.push(subscription);
    }
    degrade("blobs referenced by messages", objects.blob_requests.conditions());
    status.conditions.extend(duplicate_keys::conditions(cx));
    status.subscriptions.extend(view.placeholders.iter().map(blocked_subscription));
    status
}

fn skip_conditions(findings: &[Finding]) -> Vec<Diagnostic> {
    summarize(findings.iter().filter(|finding| finding.is_total).map(|finding| &finding.diagnostic))
}

fn skip_notices(findings: Vec<Finding>) -> Vec<ObjectFailure> {
    let notice = |Finding { diagnostic, since, .. }| ObjectFailure { name: "subscribe".to_owned(), diagnostic, since };
    findings.into_iter().map(notice).collect()
}

fn peers(cx: &Context, view: &View) -> Vec<PeerStatus> {
    let claims = cx.gossip.advertiser().map(|advertiser| advertiser.subscribe().borrow().clone()).unwrap_or_default();
    let peer = |link: PeerReport| {
        let advertised = claims.all().filter(|(by, _)| *by == link.peer);
        let logs = advertised.map(|(_, claim)| (*claim, cx.grants.name_of(&claim.author, claim.log))).collect();
        PeerStatus { name: cx.links.name(&link.peer), is_joined: view.joined.contains(&link.peer), link, logs }
    };
    cx.links.report().into_iter().map(peer).collect()
}

fn stream_publication(publication: &Publication, notices: Vec<ObjectFailure>) -> PublicationStatus {
    let live = publication.logs().borrow().live.clone();
    let progress = live.map(|live| (live.log, *live.progress().borrow()));
    PublicationStatus {
        id: publication.status.id().to_owned(),
        label: publication.status.label(),
        kind: Kind::Messages,
        source: publication.filter.to_string(),
        local: publication.stream.clone(),
        filter: KeyFilter::default(),
        report: publication.status.report(),
        end: progress.map(|(log, progress)| LogEnd {
            log,
            head: progress.tail.head,
            total: Count { messages: progress.tail.total.items, bytes: progress.tail.total.bytes },
            source: progress.tail.head.map(|_| progress.tail.through.seq.0),
        }),
        pending: progress.and_then(|(_, progress)| progress.unsigned()),
        unreadable: 0,
        objects: Count::default(),
        readers: publication.readership.list(),
        forwardable_until: publication.charter().map_or(0, |grant| grant.statement().until),
        notices,
        failure_count: 0,
        failures: Vec::new(),
    }
}

fn bucket_publication(
    cx: &Context,
    publication: &BucketPublication,
    mut notices: Vec<ObjectFailure>,
) -> PublicationStatus {
    let (bucket, view) = (publication.bucket.name(), publication.view().borrow().clone());
    let grant = cx.grants.get(cx.me, Offer::Bucket(bucket.to_owned()).name());
    let (unreadable, objects) = {
        let inventory = publication.inventory();
        (inventory.unread() as u64, Count { messages: inventory.len() as u64, bytes: inventory.bytes() })
    };
    notices.extend(unmatched_prefix(publication));
    PublicationStatus {
        id: publication.status.id().to_owned(),
        label: publication.status.label(),
        kind: Kind::Objects,
        source: bucket.to_owned(),
        local: bucket.to_owned(),
        filter: publication.filter.clone(),
        report: publication.status.report(),
        end: view.as_ref().map(|view| LogEnd {
            log: view.log,
            head: view.head,
            total: Count { messages: view.total.items, bytes: view.total.bytes },
            source: None,
        }),
        pending: view.and_then(|view| view.pending),
        unreadable,
        objects,
        readers: publication.readership.list(),
        forwardable_until: grant.map_or(0, |grant| grant.statement().until),
        notices,
        failure_count: publication.failures.count(),
        failures: publication.failures.list(None, MAX_FAILURES),
    }
}

/// A notice while the listing of a published prefix is complete and empty.
fn unmatched_prefix(publication: &BucketPublication) -> Option<ObjectFailure> {
    let prefix = &publication.filter.prefix;
    let view = publication.view().borrow().clone().filter(|view| view.pending == Some(0) && !prefix.is_empty())?;
    let inventory = publication.inventory();
    if inventory.len() + inventory.unread() + inventory.foreign_count() > 0 {
        return None;
    }
    let message = format!("no published object in bucket '{}' has the prefix '{prefix}'", publication.bucket.name());
    let since = publication.status.report().last_progress;
    Some(ObjectFailure {
        name: "prefix".to_owned(),
        diagnostic: Diagnostic::new(ErrorCode::PrefixUnmatched, message),
        since: since.unwrap_or(UNIX_EPOCH + Duration::from_millis(view.descriptor.epoch)),
    })
}

fn blocked_subscription(Placeholder { entry, status }: &Placeholder) -> SubscriptionStatus {
    let (kind, source, local, author) = match entry {
        Blocked::Subject(entry) => (Kind::Messages, entry.subject.as_str(), Some(&entry.stream), &entry.author),
        Blocked::Bucket(entry) => {
            (Kind::Objects, entry.remote_bucket.as_str(), entry.local_bucket.as_ref(), &entry.author)
        }
    };
    let (prefix, local_prefix) = match entry {
        Blocked::Subject(_) => Default::default(),
        Blocked::Bucket(entry) => (entry.prefix.clone(), entry.local_prefix.clone()),
    };
    SubscriptionStatus {
        id: status.id().to_owned(),
        label: status.label(),
        kind,
        source: source.to_owned(),
        local: local.cloned().unwrap_or_default(),
        fetch: if let Blocked::Bucket(entry) = entry { Some(entry.fetch.clone()) } else { None },
        pins: Vec::new(),
        prefix,
        local_prefix,
        author: None,
        author_name: Some(author.to_string()),
        provider: None,
        reaches_author: false,
        consumers: Vec::new(),
        standby_ready: None,
        report: status.report(),
        objects: Count::default(),
        holds_deletes: false,
        notices: Vec::new(),
        write_strategy: None,
        handover: None,
        held_back: None,
        readers: Vec::new(),
        forwardable_until: 0,
        failure_count: 0,
        failures: Vec::new(),
    }
}

fn stream_subscription(
    cx: &Context,
    subscription: &Subscription,
    forwardable_until: u64,
    consumers: &ConsumerState,
    detail: Detail,
) -> SubscriptionStatus {
    let id = subscription.status.id();
    let notice = |name: &str, found: Option<(Diagnostic, SystemTime)>| {
        found.map(|(diagnostic, since)| ObjectFailure { name: name.to_owned(), diagnostic, since })
    };
    let notices = [
        subscription.discards().map(discards_notice),
        notice("subject", subscription.unmatched()),
        notice("allow_batched", subscription.unbatched()),
        consumers.notice(id).map(|diagnostic| consumers_notice(subscription, diagnostic)),
    ];
    SubscriptionStatus {
        id: id.to_owned(),
        label: subscription.status.label(),
        kind: Kind::Messages,
        source: subscription.filter.to_string(),
        local: subscription.stream.clone(),
        fetch: None,
        pins: Vec::new(),
        prefix: String::new(),
        local_prefix: String::new(),
        author: Some(subscription.author),
        author_name: cx.links.name(&subscription.author),
        provider: subscription.provider(),
        reaches_author: subscription.held.reaches_author(),
        consumers: if detail == Detail::Full { consumers.status(id) } else { Vec::new() },
        standby_ready: consumers.is_ready(id),
        report: subscription.status.report(),
        objects: Count::default(),
        holds_deletes: false,
        notices: notices.into_iter().flatten().collect(),
        write_strategy: None,
        handover: None,
        held_back: None,
        readers: subscription.readership.list(),
        forwardable_until,
        failure_count: 0,
        failures: Vec::new(),
    }
}

fn discards_notice(Discards { diagnostic, since, .. }: Discards) -> ObjectFailure {
    ObjectFailure { name: "stream".to_owned(), diagnostic, since }
}

fn consumers_notice(subscription: &Subscription, diagnostic: Diagnostic) -> ObjectFailure {
    let since = subscription.status.report().last_progress.unwrap_or_else(SystemTime::now);
    ObjectFailure { name: "consumers".to_owned(), diagnostic, since }
}

fn bucket_subscription(cx: &Context, subscription: &BucketSubscription, forwardable_until: u64) -> SubscriptionStatus {
    SubscriptionStatus {
        id: subscription.status.id().to_owned(),
        label: subscription.status.label(),
        kind: Kind::Objects,
        source: subscription.remote.clone(),
        local: subscription.bucket.name().to_owned(),
        fetch: Some(subscription.fetch.clone()),
        pins: subscription.pins.list().into_iter().collect(),
        prefix: subscription.keys.prefix.clone(),
        local_prefix: subscription.keys.local_prefix.clone(),
        author: Some(subscription.author),
        author_name: cx.links.name(&subscription.author),
        provider: subscription.provider(),
        reaches_author: subscription.held.reaches_author(),
        consumers: Vec::new(),
        standby_ready: None,
        report: subscription.status.report(),
        objects: subscription.here(),
        holds_deletes: subscription.holds_deletes(),
        notices: subscription.notices.list(None, MAX_FAILURES),
        held_back: subscription.held_back(),
        handover: subscription.shard().map(|_| subscription.handover.status()),
        write_strategy: subscription
            .has_bucket()
            .then(|| format!("{}; {}", subscription.strategy(), subscription.capabilities())),
        readers: subscription.readership.list(),
        forwardable_until,
        failure_count: subscription.failures.count(),
        failures: subscription.failures.list(None, MAX_FAILURES),
    }
}
