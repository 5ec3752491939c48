//! The subscriber's side: which replicas it tries, and how long it waits for those that the author of a bucket has
//! named.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::PublicKey;
use crate::sources::balancer::{Availability, WantedContent};

/// How long a redirected subscriber, of a stream or a bucket, tries to reach a replica before it falls back to the
/// author.
pub const DIAL_TIMEOUT: u64 = 3_000;
/// How long replicas may make no progress, plus the time that the object takes at the minimum rate. An idle replica
/// takes a second to report a new object.
pub(super) const STALL_TIMEOUT: u64 = 3_000;
const MIN_BYTES_PER_MS: u64 = 1_000;
/// How long a backlog is left to replicas, which may be slower than the author writes.
pub(super) const BACKLOG_TIMEOUT: u64 = 60_000;

/// The replicas that a redirected stream subscriber tries, of the reachable peers that advertise the author's logs.
///
/// The author feeds those that it has `introduced`. Any other may be redirected too and choose this subscriber in turn,
/// so the others count only if the author could introduce none.
pub fn redirect_targets(advertisers: BTreeSet<PublicKey>, introduced: &BTreeSet<PublicKey>) -> BTreeSet<PublicKey> {
    if advertisers.is_disjoint(introduced) { advertisers } else { &advertisers & introduced }
}

/// The replicas that the author has named in one session. Only the author has a new object, so the subscriber lets them
/// fetch it first.
#[derive(Clone, Debug, Default)]
pub struct Referral {
    replicas: Vec<PublicKey>,
    named_at: u64,
    /// They advertise an object that none of them delivers.
    is_undelivered: bool,
    has_fallen_back: bool,
    /// The number of entries received when the first missing one was scheduled, and when that was.
    backlog: (u64, u64),
    /// How many entries the replicas had in total at the last wait, and since when.
    progress: Option<(u64, u64)>,
}

impl Referral {
    pub fn replicas(&self) -> &[PublicKey] {
        &self.replicas
    }

    /// The author names these. Returns whether that is a change.
    pub fn set(&mut self, replicas: &[PublicKey], now: u64) -> bool {
        let is_new = self.replicas != replicas;
        if is_new {
            *self = Self { replicas: replicas.to_vec(), named_at: now, backlog: self.backlog, ..Self::default() };
        }
        is_new
    }

    /// The author refused an object, and so did every replica that advertises it.
    pub fn undelivered(&mut self) {
        self.is_undelivered = true;
    }

    /// Whether to ask the author to serve this subscriber; true at most once per referral. `sources` are the connected
    /// peers.
    pub fn falls_back(
        &mut self,
        sources: &BTreeMap<PublicKey, Availability>,
        dialled: &BTreeSet<PublicKey>,
        now: u64,
    ) -> bool {
        let is_dialling = now < self.named_at.saturating_add(DIAL_TIMEOUT);
        let may_serve = |peer: &PublicKey| sources.contains_key(peer) || (is_dialling && dialled.contains(peer));
        let is_useless = self.is_undelivered || !self.replicas.iter().any(may_serve);
        let is_due = is_useless && !self.replicas.is_empty() && !self.has_fallen_back;
        self.has_fallen_back |= is_due;
        is_due
    }

    /// Until when `entry`, of `received` entries, is left to replicas. Entries that were missing together share a
    /// deadline, so that their waits do not add up.
    pub fn deadline(&mut self, entry: u64, received: u64, now: u64) -> Option<u64> {
        if self.replicas.is_empty() {
            return None;
        }
        if entry >= self.backlog.0 {
            self.backlog = (received, now);
        }
        Some(self.backlog.1.min(now).saturating_add(BACKLOG_TIMEOUT)).filter(|deadline| now < *deadline)
    }

    /// Whether to keep waiting for `len` bytes: no replica has them yet, and a named one is connected and making
    /// progress.
    pub fn defers(
        &mut self,
        sources: &BTreeMap<PublicKey, Availability>,
        wanted: WantedContent,
        len: u64,
        now: u64,
    ) -> bool {
        if Self::is_advertised(sources, wanted) {
            return false;
        }
        let counts = self.replicas.iter().filter_map(|peer| match sources.get(peer) {
            Some(Availability::Of(log, entries)) if *log == wanted.log => Some(entries.count()),
            _ => None,
        });
        let Some(count) = counts.reduce(u64::saturating_add) else { return false };
        let since = self.progress.filter(|(before, _)| *before == count).map_or(now, |(_, since)| since);
        self.progress = Some((count, since));
        now < since.saturating_add(STALL_TIMEOUT + len / MIN_BYTES_PER_MS)
    }

    /// Whether a connected replica advertises this content.
    pub fn is_advertised(sources: &BTreeMap<PublicKey, Availability>, wanted: WantedContent) -> bool {
        sources.values().any(|source| match source {
            Availability::Of(log, entries) => *log == wanted.log && entries.contains(wanted.entry),
            Availability::All => false,
        })
    }
}
