//! One site's rounds, in the order of `crates/messages/src/consumers/round.rs`. The core takes the decisions.

use rhio_core::subject::Filter;
use rhio_messages_proto::consumers::cursor::{ConsumerCursor, DestinationVisitor, Location};
use rhio_messages_proto::consumers::ownership::{ConsumerAction, Entry, Ownership};
use rhio_messages_proto::consumers::promotion::{PromotionCandidate, PromotionMode};
use rhio_messages_proto::consumers::roles;
use rhio_messages_proto::consumers::roles::{Role, SiteRelation};
use testkit::failover::{Active, CONSUMERS, Consumer, Problem, Site, Status, selects, subject};

use crate::failover::jetstream::{self, Message, Stream};

/// No stream is ever re-created.
const INCARNATION: &str = "";

/// What a source reports about a consumer.
#[derive(Clone, Copy)]
pub struct Snapshot {
    pub site: roles::ConsumerAtSite,
    pub floor: u64,
    pub delivered: u64,
    pub in_flight: usize,
    pub backlog: u64,
    pub last_seq: u64,
}

/// What a restart of rhio loses.
#[derive(Default)]
pub struct Memory {
    /// The source's floor when the last backward scan ran.
    pub looked_back: [Option<u64>; 2],
    pub statuses: [Option<Status>; 2],
}

#[derive(Default)]
pub struct Node {
    pub site: Site,
    pub stream: Stream,
    pub consumers: [Option<jetstream::Consumer>; 2],
    pub ownership: Ownership,
    /// The last ones, which the state stream keeps.
    pub snapshots: [Option<Snapshot>; 2],
    pub memory: Memory,
}

pub fn name(consumer: Consumer) -> &'static str {
    CONSUMERS[consumer].0
}

pub fn filters(consumer: Consumer) -> Vec<Filter> {
    vec![Filter::parse(CONSUMERS[consumer].1).unwrap()]
}

impl Node {
    pub fn local(&mut self, consumer: Consumer) -> &mut jetstream::Consumer {
        self.consumers[consumer].as_mut().expect("a local consumer")
    }

    pub fn entry(&mut self, consumer: Consumer) -> &mut Entry {
        self.ownership.entries.entry(name(consumer).to_owned()).or_default()
    }

    pub fn describe(&self, consumer: Consumer) -> Option<Snapshot> {
        let local = self.consumers[consumer].as_ref()?;
        let site = roles::ConsumerAtSite {
            role: self.ownership.role(name(consumer), local.is_paused),
            term: self.ownership.term(name(consumer)),
            is_unused: !local.has_delivered && local.delivered <= self.stream.evicted,
        };
        let in_flight = local.ack_pending.len();
        let backlog = (self.stream.matching(consumer, local.delivered).count() + in_flight) as u64;
        let last_seq = self.stream.last();
        Some(Snapshot { site, floor: local.floor(), delivered: local.delivered, in_flight, backlog, last_seq })
    }

    pub fn candidate(&self, consumer: Consumer, is_fresh: bool) -> Option<PromotionCandidate> {
        let source = self.snapshots[consumer]?.site;
        Some(PromotionCandidate {
            local: self.describe(consumer)?.site,
            source,
            is_shared: true,
            is_source_current: is_fresh,
        })
    }

    /// The messages that the `peer` has published and this site has yet to store.
    pub fn lacks(&self, peer: &Self) -> Vec<Message> {
        let own = |message: &&Message| message.origin == peer.site;
        peer.stream.history.iter().filter(own).skip(self.stream.history.iter().filter(own).count()).copied().collect()
    }

    /// A replicated message carries its source sequence. For any other, the `peer` must be reachable.
    fn locate(&self, message: Message, peer: Option<&Self>) -> Location {
        if message.origin != self.site {
            return Location::At(message.origin_seq);
        }
        let Some(peer) = peer else { return Location::Unknown };
        match (1..).zip(&peer.stream.history).find(|(_, stored)| stored.id == message.id) {
            Some((seq, _)) if seq <= peer.stream.evicted => Location::Dropped,
            Some((seq, _)) => Location::At(seq),
            None => Location::Absent,
        }
    }

    pub fn scan(&self, visitor: &mut impl DestinationVisitor, peer: Option<&Self>) {
        for (seq, message) in self.stream.after(visitor.start() - 1) {
            visitor.visit(seq, subject(message.id).as_bytes(), self.locate(message, peer));
        }
        visitor.finish(self.stream.last());
    }

    /// Updates one consumer. `force` is set if the round is part of its promotion. Returns the scan, if it follows.
    pub fn round(
        &mut self,
        consumer: Consumer,
        peer: Option<&Self>,
        mode: Option<PromotionMode>,
    ) -> Option<ConsumerCursor> {
        if let Some(peer) = peer {
            self.snapshots[consumer] = peer.describe(consumer);
        }
        let source = self.snapshots[consumer];
        let local = self.describe(consumer);
        let looked_back = self.memory.looked_back[consumer].take();
        let roles = [local, source].map(|snapshot| snapshot.map(|snapshot| snapshot.site.role));
        let cursor = match (self.ownership.claim(name(consumer), roles[0], roles[1], false), source, local) {
            (ConsumerAction::Follow, Some(source), _) if self.follows(consumer, peer.is_some(), mode) => {
                Some(self.follow(consumer, source, peer, looked_back))
            }
            (ConsumerAction::Local | ConsumerAction::Promoted, Some(source), Some(local)) => {
                if source.site.number() > local.site.number() {
                    self.entry(consumer).observe(source.site, local.delivered);
                }
                None
            }
            _ => None,
        };
        self.memory.statuses[consumer] = Some(self.status(consumer, peer, cursor.as_ref()));
        cursor
    }

    fn follows(&self, consumer: Consumer, is_fresh: bool, mode: Option<PromotionMode>) -> bool {
        self.candidate(consumer, is_fresh).is_none_or(|candidate| {
            let may_move = is_fresh || candidate.local.role == Role::Copy;
            (may_move && candidate.relation() == SiteRelation::Follows)
                || mode.is_some_and(|mode| candidate.yields(mode))
        })
    }

    fn follow(
        &mut self,
        consumer: Consumer,
        source: Snapshot,
        peer: Option<&Self>,
        looked_back: Option<u64>,
    ) -> ConsumerCursor {
        let before = self.entry(consumer).clone();
        let is_new = self.consumers[consumer].is_none();
        let is_rewound = peer.is_some() && before.is_rewound(INCARNATION, source.delivered);
        let local =
            self.consumers[consumer].get_or_insert(jetstream::Consumer { is_paused: true, ..Default::default() });
        for start in before.drill_start().into_iter().chain(is_rewound.then_some(before.base + 1)) {
            local.reset(start.min(local.position()));
        }
        let mut cursor = ConsumerCursor::new(filters(consumer), source.floor, local.position());
        cursor.base = before.base;
        self.entry(consumer).follow(source.site);
        if peer.is_some() {
            self.entry(consumer).source =
                (source.site.role == Role::Active).then(|| (INCARNATION.into(), source.floor));
            let is_changed = is_new || is_rewound || before.is_demoted;
            if source.backlog > 0 && (is_changed || looked_back.is_none_or(|floor| floor > source.floor)) {
                let is_pending = |message| matches!(self.locate(message, peer), Location::At(at) if at > source.floor);
                let first = self.stream.after(0).find(|(_, it)| selects(consumer, it.id) && is_pending(*it));
                cursor.next = first.map_or(cursor.next, |(seq, _)| seq.min(cursor.next));
            }
            self.memory.looked_back[consumer] = Some(source.floor);
            if cursor.next <= self.local(consumer).delivered {
                self.local(consumer).reset(cursor.next);
            }
        }
        self.scan(&mut cursor, peer);
        if cursor.next > self.local(consumer).position() {
            self.local(consumer).reset(cursor.next);
        }
        cursor
    }

    pub fn status(&self, consumer: Consumer, peer: Option<&Self>, cursor: Option<&ConsumerCursor>) -> Status {
        let local = self.describe(consumer);
        let source = self.snapshots[consumer].filter(|_| peer.is_some());
        let active = match [local, source].map(|it| it.is_some_and(|it| it.site.role == Role::Active)) {
            [true, true] => Active::Both,
            [true, false] => Active::Here,
            [false, true] => Active::Source,
            [false, false] if peer.is_some() => Active::Neither,
            [false, false] => Active::Unknown,
        };
        let problem = match source.and(self.candidate(consumer, true)).map(|candidate| candidate.relation()) {
            Some(SiteRelation::BothActive) => Some(Problem::BothActive),
            Some(SiteRelation::Diverged) => Some(Problem::Diverged),
            _ => None,
        };
        let has_backlog = local.zip(source).is_some_and(|(local, source)| local.backlog >= source.backlog);
        let ready = cursor.map(|cursor| cursor.is_complete() && !cursor.is_held_back() && has_backlog);
        Status { active, ready, problem }
    }
}
