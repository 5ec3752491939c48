//! One new large object goes from site 0 to all others, which list only the author and are up to date before.
//!
//! Each reader fetches it in four concurrent parts. A site's uplink is shared equally by the parts that it sends, and
//! nothing else takes time.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::log::catalog::progress::Progress;
use rhio_core::sources::balancer::{self, Availability, Balancer, WantedContent};
use rhio_core::sources::redirect::DEFAULT_MAX_DIRECT;
use rhio_core::sources::redirect::{
    ContentDecision, RedirectRequest, Redirects, Referral, ReplicaCandidate, ReplicaCoverage,
};
use rhio_core::wire::frame::MAX_REFERRED;

use super::connections::Connections;
use super::fleet::{log_of, signing_key};
use super::limits::STEP;
use crate::rng::Rng;

/// Bytes of the object.
pub const OBJECT_SIZE: u64 = 64 << 20;
const PARTS: u64 = 4;
const PART_SIZE: u64 = OBJECT_SIZE / PARTS;
/// How often a reader retries an object that the author has refused.
const RETRY_INTERVAL: u64 = 2_000;

/// How the object has spread.
#[derive(Clone, Debug, PartialEq)]
pub struct ObjectOutcome {
    /// Milliseconds until the last site has it.
    pub complete_ms: u64,
    /// The author's egress, in copies of the object.
    pub author_copies: f64,
    /// The same for the busiest replica.
    pub replica_copies: f64,
}

struct Part {
    source: usize,
    request: balancer::Request,
    left: u64,
}

#[derive(Default)]
struct Reader {
    spread: Balancer,
    /// The author and the connected replicas.
    sources: Vec<usize>,
    is_redirected: bool,
    requested: u64,
    parts: Vec<Part>,
}

impl Reader {
    fn is_complete(&self) -> bool {
        self.requested == PARTS && self.parts.is_empty()
    }
}

struct Spreading {
    keys: Vec<PublicKey>,
    /// By site; the author's is unused.
    readers: Vec<Reader>,
    redirects: Redirects,
    now: u64,
}

/// Simulates `sites` sites with an uplink of `uplink_mbits` Mbit/s each.
pub fn spread_object(sites: usize, uplink_mbits: u64, seed: u64) -> ObjectOutcome {
    let mut rng = Rng::new(seed);
    let mut all = Spreading {
        keys: (0..sites).map(|_| signing_key(&mut rng).verifying_key().into()).collect(),
        readers: (0..sites).map(|_| Reader::default()).collect(),
        redirects: Redirects::default(),
        now: 0,
    };
    all.connect();
    let mut sent = vec![0; sites];
    while !all.readers[1..].iter().all(Reader::is_complete) {
        if all.now.is_multiple_of(RETRY_INTERVAL) {
            (1..sites).for_each(|reader| all.request(reader));
        }
        all.now += STEP;
        all.transfer(uplink_mbits * 125 * STEP, &mut sent);
    }
    let copies = |bytes: u64| bytes as f64 / OBJECT_SIZE as f64;
    let busiest = sent[1..].iter().copied().max().unwrap_or(0);
    ObjectOutcome { complete_ms: all.now, author_copies: copies(sent[0]), replica_copies: copies(busiest) }
}

fn request(reader: PublicKey) -> RedirectRequest<'static> {
    RedirectRequest { subscriber: reader, scope: "", is_granted: true, max_direct: DEFAULT_MAX_DIRECT }
}

impl Spreading {
    fn stocks(&self, sources: &[usize]) -> BTreeMap<PublicKey, Availability> {
        let stock = |source: usize| {
            let mut entries = Progress::default();
            if self.readers[source].is_complete() {
                entries.insert(0);
            }
            if source == 0 { Availability::All } else { Availability::Of(log_of(&self.keys[0]), entries) }
        };
        sources.iter().map(|source| (self.keys[*source], stock(*source))).collect()
    }

    /// Each reader in turn dials the replicas that the author names, and falls back if none has room.
    fn connect(&mut self) {
        let mut connections = Connections::new(self.keys.len());
        for reader in 1..self.keys.len() {
            let candidate =
                |peer: &PublicKey| ReplicaCandidate { peer: *peer, forwards: true, coverage: ReplicaCoverage::Enough };
            let key = self.keys[reader];
            let mut named = self.redirects.replicas(request(key), self.keys[1..].iter().map(candidate), 0);
            named.truncate(MAX_REFERRED);
            let replicas = named.iter().filter_map(|replica| self.keys.iter().position(|key| key == replica));
            let connected = replicas.filter(|replica| connections.dial(reader, *replica, true));
            let sources: Vec<_> = std::iter::once(0).chain(connected).collect();
            let mut referral = Referral::default();
            referral.set(&named, 0);
            let falls_back = referral.falls_back(&self.stocks(&sources), &BTreeSet::new(), 0);
            if falls_back {
                self.redirects.fall_back(key, "", 0);
            }
            let is_redirected = !named.is_empty() && !falls_back;
            self.readers[reader] = Reader { sources, is_redirected, ..Reader::default() };
        }
    }

    /// Requests the missing parts, until the author refuses one that no replica has.
    fn request(&mut self, reader: usize) {
        let (now, key) = (self.now, self.keys[reader]);
        while self.readers[reader].requested < PARTS {
            let stocks = self.stocks(&self.readers[reader].sources);
            let of = &mut self.readers[reader];
            let wanted =
                WantedContent { log: log_of(&self.keys[0]), entry: 0, is_rare: false, spares_author: of.is_redirected };
            let chosen = of.spread.choose(&stocks, &BTreeSet::new(), (wanted, PART_SIZE), now);
            let Some(source) = of.sources.iter().copied().find(|source| Some(self.keys[*source]) == chosen) else {
                return;
            };
            if source == 0 {
                let candidates = self.keys.iter().zip(&self.readers).skip(1).map(|(peer, other)| {
                    let behind = ReplicaCoverage::Behind { session_age: u64::MAX };
                    let coverage = if other.is_complete() { ReplicaCoverage::Enough } else { behind };
                    ReplicaCandidate { peer: *peer, forwards: true, coverage }
                });
                self.redirects.transfer_started(key, now);
                let content = (BlobHash::from_bytes([0; 32]), OBJECT_SIZE);
                if self.redirects.content(request(key), content, candidates, now) == ContentDecision::Redirect {
                    return self.redirects.transfer_ended(key, now);
                }
            }
            let of = &mut self.readers[reader];
            of.requested += 1;
            of.parts.push(Part { source, request: of.spread.ask(self.keys[source], PART_SIZE, now), left: PART_SIZE });
        }
    }

    /// Every site sends up to `capacity` bytes.
    fn transfer(&mut self, capacity: u64, sent: &mut [u64]) {
        let mut sending = vec![0; self.keys.len()];
        self.readers.iter().flat_map(|of| &of.parts).for_each(|part| sending[part.source] += 1);
        for (key, of) in self.keys.iter().zip(&mut self.readers) {
            for part in &mut of.parts {
                let bytes = (capacity / sending[part.source]).clamp(1, part.left);
                part.left -= bytes;
                sent[part.source] += bytes;
                of.spread.received(&mut part.request, bytes, self.now);
                if part.left == 0 && part.source == 0 {
                    self.redirects.transfer_ended(*key, self.now);
                }
            }
            of.parts.retain(|part| part.left > 0);
        }
    }
}
