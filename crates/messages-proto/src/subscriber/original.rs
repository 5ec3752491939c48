//! Recognises the messages that the original rhio delivered. Times are nanoseconds since the Unix epoch.
//!
//! Such a *copy* names its author and nothing of its place at the source. The original delivers in any order, reorders headers,
//! and may drop a message that equals an earlier one. So a record is matched by content with the earliest unused copy that was
//! stored after it. Where that is in doubt, the record is written.

pub mod deliveries;

use std::collections::HashSet;

use rhio_core::headers;

/// The original's signature. With [`headers::PUBLIC_KEY`] it is all that the original adds to a message.
const SIGNATURE: &str = "X-Rhio-Signature";
/// How far the destination's clock may be behind the source's.
pub(super) const MAX_SKEW: u64 = 60_000_000_000;
/// Maximum skew that is accepted on the evidence that later records have copies.
const SMALL_SKEW: u64 = 2_000_000_000;
/// Maximum margin added to an observed skew, for latency jitter.
const SKEW_MARGIN: u64 = 100_000_000;
/// Number of copies that must predate their records to prove a skew without other evidence.
const SKEW_SAMPLES: u64 = 64;

/// The author of a message that the original delivered, in hex digits.
pub fn author(block: &[u8]) -> Option<&[u8]> {
    let is_signed = headers::get(block, SIGNATURE).is_some_and(|signature| signature.len() == 128);
    (is_signed && headers::get(block, headers::SOURCE).is_none()).then(|| headers::get(block, headers::PUBLIC_KEY))?
}

fn short_hash(hasher: &blake3::Hasher) -> u64 {
    hasher.finalize().as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes))
}

/// What a record and its copy have in common. Servers remove some `Nats-Expected-` headers when they store a message.
pub fn fingerprint(subject: &[u8], block: &[u8], payload: &[u8]) -> u64 {
    let is_content = |name: &[u8]| {
        name != SIGNATURE.as_bytes() && name != headers::PUBLIC_KEY.as_bytes() && !name.starts_with(b"Nats-Expected-")
    };
    let lines = headers::lines(block).filter(|line| is_content(line.name));
    let mut lines: Vec<_> = lines.map(|line| [line.name, line.value]).collect();
    lines.sort_unstable();
    let mut hasher = blake3::Hasher::new();
    for field in [subject, payload].into_iter().chain(lines.into_iter().flatten()) {
        hasher.update(&(field.len() as u64).to_le_bytes()).update(field);
    }
    short_hash(&hasher)
}

/// Which source timestamps can have a copy.
#[derive(Clone, Copy, Debug)]
pub struct MigrationHorizon {
    /// When the author's first log began. The original had stopped by then.
    pub migrated: u64,
    /// When the newest copy was stored.
    pub newest: u64,
}

impl MigrationHorizon {
    /// Whether a record with this timestamp can have one.
    pub fn includes(self, time: u64) -> bool {
        let skew = if time < self.migrated { MAX_SKEW } else { 0 };
        time < self.migrated.saturating_add(MAX_SKEW) && time <= self.newest.saturating_add(skew)
    }
}

/// A message of the author's log.
#[derive(Clone, Copy, Debug)]
pub struct Record<'a> {
    /// Its local subject.
    pub subject: &'a [u8],
    pub fingerprint: u64,
    /// When the source stored it.
    pub time: u64,
    /// The log lists every message that the source has stored before it.
    pub follows_all: bool,
}

/// Properties of the source and destination streams.
#[derive(Clone, Copy, Debug)]
pub struct Streams {
    /// Which records can have a copy.
    pub horizon: MigrationHorizon,
    pub source_created: u64,
    /// How many messages the destination has dropped from its start.
    pub dropped: u64,
    /// When it stored the oldest that it still has.
    pub oldest: u64,
    /// It keeps only the last few messages of each subject.
    pub keeps_last: bool,
}

/// Counts of records, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Skipped, because the destination has a copy.
    pub recognized: u64,
    /// Skipped, because they precede what the destination has retained.
    pub expired: u64,
    /// Written.
    pub missing: u64,
    /// Those of the written ones whose copy may be beyond the window.
    pub unverified: u64,
}

/// A copy in 16 bytes: the lowest bit of its time says whether it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Stored {
    fingerprint: u64,
    time_and_used: u64,
}

impl Stored {
    fn time(self) -> u64 {
        self.time_and_used | 1
    }

    fn is_used(self) -> bool {
        self.time_and_used & 1 == 1
    }
}

/// Matches a log's records, in their order, against a sliding window of copies.
#[derive(Debug)]
pub struct LegacyCopyMatcher {
    streams: Streams,
    capacity: usize,
    /// Sorted while `median` is set.
    window: Vec<Stored>,
    /// The median time in the window. `None` while it is being filled.
    median: Option<u64>,
    /// No copies follow the window.
    is_complete: bool,
    used: usize,
    /// How far the destination's clock is known to be behind.
    skew: u64,
    /// Unique copies that were stored before their record, and those that were not.
    samples: (u64, u64),
    /// Subjects whose last message is now an older one than their copies.
    overtaken: HashSet<u64>,
    counts: Counts,
}

impl LegacyCopyMatcher {
    /// The window holds `capacity` copies.
    pub fn new(streams: Streams, capacity: usize) -> Self {
        Self {
            // A subject's limit drops messages anywhere, so the stream's start says nothing.
            streams: Streams { dropped: if streams.keeps_last { 0 } else { streams.dropped }, ..streams },
            capacity: capacity.max(2),
            window: Vec::new(),
            median: None,
            is_complete: false,
            used: 0,
            skew: 0,
            samples: (0, 0),
            overtaken: HashSet::new(),
            counts: Counts::default(),
        }
    }

    /// Advances the window to records from `time` on, if half of it is spent. Returns whether it needs a refill:
    /// [`add`](Self::add) copies while it [has capacity](Self::has_capacity), then call [`end_refill`](Self::end_refill).
    pub fn slide(&mut self, time: u64) -> bool {
        let (Some(median), earliest) = (self.median, time.saturating_sub(self.skew)) else { return true };
        if self.is_complete || self.used < self.capacity / 2 && median >= earliest {
            return false;
        }
        self.window.retain(|copy| !copy.is_used() && copy.time() >= earliest);
        (self.median, self.used) = (None, 0);
        true
    }

    /// Whether the window takes another copy.
    pub fn has_capacity(&self) -> bool {
        self.window.len() < self.capacity
    }

    /// Adds the destination's next copy.
    pub fn add(&mut self, fingerprint: u64, time: u64) {
        self.window.push(Stored { fingerprint, time_and_used: time & !1 });
    }

    /// Ends a refill. Spare capacity means that no copies follow.
    pub fn end_refill(&mut self) {
        self.is_complete = self.has_capacity();
        let middle = self.window.len() / 2;
        self.median = Some(match self.is_complete {
            true => 0,
            false => self.window.select_nth_unstable_by_key(middle, |copy| copy.time()).1.time(),
        });
        self.window.sort_unstable();
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether to skip each of the log's next records.
    pub fn skips(&mut self, records: &[Record<'_>]) -> Vec<bool> {
        self.learn_skew(records);
        records.iter().map(|record| self.streams.horizon.includes(record.time) && self.skip(record)).collect()
    }

    /// The copies with this content, oldest first.
    fn equal(&mut self, fingerprint: u64) -> &mut [Stored] {
        let first = self.window.partition_point(|copy| copy.fingerprint < fingerprint);
        let end = self.window.partition_point(|copy| copy.fingerprint <= fingerprint);
        self.window.get_mut(first..end).unwrap_or_default()
    }

    /// A copy that predates its record is either that of an expired equal message, or shows that the destination's clock is
    /// behind. The second needs evidence.
    fn learn_skew(&mut self, records: &[Record<'_>]) {
        let streams = self.streams;
        let mut seen = HashSet::new();
        let mut small_lead = 0;
        for record in records.iter().filter(|record| record.time < streams.horizon.migrated) {
            let &mut [copy] = self.equal(record.fingerprint) else { continue };
            let lead = record.time.saturating_sub(copy.time());
            if copy.is_used() || lead > MAX_SKEW || !seen.insert(record.fingerprint) {
                continue;
            }
            let proven = if lead <= self.skew {
                // The original was still running, so the records before this one are not new.
                self.samples.1 += u64::from(lead == 0);
                small_lead
            } else {
                self.samples.0 += 1;
                small_lead = if lead <= SMALL_SKEW { small_lead.max(lead) } else { small_lead };
                let is_own_copy = record.follows_all && copy.time() >= streams.source_created;
                let is_usual = self.samples.0 >= SKEW_SAMPLES && self.samples.0 > self.samples.1;
                if is_own_copy || is_usual { lead } else { 0 }
            };
            self.skew = self.skew.max(proven + proven.min(SKEW_MARGIN));
        }
    }

    fn skip(&mut self, record: &Record<'_>) -> bool {
        let Streams { horizon, dropped, oldest, keeps_last, .. } = self.streams;
        let earliest = record.time.saturating_sub(if record.time < horizon.migrated { self.skew } else { 0 });
        let equal = self.equal(record.fingerprint);
        let is_unique = equal.len() == 1;
        let next = equal.partition_point(|copy| copy.time() < earliest || copy.is_used());
        let copy = equal.get_mut(next).filter(|copy| !copy.is_used() && copy.time() >= earliest);
        // Writing it would deliver it again, and evict newer messages. A repeated content does not show where that ends.
        if dropped > 0 && record.time <= oldest && !(is_unique && copy.is_some()) {
            self.streams.dropped -= 1;
            self.counts.expired += 1;
            return true;
        }
        let has_copy = copy.map(|copy| copy.time_and_used |= 1).is_some();
        if has_copy {
            self.used += 1;
            self.streams.dropped = 0;
        }
        // A key has to end with its newest value, so everything after a written value is written too.
        let is_key = keeps_last || record.subject.starts_with(b"$KV.");
        let key = is_key.then(|| short_hash(blake3::Hasher::new().update(record.subject)));
        let is_full = self.overtaken.len() >= self.capacity / 2;
        if has_copy && !key.is_some_and(|key| is_full || self.overtaken.contains(&key)) {
            self.counts.recognized += 1;
            return true;
        }
        self.overtaken.extend(key.filter(|_| !is_full));
        self.counts.missing += 1;
        self.counts.unverified += u64::from(if has_copy { is_full } else { !self.is_complete });
        false
    }
}

#[cfg(test)]
mod tests;
