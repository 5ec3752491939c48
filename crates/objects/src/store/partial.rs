//! The verified pieces of an object that its destination has not stored yet, by offset.
//!
//! A piece is *in flight* while the transfer that fetched it accounts for its memory. If that transfer fails, the piece
//! moves to the [`Spool`]. A full spool evicts the objects that were added to least recently, so the transfer that
//! advances always gets the space. Any piece may vanish, and is then fetched again.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::spool::{Spool, Spooled};

/// The partial objects of a node.
#[derive(Debug)]
pub struct PartialObjects {
    spool: Spool,
    /// Those that have used the spool, least recently first.
    spooled: Mutex<VecDeque<Weak<PartialObject>>>,
}

#[derive(Debug)]
pub struct PartialObject {
    all: Arc<PartialObjects>,
    pieces: Mutex<BTreeMap<u64, Piece>>,
    may_use_disk: AtomicBool,
}

#[derive(Clone, Debug)]
enum Piece {
    InFlight(Bytes),
    Spooled(Arc<Spooled>),
}

impl Piece {
    fn size(&self) -> u64 {
        match self {
            Self::InFlight(bytes) => bytes.len() as u64,
            Self::Spooled(spooled) => spooled.size() as u64,
        }
    }
}

impl PartialObjects {
    pub fn new(spool: Spool) -> Arc<Self> {
        Arc::new(Self { spool, spooled: Mutex::default() })
    }

    pub fn create(self: &Arc<Self>) -> Arc<PartialObject> {
        Arc::new(PartialObject { all: Arc::clone(self), pieces: Mutex::default(), may_use_disk: AtomicBool::new(true) })
    }

    fn touch(&self, object: &Arc<PartialObject>) {
        let object = Arc::downgrade(object);
        let mut spooled = self.spooled.lock();
        spooled.retain(|other| other.strong_count() > 0 && !other.ptr_eq(&object));
        spooled.push_back(object);
    }

    /// Evicts one piece, but none in this range of `owner`. Returns whether there was one.
    fn evict(&self, owner: &PartialObject, range: &Range<u64>) -> bool {
        let objects: Vec<_> = self.spooled.lock().iter().filter_map(Weak::upgrade).collect();
        let mut others = objects.iter().filter(|object| !std::ptr::eq(Arc::as_ptr(object), owner));
        others.any(|object| object.evict_last(&(0..0))) || owner.evict_last(range)
    }
}

impl PartialObject {
    /// Adds a piece in flight, without a copy. The caller must later [`spool`](Self::spool) or remove it.
    pub fn insert(&self, offset: u64, piece: Bytes) {
        self.pieces.lock().insert(offset, Piece::InFlight(piece));
    }

    /// Removes the pieces that lie within a range.
    pub fn remove(&self, range: &Range<u64>) {
        self.pieces.lock().retain(|offset, piece| *offset < range.start || offset + piece.size() > range.end);
    }

    /// Disallowing also affects pieces that are being spooled.
    pub fn allow_disk(&self, is_allowed: bool) {
        self.may_use_disk.store(is_allowed, Ordering::Relaxed);
        if !is_allowed {
            self.remove_from_disk();
        }
    }

    fn remove_from_disk(&self) {
        self.pieces.lock().retain(|_, piece| !matches!(piece, Piece::Spooled(spooled) if spooled.is_on_disk()));
    }

    /// The bytes that it has.
    pub fn size(&self) -> u64 {
        self.pieces.lock().values().map(Piece::size).sum()
    }

    /// The bytes of the pieces that start in a range.
    pub fn size_in(&self, range: &Range<u64>) -> u64 {
        self.pieces.lock().range(range.clone()).map(|(_, piece)| piece.size()).sum()
    }

    pub fn contains(&self, offset: u64) -> bool {
        self.piece_at(offset).is_some()
    }

    /// The part of a range before the next piece.
    pub fn gap(&self, range: &Range<u64>) -> Range<u64> {
        let next = self.pieces.lock().range(range.start + 1..).next().map(|(offset, _)| *offset);
        range.start..next.map_or(range.end, |next| next.min(range.end))
    }

    /// The first bytes of a range that is not empty, if it has them intact.
    pub async fn read(&self, range: &Range<u64>) -> Option<Bytes> {
        let (offset, piece) = self.piece_at(range.start)?;
        let bytes = match piece {
            Piece::InFlight(bytes) => Some(bytes),
            Piece::Spooled(spooled) if !spooled.is_on_disk() => spooled.read(),
            Piece::Spooled(spooled) => tokio::task::spawn_blocking(move || spooled.read()).await.ok().flatten(),
        };
        let Some(bytes) = bytes else {
            // The rest is suspect too, and would cost a request for each piece.
            self.remove_from_disk();
            return None;
        };
        let end = (range.end - offset).min(bytes.len() as u64);
        Some(bytes.slice((range.start - offset) as usize..end as usize))
    }

    pub fn has_in_flight(&self, range: &Range<u64>) -> bool {
        self.pieces.lock().range(range.clone()).any(|(_, piece)| matches!(piece, Piece::InFlight(_)))
    }

    /// Moves a range's pieces in flight to the spool, and drops those that do not fit. Blocks.
    pub fn spool(self: &Arc<Self>, range: &Range<u64>) {
        self.all.touch(self);
        let pieces: Vec<_> = self.pieces.lock().range(range.clone()).map(|(at, piece)| (*at, piece.clone())).collect();
        for (offset, piece) in pieces {
            let Piece::InFlight(bytes) = piece else { continue };
            let mut spooled = self.all.spool.put(&bytes);
            while spooled.is_none() && self.all.evict(self, range) {
                spooled = self.all.spool.put(&bytes);
            }
            let mut pieces = self.pieces.lock();
            let spooled = spooled.filter(|spooled| !spooled.is_on_disk() || self.may_use_disk.load(Ordering::Relaxed));
            // A retry may have stored and removed it meanwhile.
            if pieces.remove(&offset).is_some() {
                pieces.extend(spooled.map(|spooled| (offset, Piece::Spooled(Arc::new(spooled)))));
            }
        }
    }

    fn piece_at(&self, offset: u64) -> Option<(u64, Piece)> {
        let pieces = self.pieces.lock();
        let (start, piece) = pieces.range(..=offset).next_back()?;
        (offset < start + piece.size()).then(|| (*start, piece.clone()))
    }

    fn evict_last(&self, spared: &Range<u64>) -> bool {
        let mut pieces = self.pieces.lock();
        let mut spooled = pieces.iter().filter(|(_, piece)| matches!(piece, Piece::Spooled(_))).map(|(at, _)| *at);
        let last = spooled.rfind(|offset| !spared.contains(offset));
        last.and_then(|offset| pieces.remove(&offset)).is_some()
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use rhio_blobs::outboard::OutboardStore;

    use super::*;

    const LEN: u64 = 64 << 10;

    /// Space for this many pieces in memory, and on disk.
    fn objects(dir: &std::path::Path, in_memory: usize, on_disk: usize) -> Arc<PartialObjects> {
        let dir = OutboardStore::open(dir.join("blobs")).unwrap();
        PartialObjects::new(Spool::with_limits(dir, in_memory * LEN as usize, on_disk))
    }

    fn piece(number: u64) -> Bytes {
        vec![number as u8; LEN as usize].into()
    }

    fn interrupted(all: &Arc<PartialObjects>, pieces: u64) -> Arc<PartialObject> {
        let object = all.create();
        (0..pieces).for_each(|number| object.insert(number * LEN, piece(number)));
        object.spool(&(0..pieces * LEN));
        object
    }

    #[tokio::test]
    async fn pieces_are_read_from_memory_and_disk_and_the_file_ends_with_them() {
        let dir = tempfile::tempdir().unwrap();
        let all = objects(dir.path(), 1, 2);
        let object = interrupted(&all, 4);
        for number in 0..3 {
            assert_eq!(object.read(&(number * LEN..9 * LEN)).await, Some(piece(number)));
        }
        assert_eq!(object.read(&(LEN + 5..LEN + 7)).await, Some(piece(1).slice(..2)));
        assert_eq!(object.read(&(3 * LEN..4 * LEN)).await, None, "the spool is bounded");
        object.remove(&(0..LEN + 1));
        assert_eq!(object.gap(&(0..9 * LEN)), 0..LEN);
        assert_eq!(std::fs::read_dir(dir.path().join("blobs")).unwrap().count(), 0);
        drop(object);
        assert!(all.spool.file().is_none());
    }

    #[tokio::test]
    async fn a_corrupt_or_truncated_spool_yields_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let all = objects(dir.path(), 0, 9);
        for is_truncated in [false, true] {
            let object = interrupted(&all, 2);
            let file = all.spool.file().unwrap();
            if is_truncated { file.set_len(9) } else { file.write_all_at(b"x", 9) }.unwrap();
            assert_eq!(object.read(&(0..LEN)).await, None);
            assert_eq!(object.gap(&(0..2 * LEN)), 0..2 * LEN);
        }
    }

    #[test]
    fn without_a_disk_the_transfer_that_advances_gets_the_memory() {
        let dir = tempfile::tempdir().unwrap();
        let all = objects(dir.path(), 4, 9);
        std::fs::remove_dir(dir.path().join("blobs")).unwrap();
        std::fs::write(dir.path().join("blobs"), "").unwrap();
        let idle = interrupted(&all, 4);
        let advancing = interrupted(&all, 3);
        assert_eq!((idle.size(), advancing.size()), (LEN, 3 * LEN));
        assert!(idle.contains(0));
    }
}
