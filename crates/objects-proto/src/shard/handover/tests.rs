//! Simulates the handover of one key, with delayed messages and deletes, configuration changes, pins and crashes.

use fastrand::Rng;

use super::super::tests::nodes;
use super::*;

const KEY: &str = "key";
const NODES: usize = 4;
const COPIES: usize = 2;

/// A rule to break, which shows that the simulation depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Broken {
    Generation,
    Deleting,
    Ownership,
    Verification,
}

struct Member {
    key: PublicKey,
    shard: Shard,
    is_pinned: bool,
    generation: u64,
    /// What its bucket has, and what its state says. They differ after a crash during a delete.
    has_copy: bool,
    is_stored: bool,
    is_deleting: bool,
    round: Option<HandoverRound>,
    /// The requests of its round, by owner: sent, checked against the owner's state, then verified.
    requests: Vec<(usize, Option<Verdict>, bool)>,
}

struct Group {
    members: Vec<Member>,
    rng: Rng,
    broken: Option<Broken>,
    deletes: usize,
}

impl Group {
    fn new(seed: u64, broken: Option<Broken>) -> Self {
        let mut rng = Rng::with_seed(seed);
        let keys = nodes(&mut rng, NODES);
        let shard = Shard::new(keys.clone(), COPIES);
        let member = |key: PublicKey| Member {
            key,
            shard: shard.clone(),
            is_pinned: false,
            generation: 0,
            has_copy: shard.owns(&key, KEY),
            is_stored: shard.owns(&key, KEY),
            is_deleting: false,
            round: None,
            requests: Vec::new(),
        };
        Self { members: keys.into_iter().map(member).collect(), rng, broken, deletes: 0 }
    }

    fn copies(&self) -> usize {
        self.members.iter().filter(|member| member.has_copy).count()
    }

    fn random_shard(&mut self) -> Shard {
        let mut keys: Vec<_> = self.members.iter().map(|member| member.key).collect();
        self.rng.shuffle(&mut keys);
        keys.truncate(self.rng.usize(COPIES..=NODES));
        Shard::new(keys, COPIES + usize::from(self.rng.u8(..8) == 0))
    }

    fn disturb(&mut self) {
        let (shard, index) = (self.random_shard(), self.rng.usize(..NODES));
        let member = &mut self.members[index];
        member.generation += 1;
        match self.rng.u8(..10) {
            0 => member.is_pinned = self.rng.u8(..3) == 0,
            1 | 2 => {
                member.has_copy &= !(member.is_deleting && self.rng.bool());
                (member.is_deleting, member.round, member.generation) = (false, None, 0);
                member.requests.clear();
            }
            _ => member.shard = shard,
        }
    }

    /// One member takes one step.
    fn step(&mut self) {
        let index = self.rng.usize(..NODES);
        let keys: Vec<_> = self.members.iter().map(|member| member.key).collect();
        let member = &mut self.members[index];
        if member.is_deleting {
            if self.rng.u8(..12) == 0 {
                (member.has_copy, member.is_stored, member.is_deleting) = (false, false, false);
                self.deletes += 1;
            }
        } else if !member.requests.is_empty() {
            let request = self.rng.usize(..member.requests.len());
            self.advance(index, request);
        } else if let Some(round) = member.round.take() {
            let is_broken = self.broken == Some(Broken::Generation);
            member.is_deleting = round.may_delete(if is_broken { round.generation } else { member.generation });
        } else if member.is_pinned || member.shard.owns(&member.key, KEY) {
            member.has_copy |= !member.is_stored;
            member.is_stored = true;
        } else if member.has_copy {
            member.round = HandoverRound::begin(&member.shard, &member.key, KEY, member.is_pinned, member.generation);
            let owners = member.round.iter().flat_map(HandoverRound::owners);
            member.requests =
                owners.map(|owner| (keys.iter().position(|key| *key == owner).unwrap(), None, false)).collect();
        }
    }

    fn advance(&mut self, requester: usize, request: usize) {
        let (index, verdict, is_verified) = self.members[requester].requests[request];
        let (owner, is_broken) = (&self.members[index], |rule| self.broken == Some(rule));
        let next = match verdict {
            None => {
                let is_deleting = owner.is_deleting && !is_broken(Broken::Deleting);
                let shard = &if is_broken(Broken::Ownership) { &self.members[requester] } else { owner }.shard;
                (Verdict::of(shard, &owner.key, KEY, LocalCopyState { is_stored: owner.is_stored, is_deleting }), false)
            }
            Some(verdict) if !is_verified => {
                (verdict.verified(owner.has_copy || is_broken(Broken::Verification)), true)
            }
            Some(verdict) => {
                let (from, member) = (owner.key, &mut self.members[requester]);
                member.requests.swap_remove(request);
                return member.round.as_mut().unwrap().record(&from, verdict);
            }
        };
        self.members[requester].requests[request] = (index, Some(next.0), next.1);
    }

    /// Whether there were enough copies at every step.
    fn survives(&mut self) -> bool {
        (0..3_000).all(|_| {
            if self.rng.u8(..12) == 0 {
                self.disturb()
            } else {
                self.step()
            }
            self.copies() >= COPIES
        })
    }
}

#[test]
fn no_interleaving_drops_a_needed_copy_and_the_group_converges() {
    let mut deletes = 0;
    for seed in 0..200 {
        let mut group = Group::new(seed, None);
        assert!(group.survives(), "seed {seed}");
        deletes += group.deletes;

        let shard = group.random_shard();
        for member in &mut group.members {
            (member.shard, member.is_pinned, member.generation) = (shard.clone(), false, member.generation + 1);
            // A resync.
            member.is_stored = member.has_copy;
        }
        (0..1_500).for_each(|_| group.step());
        for member in &group.members {
            assert_eq!(member.has_copy, shard.owns(&member.key, KEY), "seed {seed}");
        }
    }
    assert!(deletes > 1_000, "only {deletes} deletes were simulated");
}

#[test]
fn every_rule_is_needed() {
    for rule in [Broken::Generation, Broken::Deleting, Broken::Ownership, Broken::Verification] {
        assert!((0..2_000).any(|seed| !Group::new(seed, Some(rule)).survives()), "{rule:?}");
    }
}

#[test]
fn only_the_confirmations_of_all_owners_count() {
    let keys = nodes(&mut Rng::with_seed(1), 4);
    let shard = Shard::new(keys, 2);
    let [first, second, me, other] = shard.ranked(KEY)[..] else { panic!() };
    assert!(HandoverRound::begin(&shard, &first, KEY, false, 0).is_none(), "an owner");
    assert!(HandoverRound::begin(&shard, &me, KEY, true, 0).is_none(), "pinned");
    assert!(HandoverRound::begin(&Shard::new([], 1), &me, KEY, false, 0).is_none(), "no members");

    let mut round = HandoverRound::begin(&shard, &me, KEY, false, 0).unwrap();
    for from in [first, first, other] {
        round.record(&from, Verdict::Confirmed);
    }
    assert!(!round.is_ready() && !round.may_delete(0));
    round.record(&second, Verdict::Stored);
    assert!(round.is_ready() && !round.may_delete(0));
    round.record(&second, Verdict::Confirmed);
    assert!(round.may_delete(0) && !round.may_delete(1));
}
