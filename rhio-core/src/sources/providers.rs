//! Whom a subscriber asks for an author's logs: the author, else who holds them.
//!
//! What a holder lacks another one may have. So when one says that it does not have the next operation whole, the others
//! are asked in turn. Only when all lack it, it counts what the author says that it has no longer (see
//! [`crate::peers::grant::Trimmed`]), and only up to where the one begins that lacks the least. Who lacks what follows there as
//! well lacks more than was thought, and the others are asked again. If the author has not said that it is gone, the
//! subscriber waits, and asks everybody again after a while.
//!
//! A holder may stand still itself, and readers that feed each other do so together. So one that had nothing new is not asked
//! again before all others, and the author after them, even if it had enough readers when it was asked last.

use std::collections::{BTreeMap, BTreeSet};

use crate::id::{LogId, OpSeq, PublicKey};

/// Waits after a failure, in milliseconds: the first, and the longest.
const REST: (u64, u64) = (500, 60_000);
/// How long somebody is not asked who has sent what nobody signed, in milliseconds.
const BAN: u64 = 600_000;
/// How long an author is not asked that serves enough others, in milliseconds.
const CROWDED: u64 = 3_600_000;
/// So many holders are tried in vain before an author is asked again that serves enough others. It serves whoever is back soon.
const IN_VAIN: usize = 3;
/// How long nobody is asked again for what nobody has, in milliseconds.
const LOOK_AGAIN: u64 = 5_000;

/// Operations of a log that a holder does not have whole: `from..until`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The log.
    pub log: LogId,
    /// The first of them: what comes next for the subscriber.
    pub from: OpSeq,
    /// The first one behind them.
    pub until: OpSeq,
}

/// Who is asked now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Choice {
    /// Which node.
    pub peer: PublicKey,
    /// What all lack who can be asked: there, what the author says to be gone is gone.
    pub agreed: Option<Gap>,
}

/// What is remembered of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    /// It is not asked before.
    rests_until: u64,
    failures: u32,
    /// When it was last asked, to take turns.
    asked: u64,
    /// Where it goes on behind the gap that holds the subscriber up, as far as is known.
    behind: Option<OpSeq>,
    /// It brought nothing new, and not everybody was asked since.
    is_exhausted: bool,
}

/// The gap that holds the subscriber up.
#[derive(Clone, Copy, Debug)]
struct Stuck {
    log: LogId,
    from: OpSeq,
    /// Everybody has been asked, and what is before this is missing everywhere.
    agreed: Option<OpSeq>,
    /// Nobody is asked before.
    rests_until: u64,
}

/// Who may be asked. Times are in milliseconds of any clock that does not go back.
#[derive(Clone, Debug)]
pub struct Providers {
    author: PublicKey,
    me: PublicKey,
    records: BTreeMap<PublicKey, Record>,
    stuck: Option<Stuck>,
    /// Who was asked last.
    last: Option<PublicKey>,
    /// Until when the author would rather have others asked.
    crowded_until: u64,
}

impl Providers {
    /// Nobody has been asked yet by `me`.
    pub fn new(author: PublicKey, me: PublicKey) -> Self {
        Self { author, me, records: BTreeMap::new(), stuck: None, last: None, crowded_until: 0 }
    }

    fn record(&self, peer: &PublicKey) -> Record {
        self.records.get(peer).copied().unwrap_or_default()
    }

    fn may_ask(&self, peer: &PublicKey, now: u64) -> bool {
        self.record(peer).rests_until <= now
    }

    /// Whether the author itself should be asked when it can be reached.
    pub fn prefers_author(&self, now: u64) -> bool {
        self.may_ask(&self.author, now)
    }

    /// How long the author is not to be asked, in milliseconds.
    pub fn author_rests(&self, now: u64) -> u64 {
        self.record(&self.author).rests_until.saturating_sub(now)
    }

    /// Whether nobody has what comes next, as far as was found out lately.
    pub fn is_stuck(&self, now: u64) -> bool {
        self.stuck.is_some_and(|stuck| stuck.rests_until > now)
    }

    /// Which of these holders is asked next; the author is not among them. `None` when there is none that could help.
    /// Those that say to hold something come first, but none of them twice in a row: anybody can say so. Of equal ones each
    /// reader begins with another one.
    pub fn choose(
        &mut self,
        holders: &BTreeSet<PublicKey>,
        claimants: &BTreeSet<PublicKey>,
        now: u64,
    ) -> Option<Choice> {
        // Whoever is no longer there is forgotten, unless it lied.
        self.records.retain(|peer, record| *peer == self.author || holders.contains(peer) || record.rests_until > now);
        if self.is_stuck(now) {
            return None;
        }
        let rested: Vec<_> = holders.iter().filter(|peer| **peer != self.author && self.may_ask(peer, now)).collect();
        let is_over = !rested.is_empty() && rested.iter().all(|peer| self.record(peer).is_exhausted);
        let in_vain = self.records.values().filter(|record| record.is_exhausted).count();
        if is_over || (self.is_crowded(now) && in_vain >= IN_VAIN) {
            self.records.values_mut().for_each(|record| record.is_exhausted = false);
            if self.returns_to_author(now) {
                return None;
            }
        }
        let is_first = |peer: &PublicKey| claimants.contains(peer) && self.last != Some(*peer);
        let in_turn = |peer: &&&PublicKey| {
            let record = self.record(peer);
            (record.is_exhausted, !is_first(peer), record.asked, distance(&self.me, peer))
        };
        if let Some(peer) = rested.iter().filter(|peer| self.record(peer).behind.is_none()).min_by_key(in_turn) {
            return Some(self.ask(**peer, None, now));
        }
        let behind = |peer: &&PublicKey| self.record(peer).behind.map(|until| (until, **peer));
        let (until, peer) = rested.iter().filter_map(behind).min()?;
        // Not everybody was asked before the author was.
        if self.returns_to_author(now) {
            return None;
        }
        let stuck = self.stuck.as_mut()?;
        stuck.agreed = Some(until);
        let gap = Gap { log: stuck.log, from: stuck.from, until };
        Some(self.ask(peer, Some(gap), now))
    }

    /// Has an author asked next that would rather have others asked. Returns whether it is one.
    fn returns_to_author(&mut self, now: u64) -> bool {
        let was_crowded = std::mem::take(&mut self.crowded_until) > now;
        if was_crowded {
            self.records.entry(self.author).or_default().rests_until = 0;
        }
        was_crowded
    }

    fn ask(&mut self, peer: PublicKey, agreed: Option<Gap>, now: u64) -> Choice {
        self.records.entry(peer).or_default().asked = now;
        self.last = Some(peer);
        Choice { peer, agreed }
    }

    /// It has given something.
    pub fn served(&mut self, peer: PublicKey) {
        let record = self.records.entry(peer).or_default();
        (record.failures, record.rests_until) = (0, 0);
    }

    /// It can't be reached, or does not give what it should: it rests, longer each time.
    pub fn failed(&mut self, peer: PublicKey, now: u64) {
        let record = self.records.entry(peer).or_default();
        let rest = REST.0.saturating_mul(1 << record.failures.min(16)).min(REST.1);
        record.failures = record.failures.saturating_add(1);
        record.rests_until = now.saturating_add(rest);
    }

    /// It brought nothing new for a while, and others may.
    pub fn exhausted(&mut self, peer: PublicKey, now: u64) {
        self.failed(peer, now);
        self.records.entry(peer).or_default().is_exhausted = true;
    }

    /// The author serves enough others, and says who has what is wanted.
    pub fn crowded(&mut self, now: u64) {
        self.records.values_mut().for_each(|record| record.is_exhausted = false);
        self.crowded_until = now.saturating_add(CROWDED);
        self.records.entry(self.author).or_default().rests_until = self.crowded_until;
    }

    /// Whether the author could be asked, and would rather have others asked.
    pub fn is_crowded(&self, now: u64) -> bool {
        now < self.crowded_until
    }

    /// It sent what nobody signed.
    pub fn lied(&mut self, peer: PublicKey, now: u64) {
        self.records.entry(peer).or_default().rests_until = now.saturating_add(BAN);
    }

    /// It does not have what comes next. Returns whether somebody else may have it; if not, nobody is asked for a while.
    pub fn lacks(&mut self, peer: PublicKey, gap: Gap, now: u64) -> bool {
        let Gap { log, from, until } = gap;
        // What counts as gone is no step forward until something behind it is here.
        let goes_on = |stuck: &Stuck| stuck.from == from || stuck.agreed.is_some_and(|agreed| from <= agreed);
        let stuck = match &mut self.stuck {
            Some(stuck) if stuck.log == log && stuck.from <= from && goes_on(stuck) => stuck,
            _ => {
                self.forget_gaps();
                self.stuck.insert(Stuck { log, from, agreed: None, rests_until: 0 })
            }
        };
        if stuck.agreed.take().is_some_and(|agreed| from < agreed) {
            // The author has not said that it is gone.
            stuck.rests_until = now.saturating_add(LOOK_AGAIN);
            self.forget_gaps();
            return false;
        }
        self.records.entry(peer).or_default().behind = Some(until);
        true
    }

    fn forget_gaps(&mut self) {
        self.records.values_mut().for_each(|record| record.behind = None);
    }
}

/// An order of nodes that is another one for each of them.
pub fn distance(one: &PublicKey, other: &PublicKey) -> [u8; 32] {
    let (mut distance, other) = (*one.as_bytes(), other.as_bytes());
    distance.iter_mut().zip(other).for_each(|(byte, other)| *byte ^= other);
    distance
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: LogId = LogId::from_bytes([5; 32]);

    /// Nobody has said anything.
    const NONE: BTreeSet<PublicKey> = BTreeSet::new();

    fn key(fill: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    fn keys(fills: &[u8]) -> BTreeSet<PublicKey> {
        fills.iter().map(|fill| key(*fill)).collect()
    }

    fn gap(from: u64, until: u64) -> Gap {
        Gap { log: LOG, from: OpSeq(from), until: OpSeq(until) }
    }

    fn providers() -> Providers {
        Providers::new(key(1), key(9))
    }

    #[test]
    fn holders_take_turns_and_who_fails_rests() {
        let (mut providers, holders) = (providers(), keys(&[1, 2, 3]));
        let first = providers.choose(&holders, &NONE, 10).unwrap().peer;
        let second = providers.choose(&holders, &NONE, 11).unwrap().peer;
        assert_eq!(BTreeSet::from([first, second]), keys(&[2, 3]), "the author is no holder");
        assert_eq!(providers.choose(&holders, &NONE, 12).unwrap().peer, first);
        providers.failed(first, 13);
        assert_eq!([14, 15, 400].map(|now| providers.choose(&holders, &NONE, now).unwrap().peer), [second; 3]);
        providers.failed(second, 500);
        assert_eq!(providers.choose(&holders, &NONE, 505), None);
        assert_eq!(providers.choose(&holders, &NONE, 513).unwrap().peer, first, "half a second later");
        providers.failed(first, 513);
        providers.failed(second, 1_000);
        assert_eq!(providers.choose(&holders, &NONE, 1_500), None, "longer each time");
    }

    #[test]
    fn who_says_to_hold_something_is_asked_first_but_not_always() {
        let (mut providers, holders, claimants) = (providers(), keys(&[2, 3, 4, 5]), keys(&[4]));
        let asked: Vec<_> = (1..=6).map(|now| providers.choose(&holders, &claimants, now).unwrap().peer).collect();
        assert_eq!([asked[0], asked[2], asked[4]], [key(4); 3]);
        let others: BTreeSet<_> = [asked[1], asked[3], asked[5]].into();
        assert_eq!(others, keys(&[2, 3, 5]), "whoever claims what it does not have keeps nobody from the others");
    }

    #[test]
    fn who_had_nothing_new_is_asked_again_after_all_others_and_the_author() {
        let (mut providers, holders, claimants) = (providers(), keys(&[2, 3, 4]), keys(&[2, 3]));
        providers.crowded(0);
        // Two that feed each other, and one that says nothing.
        let mut asked = Vec::new();
        for now in [10_000, 20_000, 30_000] {
            let peer = providers.choose(&holders, &claimants, now).unwrap().peer;
            providers.served(peer);
            providers.exhausted(peer, now);
            asked.push(peer);
        }
        assert_eq!((asked[2], asked.iter().copied().collect()), (key(4), holders.clone()));
        assert!(!providers.prefers_author(39_999));
        assert_eq!(providers.choose(&holders, &claimants, 40_000), None);
        assert!(providers.prefers_author(40_000) && !providers.is_crowded(40_000));
        assert!(providers.choose(&holders, &claimants, 40_001).is_some(), "if that does not help");
    }

    #[test]
    fn an_author_is_asked_again_before_all_of_many_have_failed() {
        let (mut providers, holders) = (providers(), keys(&[2, 3, 4, 5, 6, 7, 8]));
        for begun in [0, 1_000_000] {
            providers.crowded(begun);
            // Each says to have more, and brings nothing until that is noticed.
            let asked = (1..).map_while(|n| {
                let now = begun + n * 20_000;
                let peer = providers.choose(&holders, &holders, now)?.peer;
                providers.served(peer);
                providers.exhausted(peer, now);
                Some(peer)
            });
            assert_eq!(asked.collect::<BTreeSet<_>>().len(), IN_VAIN);
            assert!(providers.prefers_author(begun + 80_000));
        }
    }

    #[test]
    fn not_everybody_asks_the_same_one_first() {
        let holders = keys(&[2, 3, 4, 5, 6, 7, 8]);
        let first = |me| Providers::new(key(1), key(me)).choose(&holders, &NONE, 1).unwrap().peer;
        let asked: BTreeSet<_> = (10..50).map(first).collect();
        assert!(asked.len() > 3, "{} of 7 holders serve 40 readers", asked.len());
    }

    #[test]
    fn who_lies_is_not_asked_for_long_even_when_it_was_away() {
        let mut providers = providers();
        providers.lied(key(2), 0);
        assert_eq!(providers.choose(&keys(&[]), &NONE, 1), None);
        assert_eq!(providers.choose(&keys(&[2]), &NONE, BAN - 1), None);
        assert!(providers.choose(&keys(&[2]), &NONE, BAN).is_some());
    }

    #[test]
    fn what_one_lacks_the_others_are_asked_for_before_anything_counts_as_gone() {
        let (mut providers, holders) = (providers(), keys(&[2, 3, 4]));
        for until in [90, 50, 70] {
            let choice = providers.choose(&holders, &NONE, 1).unwrap();
            assert_eq!(choice.agreed, None);
            assert!(providers.lacks(choice.peer, gap(10, until), 1));
        }
        let last = providers.choose(&holders, &NONE, 2).unwrap();
        assert_eq!(last.agreed, Some(gap(10, 50)), "from the one that lacks the least, and no further");
        assert!(!providers.lacks(last.peer, gap(10, 50), 2), "the author has not said it");
        assert_eq!((providers.choose(&holders, &NONE, LOOK_AGAIN), providers.is_stuck(LOOK_AGAIN)), (None, true));
        assert_eq!(
            providers.choose(&holders, &NONE, 2 + LOOK_AGAIN).unwrap().agreed,
            None,
            "then everybody is asked again"
        );
    }

    #[test]
    fn the_next_gap_is_another_one() {
        let (mut providers, holders) = (providers(), keys(&[2]));
        let ask = |providers: &mut Providers| providers.choose(&holders, &NONE, 1).unwrap().agreed;
        assert_eq!(ask(&mut providers), None);
        assert!(providers.lacks(key(2), gap(0, 10), 1));
        assert_eq!(ask(&mut providers), Some(gap(0, 10)));
        assert!(providers.lacks(key(2), gap(10, 11), 1), "what follows is lacking as well");
        assert_eq!(ask(&mut providers), Some(gap(0, 11)));
        assert!(providers.lacks(key(2), gap(12, 13), 1), "it gave one");
        assert_eq!(ask(&mut providers), Some(gap(12, 13)));
        assert!(!providers.lacks(key(2), gap(12, 13), 1));
    }

    #[test]
    fn several_who_lack_one_thing_after_the_other_agree_in_the_end() {
        let (mut providers, holders) = (providers(), keys(&[2, 3]));
        // Both lack operation 0, and records of 1 and 2: each tells of the next when the one before counts as gone.
        let mut conceded = 0;
        for _ in 0..12 {
            let Choice { peer, agreed } = providers.choose(&holders, &NONE, 1).unwrap();
            conceded = agreed.map_or(0, |gap| gap.until.0);
            if conceded == 3 {
                break;
            }
            assert!(providers.lacks(peer, gap(conceded, conceded + 1), 1));
        }
        assert_eq!(conceded, 3);
    }

    #[test]
    fn an_author_that_serves_enough_others_is_left_alone_until_it_served() {
        let mut providers = providers();
        providers.crowded(10);
        assert!(!providers.prefers_author(11) && providers.is_crowded(11));
        assert_eq!(providers.author_rests(10), CROWDED);
        assert!(providers.prefers_author(10 + CROWDED) && !providers.is_crowded(10 + CROWDED));
    }

    #[test]
    fn nothing_is_missing_everywhere_before_an_author_was_asked_that_serves_enough_others() {
        let mut providers = providers();
        providers.crowded(0);
        assert!(providers.lacks(key(2), gap(3, 5), 1));
        assert_eq!((providers.choose(&keys(&[2]), &NONE, 2), providers.prefers_author(2)), (None, true));
        let agreed = providers.choose(&keys(&[2]), &NONE, 3).and_then(|choice| choice.agreed);
        assert_eq!(agreed, Some(gap(3, 5)), "it did not answer");
    }

    #[test]
    fn an_author_that_fails_leaves_others_a_chance() {
        let mut providers = providers();
        assert!(providers.prefers_author(0));
        providers.failed(key(1), 0);
        assert!(!providers.prefers_author(1) && providers.prefers_author(500));
        providers.failed(key(1), 500);
        providers.served(key(1));
        assert!(providers.prefers_author(501));
    }
}
