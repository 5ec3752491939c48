//! Adds up the findings of `rhio verify` for a bucket into its result: equal, different or inconclusive.

use anyhow::{Result, bail};
use rhio_api::model::{Difference, DifferenceKind, Verification};
use rhio_core::object::ObjectKey;
use rhio_core::readiness::buckets::{BucketGaps, KeySample};
use rhio_replication::verify::Empty;

use super::originals::Originals;

/// After this many failed checks, the bucket is taken to be unavailable.
const MAX_ERRORS: u64 = 25;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    Equal,
    Different(DifferenceKind),
    /// The key changed after the verification started.
    InFlight,
    /// A change from before the verification started has not been replicated yet.
    Behind,
    /// The subscription is not responsible for the object.
    OutOfScope,
    /// This node has written the object and publishes it.
    Original,
    /// An original that no longer has the content that this node has published.
    DamagedOriginal,
    /// A copy that `deletes: keep` or the author's `move` retains.
    Kept,
    /// The author, the node that publishes the bucket, cannot read the object.
    Unreadable,
    AbsentOnBothSides,
}

pub struct Report {
    pub verification: Verification,
    /// The author has confirmed that its catalog lacks no change.
    pub is_catalog_current: bool,
    pub gaps: BucketGaps,
    local_prefix: String,
    /// The first reason why the copy cannot be called equal.
    unknown: Option<String>,
    behind: u64,
    /// Those whose copies at the other site were not checked.
    originals: u64,
    damaged_originals: KeySample,
    errors: u64,
}

impl Report {
    pub fn new(verification: Verification, local_prefix: String) -> Self {
        Self {
            verification,
            is_catalog_current: false,
            gaps: BucketGaps::default(),
            local_prefix,
            unknown: None,
            behind: 0,
            originals: 0,
            damaged_originals: KeySample::default(),
            errors: 0,
        }
    }

    /// Whether nothing so far keeps the copy from being equal.
    pub fn is_clean(&self) -> bool {
        self.unknown.is_none() && self.behind == 0 && self.verification.differences.is_empty()
    }

    pub fn inconclusive(&mut self, reason: String) {
        self.unknown.get_or_insert(reason);
    }

    /// Records the result for one of the author's keys. Fails once too many checks have failed.
    pub fn add(&mut self, key: &ObjectKey, finding: Result<Finding>) -> Result<()> {
        match finding {
            Ok(Finding::Equal) => self.verification.compared += 1,
            Ok(Finding::Different(kind)) => {
                let name = Some(format!("{}{key}", self.local_prefix));
                self.verification.compared += u64::from(kind != DifferenceKind::Extra);
                self.verification.record(Difference { kind, name, ..Difference::default() });
            }
            Ok(Finding::InFlight) => self.verification.in_flight += 1,
            Ok(Finding::Behind) => self.behind += 1,
            Ok(Finding::OutOfScope) => self.verification.excused += 1,
            Ok(Finding::Original) => self.originals += 1,
            Ok(Finding::DamagedOriginal) => {
                let name = format!("{}{key}", self.local_prefix);
                self.originals += 1;
                self.damaged_originals.add(name.clone());
                let kind = DifferenceKind::Altered;
                self.verification.record(Difference { kind, name: Some(name), ..Difference::default() });
            }
            Ok(Finding::Kept) => self.gaps.kept.add(format!("{}{key}", self.local_prefix)),
            Ok(Finding::Unreadable) => self.inconclusive(format!("the author cannot read '{key}'")),
            Ok(Finding::AbsentOnBothSides) => {}
            Err(error) => {
                let reason = format!("failed to check '{}{key}': {error}", self.local_prefix);
                match self.unknown {
                    Some(_) => self.verification.notes.push(reason),
                    None => self.unknown = Some(reason),
                }
                self.errors += 1;
                if self.errors >= MAX_ERRORS {
                    bail!("{MAX_ERRORS} checks have failed");
                }
            }
        }
        Ok(())
    }

    pub fn has_altered_copies(&self) -> bool {
        self.verification.altered > self.damaged_originals.count
    }

    pub fn has_originals(&self) -> bool {
        self.originals > 0
    }

    /// Records what the other site has confirmed of the objects that were written here.
    pub fn add_originals(&mut self, checked: Result<Originals>) {
        let Originals { confirmed, in_flight, unconfirmed, first_unconfirmed } = match checked {
            Ok(originals) => originals,
            Err(error) => return self.inconclusive(format!("failed to check the objects written here: {error:#}")),
        };
        self.originals = 0;
        self.verification.compared += confirmed;
        self.verification.in_flight += in_flight;
        if let Some(key) = first_unconfirmed {
            self.inconclusive(format!(
                "objects written here that the other site has not confirmed: {unconfirmed}, such as '{key}'; run 'rhio \
                 status' there"
            ));
        }
    }

    /// The comparison has ended before its last key.
    pub fn abort(&mut self, error: &anyhow::Error) {
        match self.unknown {
            Some(_) => self.verification.notes.push(format!("stopped early: {error}")),
            None => self.unknown = Some(error.to_string()),
        }
    }

    pub fn finish(mut self, is_paused: bool, empty: Empty) -> Verification {
        let is_empty = match empty {
            Empty::Fails => false,
            Empty::IsEqualIfWhole => {
                self.is_catalog_current && self.verification.excused + self.verification.in_flight == 0
            }
            Empty::IsEqual => true,
        };
        let behind = self.behind;
        let kept = self.gaps.kept.count;
        let originals = self.originals;
        self.verification.in_flight += behind;
        self.verification.excused += kept + originals;
        if is_paused && self.verification.in_flight > 0 {
            self.inconclusive("the subscription is paused and has changes to apply".to_owned());
        } else if behind > 0 {
            self.inconclusive(format!("the copy is still catching up; objects to transfer or delete: {behind}"));
        }
        if self.verification.compared == 0 && !is_empty {
            let hint = match kept {
                0 if originals > 0 => "the objects here were written here",
                0 => "check the bucket, prefixes and pins at both ends",
                _ => "the source has moved or deleted the originals of the copies here",
            };
            self.inconclusive(format!("no object was compared; {hint}"));
        }
        if kept > 0 {
            self.verification
                .notes
                .push(format!("copies that the source no longer has ('deletes: keep' or 'move'): {kept}"));
        }
        if self.damaged_originals.count > 0 {
            self.verification.notes.push(format!(
                "damaged objects that were written here: {}; do not delete them, but download them at the other site and \
                 upload them here",
                self.damaged_originals
            ));
        }
        if originals > 0 {
            self.verification.notes.push(format!("objects written here, to verify at their subscriber: {originals}"));
        }
        self.verification.finish(self.unknown)
    }
}
