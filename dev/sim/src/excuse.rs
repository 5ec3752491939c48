//! The anomalies that the checker accepts, and how often it does.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

use crate::invariant::Problem;

/// Why a duplicate, a reordering or a loss violates no invariant. `docs/design/simulation.md` lists the conditions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Excuse {
    /// A queue gets a consumed message again, because the subscriber was interrupted before its checkpoint.
    RepeatedAfterInterruption,
    /// A queue with other writers gets a consumed message again, because acks were lost.
    RepeatedAfterLostAck,
    /// A queue gets a consumed message again, because its end or the state stream was lost.
    RepeatedAfterDataLoss,
    /// A message is written again, because it had overtaken a dropped one.
    RepeatedAfterOvertaking,
    /// A message is written again, because it was in flight to a stream that was re-created.
    RepeatedAfterRecreation,
    /// A message is written again after an earlier one that had counted as lost.
    RepeatedAfterLateMessage,
    /// rhio has deleted a queue's message before a worker got it, and writes it again.
    ReplacedInQueue,
    /// A message stays behind those that overtook it.
    LateAfterOvertaking,
    /// The history stays behind the messages that were in flight to a stream that was re-created.
    LateAfterRecreation,
    /// A message had counted as lost, and arrives after later ones.
    LateAfterLoss,
    /// A dropped write was overtaken without a reply, and the later message was consumed.
    LostToOvertaking,
    /// Another writer's message was taken for an unanswered write.
    LostToOtherWriter,
    /// A queue has lost its end, and other writers have reused those sequences.
    LostToReusedSequence,
    /// A worker had the message before its queue lost it.
    ConsumedBeforeDataLoss,
    /// The message exceeds a limit or is rejected at the source.
    Unreplicable,
    /// The source has deleted the message, and undone that in a power cut.
    DeletedAndRestored,
    /// A power cut has removed the message from the source.
    LostAtSource,
    /// Both sites have lost a message, and only a log of the author's earlier key lists it.
    LostUnderEarlierKey,
    /// A subscriber that has lost its checkpoints does not count a loss before its first message.
    PresumedExpired,
    /// A checkpoint moves back after its site has lost data.
    Rollback,
    /// A request that was in flight when its site lost data acts on the earlier state.
    InFlightDuringDataLoss,
    /// A subscriber that has lost a key's entries stores an older version over a newer one.
    OlderObjectAfterStateLoss,
    /// Such a subscriber repeats an earlier delete of the key.
    DeleteRepeatedAfterStateLoss,
    /// Such a subscriber keeps an object that the author has deleted.
    DeleteMissedAfterStateLoss,
}

/// How often each excuse was used.
#[derive(Clone, Debug, Default)]
pub struct ExcuseCounts(BTreeMap<Excuse, u64>);

impl ExcuseCounts {
    /// Counts one use.
    pub fn add(&mut self, excuse: Excuse) {
        *self.0.entry(excuse).or_default() += 1;
    }

    /// Counts the excuse, and returns whether there is one.
    pub fn accept(&mut self, excuse: Option<Excuse>) -> bool {
        excuse.inspect(|excuse| self.add(*excuse)).is_some()
    }
}

impl AddAssign<&Self> for ExcuseCounts {
    fn add_assign(&mut self, other: &Self) {
        for (excuse, count) in &other.0 {
            *self.0.entry(*excuse).or_default() += count;
        }
    }
}

impl fmt::Display for ExcuseCounts {
    /// One line for each excuse that was used.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(excuse, count)| writeln!(f, "{count:>7} {excuse:?}"))
    }
}

/// What a check has found.
#[derive(Debug, Default)]
pub struct Findings {
    /// The violated invariants.
    pub problems: Vec<Problem>,
    /// The anomalies that were accepted.
    pub excuses: ExcuseCounts,
}
