//! Objects that a bucket says it lacks, until it is certain that the bucket itself is there.
//!
//! A bucket whose disk is not mounted any more, or whose server has lost its store for a while, answers like an empty one.
//! Should that begin while it is being listed, or right behind that, all the rest would look deleted. So an object is gone
//! only if it was absent, a witness was there *after* that, and it was absent once more after that. A witness is any
//! object that the last listing brought.

use std::collections::BTreeSet;

use crate::object::ObjectKey;

/// What is to be done about objects that are absent.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Nothing, or nothing yet.
    Nothing,
    /// This object is to be looked for.
    Ask(ObjectKey),
    /// There is no witness left: whether these objects are gone can't be known now.
    Unknown(BTreeSet<ObjectKey>),
}

/// Objects that seem to be gone.
#[derive(Debug, Default)]
pub(super) struct Missing {
    /// Absent, and no witness was asked since.
    absent: BTreeSet<ObjectKey>,
    /// Absent before the witness that is being asked was.
    asked: BTreeSet<ObjectKey>,
    /// Absent once, and a witness was there after that.
    doubted: BTreeSet<ObjectKey>,
    /// A witness is to be asked.
    waiting: bool,
    /// Objects of the last listing, spread over it.
    witnesses: Vec<ObjectKey>,
    /// The same of the listing that runs, and how many objects it has brought.
    listing: (Vec<ObjectKey>, u64),
}

impl Missing {
    /// A listing brought an object.
    pub fn list(&mut self, key: &ObjectKey) {
        let (sample, count) = &mut self.listing;
        *count = count.saturating_add(1);
        if count.is_power_of_two() {
            sample.push(key.clone());
        }
    }

    /// The listing has ended; `useful` when every page of it came, and there was something in them.
    pub fn end_listing(&mut self, useful: bool) {
        let (sample, _) = std::mem::take(&mut self.listing);
        if useful {
            self.witnesses = sample;
        }
    }

    /// An object is absent. Returns whether that is certain by now.
    pub fn add(&mut self, key: ObjectKey) -> bool {
        let certain = self.doubted.remove(&key);
        if !certain {
            self.absent.insert(key);
        }
        certain
    }

    /// The object was found after all, or can't be looked at.
    pub fn remove(&mut self, key: &ObjectKey) {
        self.doubted.remove(key);
    }

    /// What is to be done now. Each answer is given once.
    pub fn next(&mut self) -> Next {
        if self.waiting || !self.asked.is_empty() || self.absent.is_empty() {
            return Next::Nothing;
        }
        while let Some(witness) = self.witnesses.last() {
            if !self.absent.contains(witness) {
                self.waiting = true;
                return Next::Ask(witness.clone());
            }
            self.witnesses.pop();
        }
        Next::Unknown(std::mem::take(&mut self.absent))
    }

    /// The witness is asked now: it speaks for what was absent before.
    pub fn ask(&mut self) {
        self.waiting = false;
        self.asked = std::mem::take(&mut self.absent);
    }

    /// What the witness proves: these are to be looked for once more if it is there, none if it is not.
    pub fn answer(&mut self, there: bool) -> BTreeSet<ObjectKey> {
        let mut asked = std::mem::take(&mut self.asked);
        if there {
            self.doubted.extend(asked.iter().cloned());
            return asked;
        }
        self.witnesses.pop();
        self.absent.append(&mut asked);
        BTreeSet::new()
    }
}
