//! The author's view of its subscribers: how far each is behind, and when it was last in contact.
//!
//! It is computed for each status request, from the receipts that subscribers send anyway. Those are stored, and
//! replicas forward them. Unlike `rhio receipts`, it compares positions in the logs and reads no source.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lag::{Evidence, Link, Log, Source, Target};
pub use offsets::Offsets;
use rhio_api::model::{Delivery, Subscriber, SubscriberState};
use rhio_api::times::rfc3339;
use rhio_core::id::{LogId, PublicKey};
use rhio_core::peers::access::AllowedPeers;
use rhio_core::receipts::format::Receipt;
use rhio_messages::publication::Publication;
use rhio_messages::publication::live_log::LiveLog;
use rhio_objects::publication::BucketPublication;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::server::access_list::{AccessList, Reader};
use rhio_replication::status::EntryStatus;

use crate::Router;
use crate::contexts::Contexts;

mod lag;
mod offsets;
mod totals;

#[derive(Debug, Default)]
pub struct SubscriberReport {
    /// The worst first.
    pub subscribers: Vec<Subscriber>,
    /// By the publication's id.
    pub deliveries: BTreeMap<String, Delivery>,
}

impl Router {
    /// The lag of every node that replicates this node's publications, or is listed as allowed to.
    pub async fn subscribers(&self) -> SubscriberReport {
        let mut offsets = self.offsets.lock().await;
        let snapshot = Snapshot::take(&self.contexts);
        let report = snapshot.report(&mut offsets);
        let has_more = Box::pin(offsets.load(&self.contexts.replication.state)).await;
        if has_more { snapshot.report(&mut offsets) } else { report }
    }
}

struct Published {
    id: String,
    name: String,
    allowed: AllowedPeers,
    reading: BTreeMap<PublicKey, Reader>,
    source: Source,
    bucket: Option<String>,
    /// A stream's open log, which has its latest operations in memory.
    live: Option<Arc<LiveLog>>,
}

impl Published {
    fn new(status: &EntryStatus, name: &str, access_list: &AccessList) -> Self {
        Self {
            id: status.id().to_owned(),
            name: status.label().unwrap_or_else(|| name.to_owned()),
            allowed: access_list.allowed(),
            reading: access_list.list().into_iter().map(|reader| (reader.peer, reader)).collect(),
            source: Source::default(),
            bucket: None,
            live: None,
        }
    }

    fn stream(publication: &Publication) -> Self {
        let inactive = Self::new(&publication.status, publication.filter.as_str(), &publication.access_list);
        let logs = publication.logs().borrow().clone();
        let Some(live) = logs.live else { return inactive };
        let progress = *live.progress().borrow();
        let open = Log { id: live.log, head: progress.tail.head, items: progress.tail.total.items, is_obsolete: false };
        let closed = logs.closed.iter().rev().map(|log| Log {
            id: log.descriptor.id(),
            head: log.head,
            items: log.total.items,
            is_obsolete: !log.descriptor.same_origin(&live.descriptor),
        });
        let logs = [open].into_iter().chain(closed).collect();
        Self { source: Source { logs, unsigned: progress.unsigned(), objects: None }, live: Some(live), ..inactive }
    }

    fn bucket(cx: &Contexts, publication: &BucketPublication) -> Self {
        let bucket = publication.bucket.name();
        let inactive = Self::new(&publication.status, bucket, &publication.access_list);
        let snapshot = cx.objects.registry.counts.get(publication);
        let Some((view, counts)) = snapshot.view.as_ref().zip(snapshot.counts) else { return inactive };
        let source = Source {
            logs: vec![Log { id: view.log, head: view.head, items: view.total.items, is_obsolete: false }],
            unsigned: snapshot.unpublished(),
            objects: Some(counts.objects),
        };
        Self { source, bucket: Some(bucket.to_owned()), ..inactive }
    }
}

struct Node {
    link: Link,
    last_contact: Option<u64>,
    summary: Subscriber,
}

struct Snapshot<'a> {
    cx: &'a Contexts,
    now: u64,
    publications: Vec<Published>,
    /// Without withdrawn ones.
    receipts: BTreeMap<LogId, Vec<Receipt>>,
    /// The time of each signer's latest receipt, by its own clock.
    signed_at: BTreeMap<PublicKey, u64>,
}

impl<'a> Snapshot<'a> {
    fn take(cx: &'a Contexts) -> Self {
        let mut receipts = BTreeMap::<_, Vec<_>>::new();
        let mut signed_at = BTreeMap::new();
        // Receipts are read before the logs, so that none is ahead of its log.
        for receipt in cx.replication.receipts.of_author(cx.replication.me) {
            let latest = signed_at.entry(receipt.signer()).or_insert(0);
            *latest = receipt.claim().time.max(*latest);
            if receipt.claim().head.is_some() {
                receipts.entry(receipt.claim().log).or_default().push(receipt);
            }
        }
        let streams = cx.messages.registry.publications().into_iter().map(|entry| Published::stream(&entry));
        let buckets = cx.objects.registry.publications().into_iter().map(|entry| Published::bucket(cx, &entry));
        Self { cx, publications: streams.chain(buckets).collect(), receipts, signed_at, now: now_millis() }
    }

    fn report(&self, offsets: &mut Offsets) -> SubscriberReport {
        let mut nodes = BTreeMap::new();
        let deliveries = self.publications.iter().map(|entry| (entry.id.clone(), self.add(entry, &mut nodes, offsets)));
        let mut deliveries: BTreeMap<_, _> = deliveries.collect();
        for publication in self.cx.mirrors.registry.publications() {
            deliveries.insert(publication.status.id().to_owned(), self.add_mirrored(&publication, &mut nodes));
        }
        let mut subscribers: Vec<_> = nodes.into_values().map(|node| node.summary).collect();
        subscribers.sort_by_cached_key(|one| (one.state, one.name.clone()));
        SubscriberReport { subscribers, deliveries }
    }

    /// Assesses each subscriber of one publication, and adds the results to `nodes`.
    fn add(&self, publication: &Published, nodes: &mut BTreeMap<PublicKey, Node>, offsets: &mut Offsets) -> Delivery {
        let Published { name, allowed, reading, source, bucket, live, .. } = publication;
        let mut receipts = BTreeMap::<_, Vec<_>>::new();
        for receipt in source.logs.iter().filter_map(|log| self.receipts.get(&log.id)).flatten() {
            receipts.entry(receipt.signer()).or_default().push(receipt);
        }
        let peers = match allowed {
            AllowedPeers::Listed(listed) => listed,
            AllowedPeers::Anyone => &self.signed_at.keys().chain(reading.keys()).copied().collect::<BTreeSet<_>>(),
        };
        let mut locate = |log, target| {
            let recent = match (live, target) {
                (Some(live), Target::Operation(seq)) if live.log == log => live.recent(seq),
                _ => None,
            };
            recent.map(|batch| offsets::of(&batch.operation)).or_else(|| offsets.get(log, target))
        };
        let mut delivery = Delivery { subscribers: 0, state: SubscriberState::NotReading, lag: None };
        for peer in peers.iter().filter(|peer| **peer != self.cx.replication.me) {
            let node = nodes.entry(*peer).or_insert_with(|| self.node(peer));
            let reader = reading.get(peer);
            let is_partial = |bucket| self.cx.objects.registry.partial_readers.contains(*peer, bucket);
            let evidence = Evidence {
                link: node.link,
                last_contact: node.last_contact,
                receipts: receipts.get(peer).map(Vec::as_slice).unwrap_or_default(),
                is_reading: reader.is_some(),
                acknowledged: reader.and_then(|reader| reader.applied),
                is_partial: bucket.as_deref().is_some_and(is_partial),
            };
            let assessment = source.assess(&evidence, &mut locate, self.now);
            totals::add(&mut node.summary, &mut delivery, name, assessment, evidence.is_subscribed());
        }
        delivery
    }

    /// Like [`add`](Self::add), for a stream that peers mirror.
    fn add_mirrored(&self, publication: &rhio_mirrors::Publication, nodes: &mut BTreeMap<PublicKey, Node>) -> Delivery {
        let name = publication.status.label().unwrap_or_else(|| publication.stream.clone());
        let backlogs = publication.backlogs();
        let reading: BTreeSet<_> = publication.access_list.list().iter().map(|reader| reader.peer).collect();
        let peers = match publication.access_list.allowed() {
            AllowedPeers::Listed(listed) => listed,
            AllowedPeers::Anyone => backlogs.keys().copied().collect(),
        };
        let mut delivery = Delivery { subscribers: 0, state: SubscriberState::NotReading, lag: None };
        for peer in peers.iter().filter(|peer| **peer != self.cx.replication.me) {
            let node = nodes.entry(*peer).or_insert_with(|| self.node(peer));
            let backlog = backlogs.get(peer).copied();
            let assessment = lag::assess_mirror(backlog, reading.contains(peer), node.link, SystemTime::now());
            totals::add(&mut node.summary, &mut delivery, &name, assessment, backlog.is_some());
        }
        delivery
    }

    /// A subscriber before any publication is added.
    fn node(&self, peer: &PublicKey) -> Node {
        let cx = &self.cx.replication;
        let connected = cx.links.get(peer).is_some();
        let via = cx.receipts.forwarder_of(peer).filter(|via| !connected && cx.links.get(via).is_some());
        let link = match via {
            _ if connected => Link::Connected,
            Some(_) => Link::Forwarded,
            None => Link::Offline,
        };
        let seen = cx.links.last_seen(peer).and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        let latest = seen.map(|at| at.as_millis() as u64).max(self.signed_at.get(peer).copied());
        let last_contact = if connected { Some(self.now) } else { latest.map(|at| at.min(self.now)) };
        let summary = Subscriber {
            public_key: peer.to_string(),
            name: cx.links.name(peer),
            state: SubscriberState::NotReading,
            connected,
            via: via.map(|via| cx.short_name(&via)),
            last_contact: last_contact.map(|at| rfc3339(UNIX_EPOCH + Duration::from_millis(at))),
            publications: 0,
            lag: None,
            lagging_count: 0,
            lagging: Vec::new(),
        };
        Node { link, last_contact, summary }
    }
}
