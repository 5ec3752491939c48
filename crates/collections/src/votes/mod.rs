//! Validation votes: the built-in collection whose members are the voters and whose ids are content hashes.
//!
//! A voter has two properties, one for each [`Origin`]. The manual one wins, so no timing lets a validator overwrite an
//! operator. [`rhio_crdt::Definition::admit`] refuses deltas that touch another voter's properties.

mod tally;

use std::collections::BTreeSet;

use rhio_core::id::{BlobHash, PublicKey};
pub use rhio_crdt::VOTES as NAME;
use rhio_crdt::{Op, Write};
use serde_json::Value;
pub use tally::{Ballot, MAX_REASON_LEN, Origin, Tally, Verdict, Vote};

use crate::{Collection, Collections, Error, Member};

/// Entities that one lookup holds in memory.
const BATCH: usize = 256;

#[derive(Clone)]
pub struct Votes(Collection);

impl Votes {
    /// `None` unless the collection is configured.
    pub fn of(collections: &Collections) -> Option<Self> {
        collections.get(NAME).map(Self)
    }

    pub fn node(&self) -> PublicKey {
        self.0.node()
    }

    /// Whether a lookup can start at once.
    pub fn is_ready(&self) -> bool {
        self.0.is_ready()
    }

    /// Each configured voter once, including this node and names that are not resolved.
    pub fn voters(&self) -> Vec<Member> {
        let mut voters = self.0.members();
        let mut seen = BTreeSet::new();
        voters.retain(|voter| seen.insert(voter.key.ok_or_else(|| voter.name.clone())));
        voters
    }

    pub async fn tally(&self, hash: BlobHash) -> Result<Tally, Error> {
        let state = self.0.state(&hash.to_string()).await?;
        Ok(Tally::count(&state, &self.voters()))
    }

    pub async fn tallies(&self, hashes: &[BlobHash]) -> Result<Vec<Tally>, Error> {
        self.map_tallies(hashes, |tally| tally).await
    }

    pub async fn verdicts(&self, hashes: &[BlobHash]) -> Result<Vec<Verdict>, Error> {
        self.map_tallies(hashes, |tally| tally.verdict()).await
    }

    async fn map_tallies<T>(&self, hashes: &[BlobHash], map: fn(Tally) -> T) -> Result<Vec<T>, Error> {
        let mut results = Vec::with_capacity(hashes.len());
        for batch in hashes.chunks(BATCH) {
            let states = self.0.states(batch.iter().map(BlobHash::to_string).collect()).await?;
            let voters = self.voters();
            results.extend(states.iter().map(|state| map(Tally::count(state, &voters))));
        }
        Ok(results)
    }

    /// Durably records this node's vote.
    pub async fn cast(&self, hash: BlobHash, ballot: &Ballot, origin: Origin) -> Result<(), Error> {
        self.0.write(write(self.node(), hash, ballot, origin)).await.map(drop)
    }
}

fn write(voter: PublicKey, hash: BlobHash, ballot: &Ballot, origin: Origin) -> Write {
    let mut write = Write::new(Op::Patch, hash.to_string());
    write.properties.insert(origin.property(voter), ballot.to_value());
    if origin == Origin::Manual {
        write.properties.insert(Origin::Validator.property(voter), Value::Null);
    }
    write
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;
    use rhio_crdt::{Definition, DeltaId, EntityState, WriteError, plan};

    use super::*;

    struct Election {
        definition: Definition,
        state: EntityState,
        deltas: u64,
    }

    fn key(seed: u8) -> PublicKey {
        SigningKey::from_bytes(&[seed; 32]).verifying_key().into()
    }

    fn voters(seeds: &[u8], unresolved: usize) -> Vec<Member> {
        let keys = seeds.iter().map(|seed| Some(key(*seed))).chain(vec![None; unresolved]);
        keys.enumerate().map(|(index, key)| Member { name: format!("voter{index}"), key }).collect()
    }

    fn ballot(voter: u8, is_valid: bool, origin: Origin) -> Write {
        let hash = "ab".repeat(32).parse().unwrap();
        write(key(voter), hash, &Ballot::new(is_valid, &"\"".repeat(MAX_REASON_LEN)).unwrap(), origin)
    }

    impl Election {
        fn new() -> Self {
            let definition =
                Definition { name: NAME.into(), members: (1..=4).map(key).collect(), ..Default::default() };
            Self { definition, state: EntityState::default(), deltas: 0 }
        }

        fn apply(&mut self, author: u8, write: &Write) -> Result<(), WriteError> {
            self.deltas += 1;
            let id = DeltaId { author: key(author), session: 1, n: self.deltas };
            let delta = plan(&self.definition, &self.state, write, id, self.deltas)?;
            self.state.apply(&delta.unwrap(), false);
            Ok(())
        }

        fn cast(&mut self, voter: u8, is_valid: bool, origin: Origin) {
            self.apply(voter, &ballot(voter, is_valid, origin)).unwrap();
        }

        fn verdict(&self, seeds: &[u8], unresolved: usize) -> Verdict {
            Tally::count(&self.state, &voters(seeds, unresolved)).verdict()
        }
    }

    #[test]
    fn more_than_half_of_the_configured_voters_decide() {
        let mut election = Election::new();
        assert_eq!(election.verdict(&[1], 0), Verdict::Undecided);
        for (voter, is_valid) in [(1, true), (2, true), (3, false)] {
            election.cast(voter, is_valid, Origin::Validator);
        }
        assert_eq!(election.verdict(&[1, 2, 3], 0), Verdict::Valid);
        assert_eq!(election.verdict(&[1, 2, 3], 1), Verdict::Undecided);
        assert_eq!(election.verdict(&[1, 2, 3, 4], 0), Verdict::Undecided);
        assert_eq!(election.verdict(&[1, 3], 0), Verdict::Undecided);
        assert_eq!(election.verdict(&[3], 0), Verdict::Invalid);
    }

    #[test]
    fn a_manual_vote_outranks_earlier_and_later_ones_of_the_validator() {
        let mut election = Election::new();
        election.cast(1, true, Origin::Validator);
        election.cast(1, false, Origin::Manual);
        election.cast(1, true, Origin::Validator);
        assert_eq!(election.verdict(&[1], 0), Verdict::Invalid);
        election.cast(1, true, Origin::Manual);
        assert_eq!(election.verdict(&[1], 0), Verdict::Valid);
    }

    #[test]
    fn no_voter_casts_removes_or_crowds_out_another_vote() {
        let mut election = Election::new();
        election.cast(1, true, Origin::Manual);
        let forged = ballot(1, false, Origin::Manual);
        let with = |op, voter, value: Value| {
            let properties = [(Origin::Manual.property(key(voter)), value)].into_iter().collect();
            Write { op, properties, ..forged.clone() }
        };
        let refused = [
            ballot(3, false, Origin::Validator),
            with(Op::Patch, 1, Value::Null),
            with(Op::Put, 2, true.into()),
            with(Op::Patch, 2, "x".repeat(60_000).into()),
            Write::new(Op::Delete, forged.id.clone()),
            forged.clone(),
        ];
        for write in refused {
            assert!(election.apply(2, &write).is_err(), "{:?}", write.op);
        }
        // A value that is no ballot is no vote.
        election.apply(2, &with(Op::Patch, 2, "valid".into())).unwrap();
        assert_eq!(Tally::count(&election.state, &voters(&[1, 2], 0)).votes.len(), 1);
    }
}
