//! How soon a node sends small content. Times are in milliseconds, but for those that say otherwise.

use super::STALE;

/// Answers on a fast way take less than a millisecond, so their usual time is kept in parts of one.
pub const PRECISION: u64 = 1_000;
/// How soon an answer comes when nobody has given any, in parts of a millisecond.
pub const UNKNOWN: u64 = 10 * PRECISION;
/// Requests that somebody gets before it has answered one. It may be far away or busy, and objects wait for it.
const TRIALS: u32 = 4;
/// What one more answer counts for the usual time: one in so many.
const WEIGHT: u64 = 8;

/// What a node was asked for, and how long its answers took.
#[derive(Clone, Copy, Debug, Default)]
pub struct Answers {
    /// Those that have not come.
    owed: u32,
    /// How long one takes, in parts of a millisecond.
    usual: Option<u64>,
    /// When something last came, or was asked for when nothing was owed.
    heard: u64,
}

impl Answers {
    /// How long an answer takes, in parts of a millisecond, as far as that is known. Who owes some and sends nothing gets
    /// slower all the while.
    pub fn known(&self, now: u64) -> Option<u64> {
        let silence = now.saturating_sub(self.heard);
        match self.usual {
            usual if self.owed == 0 => usual.filter(|_| silence < STALE),
            None if silence < STALE => None,
            usual => Some(usual.unwrap_or_default().max(silence.saturating_mul(PRECISION))),
        }
    }

    /// How long an answer will take. If that is not known, it is as soon as the `best` one's.
    pub fn expected(&self, best: u64, now: u64) -> u64 {
        self.known(now).unwrap_or(best).max(1)
    }

    /// What one more request costs, beside others. It grows with what a node owes, so that all have their part; and with the
    /// square of the time that it takes, because only so many are under way at once, and the slower ones hold up the others'.
    pub fn cost(&self, best: u64, now: u64) -> u64 {
        let expected = self.expected(best, now);
        (expected.saturating_mul(expected) / best.max(1)).saturating_mul(u64::from(self.owed) + 1)
    }

    /// Whether it is to answer before it is asked for more.
    pub fn is_full(&self, now: u64) -> bool {
        self.owed >= TRIALS && self.known(now).is_none()
    }

    pub fn owed(&self) -> u64 {
        self.owed.into()
    }

    pub fn asked(&mut self, now: u64) {
        if self.owed == 0 {
            // What was long ago says nothing.
            self.usual = self.known(now);
            self.heard = now;
        }
        self.owed += 1;
    }

    pub fn heard(&mut self, now: u64) {
        self.heard = now;
    }

    /// A request has ended: after so long with all that was wanted, or without.
    pub fn ended(&mut self, took: Option<u64>, now: u64) {
        self.owed = self.owed.saturating_sub(1);
        if let Some(took) = took.map(|took| took.saturating_mul(PRECISION)) {
            self.heard = now;
            let before = self.usual.unwrap_or(took);
            self.usual = Some(before - before / WEIGHT + took / WEIGHT);
        }
    }
}
