//! What a subscription learns about its bucket and its way to the author while it works.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU8, AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use rhio_blobs::bucket::{Condition, Etag, Written};
use rhio_core::catalog::Put;
use rhio_core::id::BlobHash;
use rhio_core::object::ObjectKey;

use crate::objects::transfers::Transfer;

/// Usual bytes of a part.
pub const PART: u64 = 8 * 1024 * 1024;
/// Largest object with which it is tried whether a bucket keeps to conditions. Beside larger ones a look costs little.
const TRIAL: u64 = 2 * 1024 * 1024;
/// Most objects of which it is remembered that they were read; then all are forgotten, and read again.
const MAX_VERSIONS: usize = 10_000;
/// An object goes in one request if that takes at most so many seconds: what breaks off is sent again from its beginning.
const SECONDS: u64 = 10;
/// The largest that goes in one request, and the largest before it is known how fast content comes.
const LARGEST_PUT: (u64, u64) = (64 << 20, 32 << 20);

/// After something was found where nothing was known to be, so many looks in a row must find nothing until writes go without.
const EMPTY: u32 = 50;

/// Whether a bucket writes only if a condition holds, when it is told so. Then a key of which nothing is known can be written
/// without a look. That costs all of the content where something is there all the same, as after a lost state.
#[derive(Debug, Default)]
pub struct Conditions {
    known: AtomicU8,
    /// Looks that must find nothing before that is done again.
    looks: AtomicU32,
}

impl Conditions {
    const UNKNOWN: u8 = 0;
    const TRIED: u8 = 1;
    const KEPT: u8 = 2;
    const IGNORED: u8 = 3;

    /// Whether a key of which nothing is known is written without a look.
    pub fn spare_looks(&self) -> bool {
        self.known.load(Ordering::Relaxed) == Self::KEPT && self.looks.load(Ordering::Relaxed) == 0
    }

    /// It was seen whether there was something under such a key.
    pub fn looked(&self, found: bool) {
        let next = |looks: u32| Some(if found { EMPTY } else { looks.saturating_sub(1) });
        let _ = self.looks.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next);
    }

    /// Begins a trial if it is to be tried with an object of this size: by one at a time.
    pub fn begin_trial(&self, size: u64) -> Option<Trial<'_>> {
        // Nothing that is not begun may be made: its end would count.
        if size <= TRIAL && self.change(Self::UNKNOWN, Self::TRIED) { Some(Trial(self)) } else { None }
    }

    fn change(&self, from: u8, to: u8) -> bool {
        self.known.compare_exchange(from, to, Ordering::Relaxed, Ordering::Relaxed).is_ok()
    }
}

/// A trial that goes on. One that goes without a result, perhaps because nobody wants its object any more, leaves it to the
/// next object.
#[derive(Debug)]
pub struct Trial<'a>(&'a Conditions);

impl Trial<'_> {
    /// It has shown whether the bucket keeps to conditions.
    pub fn end(self, kept: bool) {
        self.0.change(Conditions::TRIED, if kept { Conditions::KEPT } else { Conditions::IGNORED });
    }
}

impl Drop for Trial<'_> {
    fn drop(&mut self) {
        self.0.change(Conditions::TRIED, Conditions::UNKNOWN);
    }
}

/// Whether the author's bucket and this one call an object by the same name, which is the MD5 of its content. Then the author's
/// name says whether this bucket has kept what it was sent, and nothing need be summed here.
#[derive(Debug, Default)]
pub struct Names(AtomicU8);

impl Names {
    const UNKNOWN: u8 = 0;
    const SAME: u8 = 1;
    const OTHERS: u8 = 2;

    /// What this bucket will call an object.
    pub fn expected(&self, put: &Put) -> Option<Etag> {
        self.in_state(Self::SAME, put)
    }

    /// What it may call one while nothing is known: most servers do. The first large objects begin all at once, so that none
    /// could learn from another. If it turns out otherwise, those are read once here.
    pub fn likely(&self, put: &Put) -> Option<Etag> {
        self.in_state(Self::UNKNOWN, put)
    }

    fn in_state(&self, state: u8, put: &Put) -> Option<Etag> {
        (self.0.load(Ordering::Relaxed) == state).then(|| Etag(put.etag.clone()))
    }

    /// It has called one so.
    pub fn compare(&self, put: &Put, written: &Written<Etag>) {
        // Objects of parts have other names, and say nothing.
        if !put.etag.contains('-') {
            let same = written.checked && written.what.0.eq_ignore_ascii_case(&put.etag);
            self.0.store(if same { Self::SAME } else { Self::OTHERS }, Ordering::Relaxed);
        }
    }
}

/// Whether there is room in a bucket: the smallest object that was refused for want of it, in bytes, and the words for that.
#[derive(Debug, Default)]
pub struct Room(Mutex<Option<(u64, String)>>);

impl Room {
    fn lacking(&self) -> std::sync::MutexGuard<'_, Option<(u64, String)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// There was none for an object of this size.
    pub fn was_lacking(&self, size: u64, words: String) {
        let mut lacking = self.lacking();
        if lacking.as_ref().is_none_or(|(least, _)| size <= *least) {
            *lacking = Some((size, words));
        }
    }

    /// There was enough for one.
    pub fn was_there(&self, size: u64) {
        self.lacking().take_if(|(least, _)| size >= *least);
    }

    /// Why there is none for an object of this size, as far as is known.
    pub fn lacks(&self, size: u64) -> Option<String> {
        self.lacking().as_ref().filter(|(least, _)| size >= *least).map(|(_, words)| words.clone())
    }
}

/// How often a write is refused that is to take place only where nothing is, although a look finds nothing, until it takes
/// place without that condition.
const UNFOUNDED: u8 = 2;

/// Whether nothing is under a key. Where versions are kept, a server may take an object that was deleted for one that is
/// there. Once may be somebody's who put one there and took it away.
#[derive(Debug, Default)]
pub struct Vacancy(u8);

impl Vacancy {
    /// What a write is to depend on.
    pub fn condition(&self) -> Condition {
        if self.0 < UNFOUNDED { Condition::Absent } else { Condition::None }
    }

    /// A write was refused, and nothing is there.
    pub fn doubt(&mut self) {
        self.0 = self.0.saturating_add(1);
    }
}

/// Versions of objects, each with a content. Either all of them are known to have that, or all are known to have another one:
/// then nothing need be read again.
#[derive(Debug, Default)]
pub struct Versions(Mutex<HashMap<ObjectKey, (Etag, BlobHash)>>);

impl Versions {
    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<ObjectKey, (Etag, BlobHash)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether this version was noted with this content.
    pub fn is_known(&self, key: &ObjectKey, etag: &Etag, hash: &BlobHash) -> bool {
        self.lock().get(key).is_some_and(|(known, other)| known == etag && other == hash)
    }

    /// Takes note of a version.
    pub fn note(&self, key: &ObjectKey, etag: &Etag, hash: &BlobHash) {
        let mut all = self.lock();
        if all.len() >= MAX_VERSIONS {
            all.clear();
        }
        all.insert(key.clone(), (etag.clone(), *hash));
    }
}

/// How fast content comes from the author, in bytes per second and object; 0 while that is not known.
#[derive(Debug, Default)]
pub struct Speed(AtomicU64);

impl Speed {
    /// Takes note of a transfer. Short ones say nothing.
    pub fn learn(&self, transfer: &Transfer) {
        if transfer.done < PART {
            return;
        }
        let (before, now) = (self.0.load(Ordering::Relaxed), transfer.rate as u64);
        self.0.store(if before == 0 { now } else { before / 4 * 3 + now / 4 }.max(1), Ordering::Relaxed);
    }

    /// The largest object that is written in one request; larger ones go in parts, and go on where they broke off.
    pub fn largest_put(&self) -> u64 {
        let usual = || match self.0.load(Ordering::Relaxed) {
            0 => LARGEST_PUT.1,
            speed => speed.saturating_mul(SECONDS).clamp(PART, LARGEST_PUT.0),
        };
        failpoint::setting("RHIO_TEST_LARGEST_PUT").unwrap_or_else(usual)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_slower_the_way_the_smaller_what_goes_in_one_request() {
        let speed = Speed::default();
        assert_eq!(speed.largest_put(), LARGEST_PUT.1);
        for (rate, largest) in [(100 << 20, LARGEST_PUT.0), (2 << 20, 20 << 20), (1, PART)] {
            speed.0.store(rate, Ordering::Relaxed);
            assert_eq!(speed.largest_put(), largest);
        }
    }

    #[test]
    fn conditions_are_tried_by_one_at_a_time_until_something_shows() {
        let conditions = Conditions::default();
        assert!(conditions.begin_trial(TRIAL + 1).is_none());
        let trial = conditions.begin_trial(TRIAL).unwrap();
        assert!(conditions.begin_trial(1).is_none());
        // As when its object is not wanted any more.
        drop(trial);
        let trial = conditions.begin_trial(1).unwrap();
        assert!(!conditions.spare_looks());
        trial.end(true);
        assert!(conditions.spare_looks() && conditions.begin_trial(1).is_none());
    }

    #[test]
    fn keys_are_looked_at_first_for_a_while_after_something_was_found() {
        let conditions = Conditions::default();
        conditions.begin_trial(1).unwrap().end(true);
        for found in [false, true] {
            conditions.looked(found);
            assert_eq!(conditions.spare_looks(), !found);
        }
        for left in (0..EMPTY).rev() {
            conditions.looked(false);
            assert_eq!(conditions.spare_looks(), left == 0);
        }
    }

    #[test]
    fn the_authors_names_count_as_long_as_this_bucket_has_the_same() {
        let (names, sum) = (Names::default(), "5d41402abc4b2a76b9719d911017c592");
        let put = |etag: &str| Put {
            key: ObjectKey::new("k").unwrap(),
            hash: BlobHash::from_bytes([0; 32]),
            size: 5,
            modified: 0,
            etag: etag.to_owned(),
            attributes: Default::default(),
        };
        let written = |name: &str, checked| Written { what: Etag(name.to_owned()), checked };
        assert_eq!((names.expected(&put(sum)), names.likely(&put(sum))), (None, Some(Etag(sum.to_owned()))));
        names.compare(&put(sum), &written(sum, true));
        // One of parts says nothing.
        names.compare(&put("5d41402abc4b2a76b9719d911017c592-2"), &written(sum, true));
        assert_eq!((names.expected(&put(sum)), names.likely(&put(sum))), (Some(Etag(sum.to_owned())), None));
        names.compare(&put(sum), &written("another", false));
        assert_eq!((names.expected(&put(sum)), names.likely(&put(sum))), (None, None));
    }

    #[test]
    fn there_is_no_room_for_what_is_larger_than_what_had_none() {
        let room = Room::default();
        for (size, words) in [(5, "first"), (3, "second"), (4, "third")] {
            room.was_lacking(size, words.to_owned());
        }
        assert_eq!((room.lacks(2), room.lacks(3).as_deref()), (None, Some("second")));
        room.was_there(2);
        assert!(room.lacks(9).is_some());
        room.was_there(3);
        assert_eq!(room.lacks(9), None);
    }

    #[test]
    fn a_place_counts_as_free_after_two_refusals_without_a_reason() {
        let mut vacancy = Vacancy::default();
        let conditions = [(); 3].map(|()| {
            let condition = vacancy.condition();
            vacancy.doubt();
            condition
        });
        assert_eq!(conditions, [Condition::Absent, Condition::Absent, Condition::None]);
    }
}
