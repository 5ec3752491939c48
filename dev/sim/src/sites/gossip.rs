//! One gossip stream on each connection: peer records, availability advertisements and introductions.

use std::collections::VecDeque;
use std::sync::Arc;

use rhio_core::peers::address_book::{GossipState, RecordOutcome};
use rhio_core::peers::advertisement::{Advertisement, MAX_PER_ROUND, PeerVersions, SignedAdvertisement, Visibility};
use rhio_core::peers::introduction::{Introduction, SignedIntroduction};
use rhio_core::peers::record::SignedPeerRecord;
use rhio_core::wire::HEADER_LEN;

use super::fleet::{Fleet, address};
use super::limits::{FRAME_COST, GOSSIP_RATE, STEP};
use super::topology::Detail;

/// Gossip that a site has sent, without QUIC's overhead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Frames.
    pub frames: u64,
    /// Their bytes.
    pub bytes: u64,
}

impl Traffic {
    pub(super) fn count(&mut self, payload: usize) {
        self.frames += 1;
        self.bytes += (HEADER_LEN + payload) as u64;
    }
}

enum Frame {
    Record(Arc<SignedPeerRecord>),
    Advertisement(Arc<SignedAdvertisement>),
    Introduction(Box<SignedIntroduction>),
}

impl Frame {
    fn payload_len(&self) -> usize {
        match self {
            Self::Record(signed) => signed.raw().len(),
            Self::Advertisement(signed) => signed.raw().len(),
            Self::Introduction(signed) => signed.raw().len(),
        }
    }
}

/// One site's end of a stream.
#[derive(Default)]
struct End {
    me: usize,
    peer: usize,
    records: GossipState,
    claims: PeerVersions,
    /// The site's change counts when it last sent.
    book_seen: Option<u64>,
    claims_seen: Option<u64>,
    is_open: bool,
    inbox: VecDeque<Frame>,
}

/// Decides which gossip a peer may receive.
struct Audience<'a> {
    fleet: &'a Fleet,
    me: usize,
    peer: usize,
}

impl Visibility for Audience<'_> {
    fn may_know(&self, claim: &Advertisement) -> bool {
        let author = self.fleet.index[&claim.author];
        author == self.peer || self.fleet.topology.subscribes(self.peer, author)
    }

    fn is_fed(&self, claim: &Advertisement) -> bool {
        let author = self.fleet.index[&claim.author];
        self.fleet.sites[self.peer].subscriptions.get(&author).is_some_and(|of| of.provider == Some(self.me))
    }
}

pub(super) struct Gossip {
    /// The two ends of a stream are neighbours.
    ends: Vec<End>,
    /// By site.
    pub(super) sent: Vec<Traffic>,
}

impl Gossip {
    pub(super) fn new(sites: usize) -> Self {
        Self { ends: Vec::new(), sent: vec![Traffic::default(); sites] }
    }

    /// Delivers the frames of the last step, and sends what is due.
    pub(super) fn step(&mut self, fleet: &mut Fleet) {
        for (from, to) in std::mem::take(&mut fleet.connections.new) {
            if fleet.detail == Detail::Full || from == 0 || to == 0 {
                self.ends.extend([(from, to), (to, from)].map(|(me, peer)| End { me, peer, ..End::default() }));
            }
        }
        for end in &mut self.ends {
            end.receive(fleet);
        }
        for at in 0..self.ends.len() {
            let frames = self.ends[at].due(fleet);
            frames.iter().for_each(|frame| self.sent[self.ends[at].me].count(frame.payload_len()));
            self.ends[at ^ 1].inbox.extend(frames);
        }
    }

    /// Whether peer records are still in flight.
    pub(super) fn is_flooding(&self) -> bool {
        self.ends.iter().flat_map(|end| &end.inbox).any(|frame| matches!(frame, Frame::Record(_)))
    }
}

impl End {
    fn receive(&mut self, fleet: &mut Fleet) {
        let (from, now) = (fleet.sites[self.peer].key, fleet.now);
        let mut cost = 0;
        while cost < GOSSIP_RATE * STEP as usize / 1000
            && let Some(frame) = self.inbox.pop_front()
        {
            cost += HEADER_LEN + frame.payload_len() + FRAME_COST;
            let site = &mut fleet.sites[self.me];
            match frame {
                Frame::Record(signed) => {
                    self.records.mark_known(&signed);
                    site.book_changes +=
                        u64::from(site.book.receive(from, (*signed).clone(), now) == RecordOutcome::News);
                }
                Frame::Advertisement(signed) => {
                    self.claims.mark_known(&signed);
                    let author = fleet.index[&signed.statement().author];
                    if signed.by() != site.key && (author == self.me || site.subscriptions.contains_key(&author)) {
                        site.claim_changes += u64::from(site.claims.receive(from, (*signed).clone(), now));
                    }
                }
                Frame::Introduction(signed) => {
                    site.invitations.receive(from, *signed, now);
                }
            }
        }
    }

    fn due(&mut self, fleet: &Fleet) -> Vec<Frame> {
        let (site, peer, now) = (&fleet.sites[self.me], fleet.sites[self.peer].key, fleet.now);
        let mut frames = Vec::new();
        if self.book_seen.replace(site.book_changes) != Some(site.book_changes) {
            for signed in site.book.due(&peer, &mut self.records, now) {
                self.records.mark_known(&signed);
                frames.push(Frame::Record(signed));
            }
        }
        if self.claims_seen != Some(site.claim_changes) {
            let audience = Audience { fleet, me: self.me, peer: self.peer };
            let due = site.claims.due(&site.key, &peer, &mut self.claims, &audience);
            self.claims_seen = (due.len() < MAX_PER_ROUND).then_some(site.claim_changes);
            for signed in due {
                self.claims.mark_known(&signed);
                frames.push(Frame::Advertisement(signed));
            }
        }
        if !std::mem::replace(&mut self.is_open, true) && site.subscriptions.contains_key(&self.peer) {
            let invitation = Introduction::new(peer, now, false, &[address(self.me)]);
            frames.push(Frame::Introduction(Box::new(SignedIntroduction::sign(&site.signing, invitation))));
        }
        frames
    }
}
