//! Availability advertisements: how much of a log each node stores.
//!
//! Each node signs its own. They are only hints for choosing a source and estimating a log's length: fetched data is
//! verified, and if an advertisement is false, the subscriber tries another source.
//!
//! | field | bytes |
//! | --- | --- |
//! | author, log | 32, 32 |
//! | version | u64 |
//! | last operation: number, hash | u64, 32 |
//! | total through that operation: items, bytes | u64, u64 |

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder};
use crate::id::{LogId, OpSeq, PublicKey};
use crate::log::operation::Head;
use crate::log::total::Total;
use crate::statement::{Signed, Statement};

/// Lifetime of an advertisement from its receipt, in milliseconds. The signer refreshes it earlier.
pub const ADVERTISEMENT_TTL_MS: u64 = 180_000;
/// Maximum stored advertisements.
pub const MAX_ADVERTISEMENTS: usize = 4096;
/// Maximum stored advertisements per signer.
pub const MAX_LOGS_PER_SIGNER: usize = 64;
/// Maximum advertisements of a log that its author forwards to each subscriber in ten seconds. The most complete
/// replicas are chosen.
pub const MAX_FORWARDED: usize = 8;
/// Maximum advertisements sent to one peer at a time.
pub const MAX_PER_ROUND: usize = 16;
/// Minimum version difference before another node's advertisement is forwarded again, in milliseconds. Also the length
/// of a [`Window`].
const FORWARD_INTERVAL: u64 = 10_000;

/// An advertisement with its signature.
pub type SignedAdvertisement = Signed<Advertisement>;

/// How much of a log a node has stored durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advertisement {
    /// The log's author.
    pub author: PublicKey,
    /// The log.
    pub log: LogId,
    /// Increases with each advertisement: milliseconds since the Unix epoch, by the signer's clock.
    pub version: u64,
    /// The last operation.
    pub head: Head,
    /// Items and bytes through `head`.
    pub total: Total,
}

impl Statement for Advertisement {
    const CONTEXT: &'static str = "rhio claim 1";
    const MAX_LEN: usize = 32 + 32 + 8 + 40 + 16;

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(self.author.as_bytes());
        out.put_slice(self.log.as_bytes());
        out.put_u64(self.version);
        self.head.put(out);
        out.put_u64(self.total.items);
        out.put_u64(self.total.bytes);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let author = reader.public_key("author")?;
        let log = LogId::from_bytes(reader.array32("log")?);
        let version = reader.u64("version")?;
        let head = Head::read(reader, "last operation", "last operation")?;
        let total = Total { items: reader.u64("items")?, bytes: reader.u64("bytes")? };
        Ok(Self { author, log, version, head, total })
    }
}

#[derive(Clone, Debug)]
struct Entry {
    signed: Arc<SignedAdvertisement>,
    /// The node that eviction charges for this entry: the signer, or the author that forwarded it, because an author
    /// can invent any number of signers.
    source: PublicKey,
    received_at: u64,
}

/// The advertisements that a node knows, including its own. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default)]
pub struct Advertisements {
    logs: BTreeMap<LogId, BTreeMap<PublicKey, Entry>>,
}

/// The advertisement versions that one peer has, by log and signer.
#[derive(Clone, Debug, Default)]
pub struct PeerVersions {
    versions: BTreeMap<(LogId, PublicKey), u64>,
    /// For each of this node's own logs.
    windows: BTreeMap<LogId, Window>,
}

/// Limits the advertisements that an author forwards. While a log grows, the replica that advertised last is the most
/// complete, so without a limit every advertisement would go to every subscriber.
#[derive(Clone, Copy, Debug)]
struct Window {
    /// When the advertisement that opened the window was received.
    start: u64,
    sent: usize,
}

impl PeerVersions {
    /// Records that the peer has this version.
    pub fn mark_known(&mut self, signed: &SignedAdvertisement) {
        let version = self.versions.entry((signed.statement().log, signed.by())).or_default();
        *version = signed.statement().version.max(*version);
    }

    /// Whether the peer has no version of this advertisement, or one that is at least `min_age` older.
    fn lacks(&self, signed: &SignedAdvertisement, min_age: u64) -> bool {
        let before = self.versions.get(&(signed.statement().log, signed.by()));
        before.is_none_or(|before| signed.statement().version >= before.saturating_add(min_age))
    }

    /// Drops the state of logs that no longer have advertisements.
    fn prune(&mut self, table: &Advertisements) {
        self.versions.retain(|(log, _), _| table.logs.contains_key(log));
        self.windows.retain(|log, _| table.logs.contains_key(log));
    }

    /// Appends to `due` the advertisements of the most complete `replicas` of this node's `log`, as far as the window
    /// allows.
    fn forward_replicas<'a>(
        &mut self,
        me: &PublicKey,
        log: LogId,
        replicas: impl Iterator<Item = &'a Entry> + Clone,
        visibility: &impl Visibility,
        due: &mut Vec<Arc<SignedAdvertisement>>,
    ) {
        let Some(newest) = replicas.clone().map(|entry| entry.received_at).max() else { return };
        // The clock may have been set back.
        let current = self.windows.get(&log).copied().filter(|window| newest.abs_diff(window.start) < FORWARD_INTERVAL);
        let mut window = current.unwrap_or(Window { start: newest, sent: 0 });
        let capacity = (MAX_FORWARDED - window.sent).min(MAX_PER_ROUND.saturating_sub(due.len()));
        if capacity == 0 {
            return;
        }
        let mut best: Vec<_> = replicas.map(|entry| &entry.signed).collect();
        if best.len() > MAX_FORWARDED {
            best.select_nth_unstable_by_key(MAX_FORWARDED, |signed| rank(signed));
            best.truncate(MAX_FORWARDED);
        }
        best.sort_by_key(|signed| rank(signed));
        if current.is_none() {
            // Otherwise every subscriber's table would grow to all replicas.
            self.versions.retain(|(of, by), _| *of != log || by == me || best.iter().any(|signed| signed.by() == *by));
        }
        let lacking = best.into_iter().filter(|signed| self.lacks(signed, FORWARD_INTERVAL));
        for signed in lacking.filter(|signed| visibility.may_know(signed.statement())).take(capacity) {
            due.push(Arc::clone(signed));
            window.sent += 1;
        }
        self.windows.insert(log, window);
    }
}

/// Sort key that puts the most complete replica first.
fn rank(signed: &SignedAdvertisement) -> (Reverse<OpSeq>, PublicKey) {
    (Reverse(signed.statement().head.seq), signed.by())
}

/// Decides which advertisements one peer receives.
pub trait Visibility {
    /// Whether the peer may know which nodes store the log.
    fn may_know(&self, advertisement: &Advertisement) -> bool;
    /// Whether the peer pulls the log from this node, and so has no other source for its length.
    fn is_fed(&self, advertisement: &Advertisement) -> bool;
}

impl Advertisements {
    /// Whether `raw` is exactly the stored advertisement of `by` for `log`.
    pub fn has(&self, by: &PublicKey, log: LogId, raw: &[u8]) -> bool {
        self.logs.get(&log).and_then(|entries| entries.get(by)).is_some_and(|entry| entry.signed.raw() == raw)
    }

    /// Handles an advertisement that the peer `from` sent. Returns whether it was stored.
    ///
    /// A peer may send its own advertisements and the author's. Only the author may forward those of other replicas.
    pub fn receive(&mut self, from: PublicKey, signed: SignedAdvertisement, now: u64) -> bool {
        let by = signed.by();
        let Advertisement { author, log, version, .. } = *signed.statement();
        if from != by && from != author && by != author {
            return false;
        }
        let before = self.get(log, &by).map(|advertisement| advertisement.version);
        if before.is_some_and(|before| before >= version) {
            return false;
        }
        if before.is_none() {
            self.evict_for(by);
        }
        let source = if from == author { author } else { by };
        self.logs.entry(log).or_default().insert(by, Entry { signed: Arc::new(signed), source, received_at: now });
        true
    }

    /// Frees a slot for an advertisement of `by`, if a limit requires it. At the per-signer limit, evicts that signer's
    /// oldest entry; at the total limit, the oldest of the source with the most entries. One peer therefore cannot
    /// displace the others.
    fn evict_for(&mut self, by: PublicKey) {
        let all =
            || self.logs.iter().flat_map(|(log, entries)| entries.iter().map(move |(by, entry)| (*log, *by, entry)));
        let has_signer = |(_, of, _): &(LogId, PublicKey, &Entry)| *of == by;
        let oldest = if all().filter(has_signer).count() >= MAX_LOGS_PER_SIGNER {
            all().filter(has_signer).min_by_key(|(.., entry)| entry.received_at)
        } else if all().count() >= MAX_ADVERTISEMENTS {
            let mut per_source: BTreeMap<PublicKey, usize> = BTreeMap::new();
            all().for_each(|(.., entry)| *per_source.entry(entry.source).or_default() += 1);
            all().min_by_key(|(.., entry)| {
                (Reverse(per_source.get(&entry.source).copied()), entry.source, entry.received_at)
            })
        } else {
            None
        };
        if let Some(oldest) = oldest.map(|(log, of, _)| (log, of)) {
            self.retain(|log, of, _| (*log, *of) != oldest);
        }
    }

    fn retain(&mut self, keeps: impl Fn(&LogId, &PublicKey, &Entry) -> bool) {
        for (log, entries) in &mut self.logs {
            entries.retain(|by, entry| keeps(log, by, entry));
        }
        self.logs.retain(|_, entries| !entries.is_empty());
    }

    /// Removes expired advertisements.
    pub fn forget(&mut self, now: u64) {
        self.retain(|_, _, entry| now < entry.received_at.saturating_add(ADVERTISEMENT_TTL_MS));
    }

    /// The advertisement of `by` for `log`.
    pub fn get(&self, log: LogId, by: &PublicKey) -> Option<&Advertisement> {
        self.logs.get(&log)?.get(by).map(|entry| entry.signed.statement())
    }

    /// The author's own advertisement of `log`, if it was received at or after `since`.
    pub fn end(&self, author: &PublicKey, log: LogId, since: u64) -> Option<&Advertisement> {
        let entry = self.logs.get(&log)?.get(author)?;
        Some(entry.signed.statement())
            .filter(|advertisement| advertisement.author == *author && entry.received_at >= since)
    }

    /// The advertisements of `log`, most complete first.
    pub fn of(&self, log: LogId) -> impl Iterator<Item = &Arc<SignedAdvertisement>> {
        let mut all: Vec<_> = self.logs.get(&log).into_iter().flatten().map(|(_, entry)| &entry.signed).collect();
        all.sort_by_key(|signed| rank(signed));
        all.into_iter()
    }

    /// All advertisements, with their signers.
    pub fn all(&self) -> impl Iterator<Item = (PublicKey, &Advertisement)> {
        self.logs.keys().flat_map(|log| self.of(*log)).map(|signed| (signed.by(), signed.statement()))
    }

    /// At most [`MAX_PER_ROUND`] advertisements to send to the peer `to`: this node's own, the author's for logs that the
    /// peer pulls from this node, and those of replicas of this node's logs.
    pub fn due(
        &self,
        me: &PublicKey,
        to: &PublicKey,
        peer: &mut PeerVersions,
        visibility: &impl Visibility,
    ) -> Vec<Arc<SignedAdvertisement>> {
        peer.prune(self);
        let mut due = Vec::new();
        // This runs for every connection whenever an advertisement changes, so the cheapest conditions come first.
        for (log, entries) in &self.logs {
            let mut is_own = false;
            for (by, Entry { signed, .. }) in entries.iter().filter(|(by, _)| *by != to) {
                let advertisement = signed.statement();
                is_own |= advertisement.author == *me;
                let is_due = if by == me {
                    peer.lacks(signed, 1) && visibility.may_know(advertisement)
                } else {
                    *by == advertisement.author
                        && peer.lacks(signed, FORWARD_INTERVAL)
                        && visibility.may_know(advertisement)
                        && visibility.is_fed(advertisement)
                };
                if is_due && due.len() < MAX_PER_ROUND {
                    due.push(Arc::clone(signed));
                }
            }
            if is_own {
                let is_replica =
                    |by: &PublicKey, entry: &Entry| by != me && by != to && entry.signed.statement().author == *me;
                let replicas = entries.iter().filter(|(by, entry)| is_replica(by, entry)).map(|(_, entry)| entry);
                peer.forward_replicas(me, *log, replicas, visibility, &mut due);
            }
            if due.len() >= MAX_PER_ROUND {
                break;
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use p2panda_core::SigningKey;

    use super::*;
    use crate::id::OpHash;

    fn key(fill: u8) -> PublicKey {
        SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    /// An advertisement of node `by` for a log of node 1.
    fn advertisement(by: u8, log: u8, version: u64, seq: u64) -> SignedAdvertisement {
        let head = Head { seq: OpSeq(seq), hash: OpHash::from_bytes([5; 32]) };
        let total = Total { items: seq * 2, bytes: seq * 100 };
        let body = Advertisement { author: key(1), log: LogId::from_bytes([log; 32]), version, head, total };
        SignedAdvertisement::sign(&SigningKey::from_bytes(&[by; 32]), body)
    }

    /// Receives an advertisement directly from its signer.
    fn receive(table: &mut Advertisements, signed: SignedAdvertisement, now: u64) -> bool {
        table.receive(signed.by(), signed, now)
    }

    struct FixedVisibility {
        is_allowed: bool,
        is_fed: bool,
    }

    impl Visibility for FixedVisibility {
        fn may_know(&self, _: &Advertisement) -> bool {
            self.is_allowed
        }

        fn is_fed(&self, _: &Advertisement) -> bool {
            self.is_fed
        }
    }

    const SUBSCRIBER: FixedVisibility = FixedVisibility { is_allowed: true, is_fed: false };

    fn gossip(
        table: &Advertisements,
        me: u8,
        to: u8,
        peer: &mut PeerVersions,
        visibility: &FixedVisibility,
    ) -> BTreeSet<PublicKey> {
        let due = table.due(&key(me), &key(to), peer, visibility);
        due.iter().for_each(|signed| peer.mark_known(signed));
        due.iter().map(|signed| signed.by()).collect()
    }

    fn keys(fills: &[u8]) -> BTreeSet<PublicKey> {
        fills.iter().map(|fill| key(*fill)).collect()
    }

    #[test]
    fn encoding_matches_the_vector_and_round_trips() {
        let signed = advertisement(2, 3, 4, 7);
        assert_eq!(hex::encode(signed.raw()), include_str!("../../tests/vectors/claim.hex").trim());
        assert_eq!(SignedAdvertisement::read(signed.raw().clone()), Ok(signed));
    }

    #[test]
    fn the_newest_version_is_kept_until_it_expires() {
        let mut table = Advertisements::default();
        assert!(
            receive(&mut table, advertisement(2, 0, 5, 9), 100) && !receive(&mut table, advertisement(2, 0, 5, 9), 100)
        );
        assert!(!receive(&mut table, advertisement(2, 0, 4, 99), 100), "a replayed older version");
        assert!(receive(&mut table, advertisement(3, 0, 1, 20), 200));
        let order: Vec<_> = table.all().map(|(by, advertisement)| (by, advertisement.head.seq.0)).collect();
        assert_eq!(order, [(key(3), 20), (key(2), 9)]);
        table.forget(100 + ADVERTISEMENT_TTL_MS);
        assert_eq!(table.all().map(|(by, _)| by).collect::<Vec<_>>(), [key(3)]);
        table.forget(200 + ADVERTISEMENT_TTL_MS);
        assert!(table.logs.is_empty());
    }

    #[test]
    fn replicas_send_their_own_advertisement_and_the_author_forwards_others() {
        let mut table = Advertisements::default();
        for by in [1, 2, 3, 4] {
            receive(&mut table, advertisement(by, 0, 5, by.into()), 0);
        }
        assert_eq!(gossip(&table, 2, 4, &mut PeerVersions::default(), &SUBSCRIBER), keys(&[2]));
        assert_eq!(gossip(&table, 1, 4, &mut PeerVersions::default(), &SUBSCRIBER), keys(&[1, 2, 3]));
        let fed = FixedVisibility { is_allowed: true, is_fed: true };
        assert_eq!(gossip(&table, 2, 4, &mut PeerVersions::default(), &fed), keys(&[1, 2]), "includes the author's");
        let denied = FixedVisibility { is_allowed: false, is_fed: true };
        assert!(gossip(&table, 1, 4, &mut PeerVersions::default(), &denied).is_empty());
    }

    #[test]
    fn each_version_is_sent_once_and_forwarding_is_rate_limited() {
        let mut table = Advertisements::default();
        let mut subscriber = PeerVersions::default();
        receive(&mut table, advertisement(1, 0, 5, 1), 0);
        receive(&mut table, advertisement(2, 0, 5, 1), 0);
        assert_eq!(gossip(&table, 1, 4, &mut subscriber, &SUBSCRIBER), keys(&[1, 2]));
        assert!(gossip(&table, 1, 4, &mut subscriber, &SUBSCRIBER).is_empty());
        for by in [1, 2] {
            receive(&mut table, advertisement(by, 0, 6, 2), 0);
        }
        assert_eq!(gossip(&table, 1, 4, &mut subscriber, &SUBSCRIBER), keys(&[1]));
        receive(&mut table, advertisement(2, 0, 5 + FORWARD_INTERVAL, 3), 0);
        assert_eq!(gossip(&table, 1, 4, &mut subscriber, &SUBSCRIBER), keys(&[2]));
    }

    #[test]
    fn only_the_author_may_forward_advertisements_of_replicas() {
        let mut table = Advertisements::default();
        assert!(
            !table.receive(key(9), advertisement(2, 0, 1, 1), 0)
                && !table.receive(key(2), advertisement(3, 0, 1, 1), 0)
        );
        assert!(table.receive(key(2), advertisement(2, 0, 1, 1), 0), "sent by its signer");
        assert!(table.receive(key(9), advertisement(1, 0, 1, 1), 0), "signed by the author");
        assert!(table.receive(key(1), advertisement(3, 0, 1, 1), 0), "forwarded by the author");
    }

    #[test]
    fn a_flooding_peer_does_not_evict_others() {
        let mut table = Advertisements::default();
        let of = |table: &Advertisements, by| table.all().filter(|(of, _)| *of == key(by)).count();
        for log in 0..=u8::MAX {
            assert!(receive(&mut table, advertisement(2, log, 1, 1), log.into()), "the newest is stored");
        }
        assert_eq!(of(&table, 2), MAX_LOGS_PER_SIGNER);
        assert!(table.get(LogId::from_bytes([255; 32]), &key(2)).is_some());
        assert_eq!(table.due(&key(2), &key(90), &mut PeerVersions::default(), &SUBSCRIBER).len(), MAX_PER_ROUND);

        // The author invents replicas, each with its own key.
        let invented =
            |count| (10..).take(count).flat_map(|by| (0..MAX_LOGS_PER_SIGNER as u8).map(move |log| (by, log)));
        for (by, log) in invented(MAX_ADVERTISEMENTS / MAX_LOGS_PER_SIGNER + 2) {
            table.receive(key(1), advertisement(by, log, 1, 1), 1_000);
        }
        assert_eq!(table.all().count(), MAX_ADVERTISEMENTS);
        assert_eq!(of(&table, 2), MAX_LOGS_PER_SIGNER, "older entries of another source are kept");
        assert!(receive(&mut table, advertisement(3, 0, 1, 1), 0) && of(&table, 3) == 1);
    }

    #[test]
    fn an_author_forwards_a_bounded_number_of_advertisements() {
        let mut table = Advertisements::default();
        for by in 2..60 {
            receive(&mut table, advertisement(by, 0, 1, 1), 0);
        }
        assert_eq!(gossip(&table, 1, 90, &mut PeerVersions::default(), &SUBSCRIBER).len(), MAX_FORWARDED);
    }

    #[test]
    fn forwarding_stays_bounded_while_a_log_grows() {
        let (mut table, mut subscriber) = (Advertisements::default(), PeerVersions::default());
        let mut sent = 0;
        // One of 50 replicas advertises every 100 ms, and has more than all before it.
        for now in (0..6 * FORWARD_INTERVAL).step_by(100) {
            receive(&mut table, advertisement(2 + (now / 100 % 50) as u8, 0, now, now), now);
            sent += gossip(&table, 1, 90, &mut subscriber, &SUBSCRIBER).len();
        }
        assert_eq!(sent, 6 * MAX_FORWARDED);
        assert!(subscriber.versions.len() <= 2 * MAX_FORWARDED);
    }
}
