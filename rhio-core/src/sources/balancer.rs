//! Whom a subscriber asks for content, when several nodes have it: each request goes to whoever will have sent it first. So
//! the fast ones get more, and none gets all.
//!
//! What that depends on is not the same for all content. A part of a large object takes as long as its bytes do, so what
//! counts is how many a node was asked for already, and how fast they come ([`Flow`]). A small object takes as long as the
//! way there and back, however many are on it at once. How fast its bytes come would only say how many were asked for: who
//! was asked first would stay the fastest. So there it counts how soon a node answers, and how many answers it owes
//! ([`Answers`]).
//!
//! Times are in milliseconds of any clock that does not go back.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{LogId, PublicKey};
use crate::log::catalog::progress::Progress;
use crate::objects::subscriber::transfer_plan::SMALL;

#[allow(deprecated)]
pub use deferral::Deferral;
use latency::Answers;
use throughput::Flow;

mod deferral;
mod latency;
mod throughput;

/// Waits after a failure: the first, and the longest. Whoever rests is asked only when nobody else is there.
const REST: (u64, u64) = (500, 60_000);
/// How long somebody is not asked who has sent what nobody signed.
const BAN: u64 = 600_000;
/// After so long without a request it is tried again how fast somebody is. A holder that is asked for a large object for the
/// first time has to read it before it can send anything.
const STALE: u64 = 3_000;
/// Content whose rest takes less than this is left where it is.
const WORTH: u64 = 3_000;
/// Somebody else must be so many times as fast to take over.
const FASTER: u64 = 4;

/// An entry of a catalog that asks for content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WantedContent {
    /// The catalog.
    pub log: LogId,
    /// The entry's number.
    pub entry: u64,
    /// A holder lacked it, whatever it said: the author is asked next. So nothing goes a long way round.
    pub is_rare: bool,
    /// The author serves enough others: a holder that has it is asked first, however fast the author is.
    pub spares_author: bool,
}

/// What a node says to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Availability {
    /// Everything: it is the author.
    All,
    /// What these entries of this catalog ask for.
    Of(LogId, Progress),
}

impl Availability {
    fn has(&self, wanted: WantedContent) -> bool {
        match self {
            Self::All => true,
            Self::Of(log, entries) => *log == wanted.log && entries.contains(wanted.entry) && !wanted.is_rare,
        }
    }
}

/// Something that a node was asked for.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// Which node.
    pub peer: PublicKey,
    /// Bytes, and how many of them have not come.
    len: u64,
    left: u64,
    since: u64,
    is_open: bool,
}

impl Request {
    fn is_small(&self) -> bool {
        self.len <= SMALL
    }
}

/// What is remembered of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Peer {
    /// Of small content.
    answers: Answers,
    /// Of all other.
    flow: Flow,
    /// When it was last asked, to take turns.
    turn: u64,
    failures: u32,
    rests_until: u64,
    banned_until: u64,
}

/// Who can be asked for content, and how that went.
#[derive(Clone, Debug, Default)]
pub struct Balancer {
    peers: BTreeMap<PublicKey, Peer>,
    turns: u64,
}

/// What is taken of whom nothing is known: to be as fast as the fastest.
#[derive(Clone, Copy)]
struct Best {
    answer: u64,
    rate: u64,
}

impl Balancer {
    fn peer(&self, peer: &PublicKey) -> Peer {
        self.peers.get(peer).copied().unwrap_or_default()
    }

    fn best<'a>(&self, peers: impl Iterator<Item = &'a PublicKey>, now: u64) -> Best {
        let unknown = Best { answer: u64::MAX, rate: throughput::UNKNOWN };
        let best = peers.map(|peer| self.peer(peer)).fold(unknown, |best, peer| Best {
            answer: best.answer.min(peer.answers.known(now).unwrap_or(u64::MAX)),
            rate: best.rate.max(peer.flow.rate(now).unwrap_or_default()),
        });
        if best.answer == u64::MAX { Best { answer: latency::UNKNOWN, ..best } } else { best }
    }

    /// Whom to ask for so many bytes: of those that can be asked, but for those that were `tried` in vain.
    pub fn choose(
        &mut self,
        open: &BTreeMap<PublicKey, Availability>,
        tried: &BTreeSet<PublicKey>,
        (wanted, len): (WantedContent, u64),
        now: u64,
    ) -> Option<PublicKey> {
        let best = self.best(open.keys(), now);
        let rank = |(key, stock): &(&PublicKey, &Availability)| {
            let peer = self.peer(key);
            let (is_full, cost, under_way) = match len <= SMALL {
                true => (peer.answers.is_full(now), peer.answers.cost(best.answer, now), peer.answers.owed()),
                false => (false, peer.flow.time(len, best.rate, now), peer.flow.under_way()),
            };
            let is_spared = wanted.spares_author && **stock == Availability::All;
            // Costs of one order count as the same, so that they take turns.
            (!stock.has(wanted), peer.rests_until > now, is_spared, is_full, cost.max(1).ilog2(), under_way, peer.turn)
        };
        // An author is heard again whatever it sent: nobody else may have what it signs next.
        let is_open = |(key, stock): &(&PublicKey, &Availability)| {
            !tried.contains(*key) && (**stock == Availability::All || !self.has_lied(key, now))
        };
        let (chosen, _) = open.iter().filter(is_open).min_by_key(rank)?;
        let chosen = *chosen;
        self.turns += 1;
        let turn = self.turns;
        self.peers.entry(chosen).or_default().turn = turn;
        Some(chosen)
    }

    /// Whether somebody else would have sent the rest of a request much earlier than the node that was asked for it.
    pub fn has_faster(
        &self,
        open: &BTreeMap<PublicKey, Availability>,
        tried: &BTreeSet<PublicKey>,
        (request, wanted): (&Request, WantedContent),
        now: u64,
    ) -> bool {
        let best = self.best(open.keys(), now);
        let own = match request.is_small() {
            // It will take at least as long again as it has: nobody knows what holds it up.
            true => now.saturating_sub(request.since),
            // The rest is among what is under way.
            false => self.peer(&request.peer).flow.time(0, best.rate, now),
        };
        let is_better = |(key, stock): (&PublicKey, &Availability)| {
            let peer = self.peer(key);
            let time = match request.is_small() {
                true => peer.answers.expected(best.answer, now) / latency::PRECISION,
                false => peer.flow.time(request.left, best.rate, now),
            };
            *key != request.peer
                && stock.has(wanted)
                && !tried.contains(key)
                && !self.has_lied(key, now)
                && peer.rests_until <= now
                && time.saturating_mul(FASTER) < own
        };
        own > WORTH && open.iter().any(is_better)
    }

    /// A node is asked for so many bytes.
    pub fn ask(&mut self, peer: PublicKey, len: u64, now: u64) -> Request {
        let request = Request { peer, len, left: len, since: now, is_open: true };
        let peer = self.peers.entry(peer).or_default();
        match request.is_small() {
            true => peer.answers.asked(now),
            false => peer.flow.asked(len, now),
        }
        request
    }

    /// So many bytes have come.
    pub fn came(&mut self, request: &mut Request, bytes: u64, now: u64) {
        let peer = self.peers.entry(request.peer).or_default();
        request.left = request.left.saturating_sub(bytes);
        (peer.failures, peer.rests_until) = (0, 0);
        match request.is_small() {
            true => peer.answers.heard(now),
            false => peer.flow.came(bytes, now),
        }
        if request.left == 0 {
            self.end(request, now);
        }
    }

    /// A request is over, whether everything has come or not. It may be told more than once.
    pub fn end(&mut self, request: &mut Request, now: u64) {
        let Some(peer) = self.peers.get_mut(&request.peer).filter(|_| std::mem::take(&mut request.is_open)) else {
            return;
        };
        let took = (request.left == 0).then(|| now.saturating_sub(request.since));
        match request.is_small() {
            true => peer.answers.ended(took, now),
            false => peer.flow.ended(request.left, now),
        }
    }

    /// It did not give what it was asked for.
    pub fn failed(&mut self, peer: PublicKey, now: u64) {
        let peer = self.peers.entry(peer).or_default();
        let rest = REST.0.saturating_mul(1 << peer.failures.min(16)).min(REST.1);
        peer.failures = peer.failures.saturating_add(1);
        peer.rests_until = now.saturating_add(rest);
    }

    /// It sent what nobody signed.
    pub fn lied(&mut self, peer: PublicKey, now: u64) {
        self.peers.entry(peer).or_default().banned_until = now.saturating_add(BAN);
    }

    /// Whether it has done so lately.
    pub fn has_lied(&self, peer: &PublicKey, now: u64) -> bool {
        self.peer(peer).banned_until > now
    }

    /// Forgets whom nothing more is to be remembered of, but for these.
    pub fn tidy(&mut self, open: &BTreeMap<PublicKey, Availability>, now: u64) {
        let is_idle = |peer: &Peer| peer.answers.owed() == 0 && peer.flow.is_idle();
        self.peers.retain(|key, peer| open.contains_key(key) || !is_idle(peer) || peer.banned_until > now);
    }
}

#[cfg(test)]
mod tests;
