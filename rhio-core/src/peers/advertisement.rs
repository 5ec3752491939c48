//! What nodes say that they hold of authors' logs: hints for whom to ask first, and how much there is.
//!
//! Each node signs for itself. Nothing depends on it: what is asked for is verified, and who does not have what it says is
//! one of many that can be asked.
//!
//! | field | bytes |
//! | --- | --- |
//! | author, log | 32, 32 |
//! | version | u64 |
//! | last operation: number, hash | u64, 32 |
//! | up to there: items, bytes | u64, u64 |

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::{BufMut, BytesMut};

use crate::codec::{DecodeError, Decoder};
use crate::id::{LogId, OpHash, OpSeq, PublicKey};
use crate::log::operation::Head;
use crate::log::total::Total;
use crate::statement::{Signed, Statement};

/// How long a claim is good after it was heard, in milliseconds. Whoever makes it repeats it sooner.
pub const GOOD_FOR: u64 = 180_000;
/// Claims that are kept.
pub const MAX_CLAIMS: usize = 4096;
/// Logs that one node's claims are kept about.
pub const MAX_OF_HOLDER: usize = 64;
/// Advertisements of a log that its author forwards to each reader within ten seconds: those of the most complete replicas.
pub const MAX_FORWARDED: usize = 8;
/// Claims that one node is told at once.
pub const MAX_TOLD: usize = 16;
/// What is handed on of others is at least so much newer than what was handed on before, in milliseconds.
const APART: u64 = 10_000;

/// A claim with its signature.
pub type SignedAdvertisement = Signed<Advertisement>;

/// How much a node has of a log, durably.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Advertisement {
    /// Whose log it is.
    pub author: PublicKey,
    /// The log.
    pub log: LogId,
    /// Later ones have greater numbers: milliseconds since the Unix epoch, by the clock of who makes it.
    pub version: u64,
    /// The last operation.
    pub head: Head,
    /// How much it is up to there.
    pub total: Total,
}

impl Statement for Advertisement {
    const CONTEXT: &'static str = "rhio claim 1";
    const MAX_LEN: usize = 32 + 32 + 8 + 40 + 16;

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(self.author.as_bytes());
        out.put_slice(self.log.as_bytes());
        out.put_u64(self.version);
        out.put_u64(self.head.seq.0);
        out.put_slice(self.head.hash.as_bytes());
        out.put_u64(self.total.items);
        out.put_u64(self.total.bytes);
    }

    fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
        let author = PublicKey::from_bytes(reader.array32("author")?).map_err(|_| DecodeError::Invalid("author"))?;
        let log = LogId::from_bytes(reader.array32("log")?);
        let version = reader.u64("version")?;
        let seq = OpSeq(reader.u64("last operation")?);
        let head = Head { seq, hash: OpHash::from_bytes(reader.array32("last operation")?) };
        let total = Total { items: reader.u64("items")?, bytes: reader.u64("bytes")? };
        Ok(Self { author, log, version, head, total })
    }
}

#[derive(Clone, Debug)]
struct Entry {
    signed: Arc<SignedAdvertisement>,
    /// Who can have made it up: who signed it, or the author that brought it, for anybody can sign with any number of keys.
    source: PublicKey,
    heard: u64,
}

/// The claims that a node knows, its own included. Times are in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default)]
pub struct Advertisements {
    logs: BTreeMap<LogId, BTreeMap<PublicKey, Entry>>,
}

/// Which versions another node has of whose claims about what.
#[derive(Clone, Debug, Default)]
pub struct PeerVersions {
    versions: BTreeMap<(LogId, PublicKey), u64>,
    /// For each of this node's own logs.
    windows: BTreeMap<LogId, Window>,
}

/// Limits the advertisements that an author forwards. While a log grows, the replica that advertised last is the most
/// complete, so without a limit every advertisement would go to every reader.
#[derive(Clone, Copy, Debug)]
struct Window {
    /// When the claim that opened it was heard.
    start: u64,
    sent: usize,
}

impl PeerVersions {
    /// It has this.
    pub fn has(&mut self, signed: &SignedAdvertisement) {
        let version = self.versions.entry((signed.said().log, signed.by())).or_default();
        *version = signed.said().version.max(*version);
    }

    /// Whether it has no version of this claim, or one that is at least `apart` older.
    fn lacks(&self, signed: &SignedAdvertisement, apart: u64) -> bool {
        let before = self.versions.get(&(signed.said().log, signed.by()));
        before.is_none_or(|before| signed.said().version >= before.saturating_add(apart))
    }

    /// Forgets logs that there are no claims about any more.
    fn keep(&mut self, claims: &Advertisements) {
        self.versions.retain(|(log, _), _| claims.logs.contains_key(log));
        self.windows.retain(|log, _| claims.logs.contains_key(log));
    }

    /// Appends to `due` the claims of the `replicas` that have most of this node's `log`, as far as the window allows.
    fn hand_on<'a>(
        &mut self,
        (me, log): (&PublicKey, LogId),
        replicas: impl Iterator<Item = &'a Entry> + Clone,
        may: &impl Visibility,
        due: &mut Vec<Arc<SignedAdvertisement>>,
    ) {
        let Some(newest) = replicas.clone().map(|entry| entry.heard).max() else { return };
        // The clock may have been set back.
        let current = self.windows.get(&log).copied().filter(|window| newest.abs_diff(window.start) < APART);
        let mut window = current.unwrap_or(Window { start: newest, sent: 0 });
        let room = (MAX_FORWARDED - window.sent).min(MAX_TOLD.saturating_sub(due.len()));
        if room == 0 {
            return;
        }
        let mut best: Vec<_> = replicas.map(|entry| &entry.signed).collect();
        if best.len() > MAX_FORWARDED {
            best.select_nth_unstable_by_key(MAX_FORWARDED, |signed| rank(signed));
            best.truncate(MAX_FORWARDED);
        }
        best.sort_by_key(|signed| rank(signed));
        if current.is_none() {
            // Otherwise every reader's table would grow to all replicas.
            self.versions.retain(|(of, by), _| *of != log || by == me || best.iter().any(|signed| signed.by() == *by));
        }
        for signed in
            best.into_iter().filter(|signed| self.lacks(signed, APART) && may.may_know(signed.said())).take(room)
        {
            due.push(Arc::clone(signed));
            window.sent += 1;
        }
        self.windows.insert(log, window);
    }
}

/// Who has most comes first.
fn rank(signed: &SignedAdvertisement) -> (Reverse<OpSeq>, PublicKey) {
    (Reverse(signed.said().head.seq), signed.by())
}

/// What one node may be told.
pub trait Visibility {
    /// Whether it may know who holds a log.
    fn may_know(&self, claim: &Advertisement) -> bool;
    /// Whether it gets the log from this node, and so hears from nobody else how long that is.
    fn is_fed(&self, claim: &Advertisement) -> bool;
}

impl Advertisements {
    /// Whether these very bytes are what a node says of a log, as far as it was heard.
    pub fn has(&self, by: &PublicKey, log: LogId, raw: &[u8]) -> bool {
        self.logs.get(&log).and_then(|claims| claims.get(by)).is_some_and(|entry| entry.signed.raw() == raw)
    }

    /// Takes in a claim that a node has brought. Returns whether it is news. A node speaks for itself, and hands on what an
    /// author says; only an author says who else has its logs.
    pub fn hear(&mut self, from: PublicKey, signed: SignedAdvertisement, now: u64) -> bool {
        let (by, Advertisement { author, log, version, .. }) = (signed.by(), *signed.said());
        if from != by && from != author && by != author {
            return false;
        }
        let before = self.get(log, &by).map(|claim| claim.version);
        if before.is_some_and(|before| before >= version) {
            return false;
        }
        if before.is_none() {
            self.make_room(by);
        }
        let source = if from == author { author } else { by };
        self.logs.entry(log).or_default().insert(by, Entry { signed: Arc::new(signed), source, heard: now });
        true
    }

    /// Makes room for another claim of this node's. Where it has made as many as it may, its oldest goes; where there are too many
    /// in all, the oldest of whoever has brought in most. So nobody can keep others from being heard.
    fn make_room(&mut self, by: PublicKey) {
        let all =
            || self.logs.iter().flat_map(|(log, claims)| claims.iter().map(move |(by, entry)| (*log, *by, entry)));
        let is_of_it = |(_, of, _): &(LogId, PublicKey, &Entry)| *of == by;
        let oldest = if all().filter(is_of_it).count() >= MAX_OF_HOLDER {
            all().filter(is_of_it).min_by_key(|(.., entry)| entry.heard)
        } else if all().count() >= MAX_CLAIMS {
            let mut brought: BTreeMap<PublicKey, usize> = BTreeMap::new();
            all().for_each(|(.., entry)| *brought.entry(entry.source).or_default() += 1);
            all().min_by_key(|(.., entry)| (Reverse(brought.get(&entry.source).copied()), entry.source, entry.heard))
        } else {
            None
        };
        if let Some(oldest) = oldest.map(|(log, of, _)| (log, of)) {
            self.retain(|log, of, _| (*log, *of) != oldest);
        }
    }

    fn retain(&mut self, keeps: impl Fn(&LogId, &PublicKey, &Entry) -> bool) {
        for (log, claims) in &mut self.logs {
            claims.retain(|by, entry| keeps(log, by, entry));
        }
        self.logs.retain(|_, claims| !claims.is_empty());
    }

    /// Forgets what was said too long ago.
    pub fn forget(&mut self, now: u64) {
        self.retain(|_, _, entry| now < entry.heard.saturating_add(GOOD_FOR));
    }

    /// What a node says of a log.
    pub fn get(&self, log: LogId, by: &PublicKey) -> Option<&Advertisement> {
        self.logs.get(&log)?.get(by).map(|entry| entry.signed.said())
    }

    /// How long an author says that its log is, if that was heard since this time.
    pub fn end(&self, author: &PublicKey, log: LogId, since: u64) -> Option<&Advertisement> {
        let entry = self.logs.get(&log)?.get(author)?;
        Some(entry.signed.said()).filter(|claim| claim.author == *author && entry.heard >= since)
    }

    /// What is said of a log: who has most comes first.
    pub fn of(&self, log: LogId) -> impl Iterator<Item = &Arc<SignedAdvertisement>> {
        let mut all: Vec<_> = self.logs.get(&log).into_iter().flatten().map(|(_, entry)| &entry.signed).collect();
        all.sort_by_key(|signed| rank(signed));
        all.into_iter()
    }

    /// Who says to hold what.
    pub fn all(&self) -> impl Iterator<Item = (PublicKey, &Advertisement)> {
        self.logs.keys().flat_map(|log| self.of(*log)).map(|signed| (signed.by(), signed.said()))
    }

    /// What is to be told to a node, at most [`MAX_TOLD`] at once: what this node holds; how long a log is that it gets from
    /// here, as the author says; and of this node's own logs who else has them.
    pub fn due(
        &self,
        me: &PublicKey,
        to: &PublicKey,
        told: &mut PeerVersions,
        may: &impl Visibility,
    ) -> Vec<Arc<SignedAdvertisement>> {
        told.keep(self);
        let mut due = Vec::new();
        // This runs for every connection whenever any claim changes, so the cheapest conditions come first.
        for (log, claims) in &self.logs {
            let mut is_own = false;
            for (by, Entry { signed, .. }) in claims.iter().filter(|(by, _)| *by != to) {
                let claim = signed.said();
                is_own |= claim.author == *me;
                let is_due = if by == me {
                    told.lacks(signed, 1) && may.may_know(claim)
                } else {
                    *by == claim.author && told.lacks(signed, APART) && may.may_know(claim) && may.is_fed(claim)
                };
                if is_due && due.len() < MAX_TOLD {
                    due.push(Arc::clone(signed));
                }
            }
            if is_own {
                let is_replica =
                    |by: &PublicKey, entry: &Entry| by != me && by != to && entry.signed.said().author == *me;
                let replicas = claims.iter().filter(|(by, entry)| is_replica(by, entry)).map(|(_, entry)| entry);
                told.hand_on((me, *log), replicas, may, &mut due);
            }
            if due.len() >= MAX_TOLD {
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

    fn key(fill: u8) -> PublicKey {
        SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    /// Node `by` has so much of a log of node 1.
    fn claim(by: u8, log: u8, version: u64, seq: u64) -> SignedAdvertisement {
        let head = Head { seq: OpSeq(seq), hash: OpHash::from_bytes([5; 32]) };
        let total = Total { items: seq * 2, bytes: seq * 100 };
        let said = Advertisement { author: key(1), log: LogId::from_bytes([log; 32]), version, head, total };
        SignedAdvertisement::sign(&SigningKey::from_bytes(&[by; 32]), said)
    }

    /// Takes in what a node says itself.
    fn hear(claims: &mut Advertisements, signed: SignedAdvertisement, now: u64) -> bool {
        claims.hear(signed.by(), signed, now)
    }

    struct May {
        know: bool,
        is_fed: bool,
    }

    impl Visibility for May {
        fn may_know(&self, _: &Advertisement) -> bool {
            self.know
        }

        fn is_fed(&self, _: &Advertisement) -> bool {
            self.is_fed
        }
    }

    const READER: May = May { know: true, is_fed: false };

    fn told(claims: &Advertisements, me: u8, to: u8, told: &mut PeerVersions, may: &May) -> BTreeSet<PublicKey> {
        let due = claims.due(&key(me), &key(to), told, may);
        due.iter().for_each(|signed| told.has(signed));
        due.iter().map(|signed| signed.by()).collect()
    }

    fn keys(fills: &[u8]) -> BTreeSet<PublicKey> {
        fills.iter().map(|fill| key(*fill)).collect()
    }

    #[test]
    fn claims_have_the_bytes_that_were_agreed_and_read_back() {
        let signed = claim(2, 3, 4, 7);
        assert_eq!(hex::encode(signed.raw()), include_str!("../../tests/vectors/claim.hex").trim());
        assert_eq!(SignedAdvertisement::read(signed.raw().clone()), Ok(signed));
    }

    #[test]
    fn the_newest_claim_of_each_counts_until_it_is_old() {
        let mut claims = Advertisements::default();
        assert!(hear(&mut claims, claim(2, 0, 5, 9), 100) && !hear(&mut claims, claim(2, 0, 5, 9), 100));
        assert!(!hear(&mut claims, claim(2, 0, 4, 99), 100), "an old one that somebody repeats");
        assert!(hear(&mut claims, claim(3, 0, 1, 20), 200));
        let order: Vec<_> = claims.all().map(|(by, claim)| (by, claim.head.seq.0)).collect();
        assert_eq!(order, [(key(3), 20), (key(2), 9)]);
        claims.forget(100 + GOOD_FOR);
        assert_eq!(claims.all().map(|(by, _)| by).collect::<Vec<_>>(), [key(3)]);
        claims.forget(200 + GOOD_FOR);
        assert!(claims.logs.is_empty());
    }

    #[test]
    fn a_holder_speaks_for_itself_and_the_author_for_its_holders() {
        let mut claims = Advertisements::default();
        for by in [1, 2, 3, 4] {
            hear(&mut claims, claim(by, 0, 5, by.into()), 0);
        }
        assert_eq!(told(&claims, 2, 4, &mut PeerVersions::default(), &READER), keys(&[2]));
        assert_eq!(told(&claims, 1, 4, &mut PeerVersions::default(), &READER), keys(&[1, 2, 3]));
        let fed = May { know: true, is_fed: true };
        assert_eq!(told(&claims, 2, 4, &mut PeerVersions::default(), &fed), keys(&[1, 2]), "and how much there is");
        let stranger = May { know: false, is_fed: true };
        assert!(told(&claims, 1, 4, &mut PeerVersions::default(), &stranger).is_empty());
    }

    #[test]
    fn each_version_is_told_once_and_others_not_too_often() {
        let mut claims = Advertisements::default();
        let mut reader = PeerVersions::default();
        hear(&mut claims, claim(1, 0, 5, 1), 0);
        hear(&mut claims, claim(2, 0, 5, 1), 0);
        assert_eq!(told(&claims, 1, 4, &mut reader, &READER), keys(&[1, 2]));
        assert!(told(&claims, 1, 4, &mut reader, &READER).is_empty());
        for by in [1, 2] {
            hear(&mut claims, claim(by, 0, 6, 2), 0);
        }
        assert_eq!(told(&claims, 1, 4, &mut reader, &READER), keys(&[1]));
        hear(&mut claims, claim(2, 0, 5 + APART, 3), 0);
        assert_eq!(told(&claims, 1, 4, &mut reader, &READER), keys(&[2]));
    }

    #[test]
    fn only_an_author_says_who_else_has_its_logs() {
        let mut claims = Advertisements::default();
        assert!(!claims.hear(key(9), claim(2, 0, 1, 1), 0) && !claims.hear(key(2), claim(3, 0, 1, 1), 0));
        assert!(claims.hear(key(2), claim(2, 0, 1, 1), 0), "for itself");
        assert!(claims.hear(key(9), claim(1, 0, 1, 1), 0), "what the author says");
        assert!(claims.hear(key(1), claim(3, 0, 1, 1), 0), "the author itself");
    }

    #[test]
    fn whoever_says_to_hold_much_keeps_nobody_else_from_being_heard() {
        let mut claims = Advertisements::default();
        let of = |claims: &Advertisements, by| claims.all().filter(|(of, _)| *of == key(by)).count();
        for log in 0..=u8::MAX {
            assert!(hear(&mut claims, claim(2, log, 1, 1), log.into()), "the newest counts");
        }
        assert_eq!(of(&claims, 2), MAX_OF_HOLDER);
        assert!(claims.get(LogId::from_bytes([255; 32]), &key(2)).is_some());
        assert_eq!(claims.due(&key(2), &key(90), &mut PeerVersions::default(), &READER).len(), MAX_TOLD);

        // An author with a key for everybody who is said to have its logs.
        let invented = |count| (10..).take(count).flat_map(|by| (0..MAX_OF_HOLDER as u8).map(move |log| (by, log)));
        for (by, log) in invented(MAX_CLAIMS / MAX_OF_HOLDER + 2) {
            claims.hear(key(1), claim(by, log, 1, 1), 1_000);
        }
        assert_eq!(claims.all().count(), MAX_CLAIMS);
        assert_eq!(of(&claims, 2), MAX_OF_HOLDER, "they are older, and stay");
        assert!(hear(&mut claims, claim(3, 0, 1, 1), 0) && of(&claims, 3) == 1);
    }

    #[test]
    fn an_author_hands_on_what_few_say() {
        let mut claims = Advertisements::default();
        for by in 2..60 {
            hear(&mut claims, claim(by, 0, 1, 1), 0);
        }
        assert_eq!(told(&claims, 1, 90, &mut PeerVersions::default(), &READER).len(), MAX_FORWARDED);
    }

    #[test]
    fn an_author_hands_on_few_claims_of_a_growing_log() {
        let (mut claims, mut reader) = (Advertisements::default(), PeerVersions::default());
        let mut sent = 0;
        // One of 50 replicas advertises every 100 ms, and has more than all before it.
        for now in (0..6 * APART).step_by(100) {
            hear(&mut claims, claim(2 + (now / 100 % 50) as u8, 0, now, now), now);
            sent += told(&claims, 1, 90, &mut reader, &READER).len();
        }
        assert_eq!(sent, 6 * MAX_FORWARDED);
        assert!(reader.versions.len() <= 2 * MAX_FORWARDED);
    }
}
