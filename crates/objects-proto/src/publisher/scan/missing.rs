//! Confirms that missing objects were deleted, and that the bucket is not just unavailable.
//!
//! A bucket with an unmounted disk or a lost backend responds like an empty one. If that starts during or just after a
//! listing, all remaining objects appear deleted. So a delete needs three results in order: the object is absent, a
//! witness exists, and the object is still absent. A witness is any object from the last listing, or else the one
//! that was notified last: listings may be hours apart, and their objects deleted since.

use std::collections::BTreeSet;

use rhio_core::object::ObjectKey;

/// The next step in confirming deletes.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Nothing,
    CheckWitness(ObjectKey),
    /// No witness is left, so these deletes cannot be confirmed now.
    Unknown(BTreeSet<ObjectKey>),
}

/// Objects whose deletion is not confirmed yet.
#[derive(Debug, Default)]
pub(super) struct Missing {
    /// Absent keys that await a witness request.
    absent: BTreeSet<ObjectKey>,
    /// Absent keys that the witness request in flight covers.
    in_flight: BTreeSet<ObjectKey>,
    /// Keys that were absent before a witness was found, and await their second check.
    witnessed: BTreeSet<ObjectKey>,
    is_witness_queued: bool,
    /// A sample of the last listing's keys.
    witnesses: Vec<ObjectKey>,
    /// The witness to use after those.
    spare: Option<ObjectKey>,
    /// The sample and object count of the listing in progress.
    listing: (Vec<ObjectKey>, u64),
}

impl Missing {
    /// Offers a listed key as a witness.
    pub fn sample(&mut self, key: &ObjectKey) {
        let (sample, count) = &mut self.listing;
        *count = count.saturating_add(1);
        if count.is_power_of_two() {
            sample.push(key.clone());
        }
    }

    /// Offers a notified key whose object exists as a witness.
    pub fn offer(&mut self, key: &ObjectKey) {
        self.spare = Some(key.clone());
    }

    /// Ends the listing. Its sample replaces the witnesses if it is `useful`: complete, and not unexpectedly empty.
    pub fn end_listing(&mut self, useful: bool) {
        let (sample, _) = std::mem::take(&mut self.listing);
        if useful {
            self.witnesses = sample;
        }
    }

    /// Records that an object is absent. Returns whether that confirms its deletion.
    pub fn add(&mut self, key: ObjectKey) -> bool {
        let is_confirmed = self.witnessed.remove(&key);
        if !is_confirmed {
            self.absent.insert(key);
        }
        is_confirmed
    }

    /// Cancels the confirmation, because the object exists or its check failed.
    pub fn remove(&mut self, key: &ObjectKey) {
        self.witnessed.remove(key);
    }

    /// The number of absent keys that wait for a witness.
    pub fn unwitnessed(&self) -> usize {
        self.absent.len() + self.in_flight.len()
    }

    /// The next step. Each step is returned once.
    pub fn next(&mut self) -> Next {
        if self.is_witness_queued || !self.in_flight.is_empty() || self.absent.is_empty() {
            return Next::Nothing;
        }
        while self.witnesses.pop_if(|witness| self.absent.contains(witness)).is_some() {}
        if self.witnesses.is_empty() {
            self.witnesses.extend(self.spare.take().filter(|spare| !self.absent.contains(spare)));
        }
        let Some(witness) = self.witnesses.last() else { return Next::Unknown(std::mem::take(&mut self.absent)) };
        self.is_witness_queued = true;
        Next::CheckWitness(witness.clone())
    }

    /// Starts the witness request, which covers the keys that were absent so far.
    pub fn begin_witness(&mut self) {
        self.is_witness_queued = false;
        self.in_flight = std::mem::take(&mut self.absent);
    }

    /// Ends the witness request. Returns the keys to check again, or none if the witness was not found.
    pub fn end_witness(&mut self, exists: bool) -> BTreeSet<ObjectKey> {
        let mut in_flight = std::mem::take(&mut self.in_flight);
        if exists {
            self.witnessed.extend(in_flight.iter().cloned());
            return in_flight;
        }
        self.witnesses.pop();
        self.absent.append(&mut in_flight);
        BTreeSet::new()
    }
}
