//! Decides whether a destination has lost objects that the author has [moved](crate::moves) to it.
//!
//! An application may take moved objects out of the bucket, so their absence proves nothing. The move stamp does: a small
//! object in the bucket, with a serial number that rises before the subscriber confirms a copy. A backup has an older one.
//! The state stream records the serial, and so does the author, in case that is restored too.

use std::collections::{BTreeSet, VecDeque};

use rhio_core::id::BlobHash;
use serde::{Deserialize, Serialize};

/// The bound of each list of objects, in encoded bytes.
const MAX_LIST_LEN: usize = 16 << 10;
/// What the encoding adds to a key, in bytes.
const OBJECT_OVERHEAD: usize = 100;

/// A version whose copy was confirmed to the author, under the author's key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct MovedObject {
    pub key: String,
    pub hash: BlobHash,
    pub size: u64,
}

/// The moved objects that a bucket may lack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Loss {
    pub objects: BTreeSet<MovedObject>,
    /// Others have moved after this time, and their keys are not known. In milliseconds since the Unix epoch.
    pub unnamed_since: Option<u64>,
}

impl Loss {
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty() && self.unnamed_since.is_none()
    }

    fn add_unnamed(&mut self, since: u64) {
        self.unnamed_since = Some(self.unnamed_since.map_or(since, |earlier| earlier.min(since)));
    }
}

/// The content of the stamp, and of its record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveStamp {
    /// How many copies were confirmed.
    pub serial: u64,
    /// In milliseconds since the Unix epoch.
    pub written: u64,
    /// The last of those copies, oldest first. Only the record has them.
    pub recent: VecDeque<MovedObject>,
    /// What was still missing after earlier rollbacks when it was written.
    pub loss: Loss,
    /// An application deletes the stamp with the objects, so only an older one shows a rollback.
    pub is_consumed: bool,
}

impl MoveStamp {
    /// Catches up with the bucket's stamp and with the serial that the author knows, if the record is behind them.
    pub fn merge(&mut self, found: Option<&Self>, known: u64) {
        if let Some(found) = found.filter(|found| found.serial > self.serial) {
            *self = found.clone();
        }
        if known > self.serial {
            self.serial = known;
            self.recent.clear();
        }
    }

    /// What may be missing from a bucket that has this stamp.
    pub fn loss_at(&self, found: Option<&Self>) -> Loss {
        let mut loss = self.loss.clone();
        if found.is_none() && self.is_consumed {
            return loss;
        }
        let backup_time = found.map_or(0, |found| found.written);
        let behind = self.serial.saturating_sub(found.map_or(0, |found| found.serial));
        let behind = usize::try_from(behind).unwrap_or(usize::MAX);
        if behind > self.recent.len() {
            loss.add_unnamed(backup_time);
        }
        for object in self.recent.iter().rev().take(behind) {
            if encoded_len(loss.objects.iter().chain([object])) > MAX_LIST_LEN {
                loss.add_unnamed(backup_time);
                break;
            }
            loss.objects.insert(object.clone());
        }
        loss
    }

    /// Counts copies that are about to be confirmed.
    pub fn add(&mut self, objects: Vec<MovedObject>) {
        self.serial = self.serial.saturating_add(objects.len() as u64);
        self.recent.extend(objects);
        while encoded_len(self.recent.iter()) > MAX_LIST_LEN {
            self.recent.pop_front();
        }
    }

    /// What is written to the bucket.
    #[must_use]
    pub fn without_recent(&self) -> Self {
        Self { recent: VecDeque::new(), loss: self.loss.clone(), ..*self }
    }
}

fn encoded_len<'a>(objects: impl Iterator<Item = &'a MovedObject>) -> usize {
    objects.map(|object| object.key.len() + OBJECT_OVERHEAD).sum()
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    fn objects(numbers: Range<u64>) -> Vec<MovedObject> {
        numbers.map(|size| MovedObject { key: size.to_string(), hash: BlobHash::from_bytes([0; 32]), size }).collect()
    }

    fn stamp_of_two() -> MoveStamp {
        let mut stamp = MoveStamp { written: 7, ..MoveStamp::default() };
        stamp.add(objects(0..2));
        stamp
    }

    #[test]
    fn a_backup_lacks_what_was_confirmed_after_its_stamp() {
        let mut record = stamp_of_two();
        let backup = record.without_recent();
        assert!(record.loss_at(Some(&backup)).is_empty());
        record.add(objects(2..4));
        let expected = Loss { objects: objects(2..4).into_iter().collect(), unnamed_since: None };
        assert_eq!(record.loss_at(Some(&backup)), expected);
        assert_eq!(record.loss_at(None).objects.len(), 4);

        record.is_consumed = true;
        assert!(record.loss_at(None).is_empty());
        assert_eq!(record.loss_at(Some(&backup)), expected);
    }

    #[test]
    fn a_loss_beyond_the_recent_objects_is_dated() {
        let mut record = stamp_of_two();
        let backup = record.without_recent();
        record.add(objects(2..1_000));
        let loss = record.loss_at(Some(&backup));
        assert_eq!(loss.unnamed_since, Some(7));
        assert!(loss.objects.iter().any(|object| object.size == 999));
        assert!(encoded_len(loss.objects.iter()) <= MAX_LIST_LEN);
    }

    #[test]
    fn the_author_reveals_a_record_that_was_restored_with_the_bucket() {
        let backup = stamp_of_two().without_recent();
        for mut record in [stamp_of_two(), MoveStamp::default()] {
            record.merge(Some(&backup), 2);
            assert!(record.loss_at(Some(&backup)).is_empty());
            record.merge(Some(&backup), 3);
            assert_eq!(record.loss_at(Some(&backup)), Loss { objects: BTreeSet::new(), unnamed_since: Some(7) });
        }
    }
}
