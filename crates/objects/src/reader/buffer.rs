//! Buffers object content for users' reads, with readahead and one memory limit for the node.
//!
//! A segment is a byte range that one task fetches. It fills with pieces, the verified chunks that arrive. Boundaries
//! are aligned to `GROUP`, the 16 KiB unit of verification. Readers of the same content share its segments, which stay
//! until memory is needed or the last reader leaves. A reader whose segment was evicted fetches it again.
//!
//! If the last reader has failed, as when the link drops, its segments are kept for the client's retry.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rhio_api::CommandError;
use rhio_blobs::hashing::GROUP;
use rhio_core::id::{BlobHash, PublicKey};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use super::download::SharedDownload;

/// Memory for all segments.
const MAX_BYTES: u64 = 32 << 20;
/// What active readers together fetch ahead.
const MAX_AHEAD: u64 = 16 << 20;
const MIN_SEGMENT: u64 = 64 << 10;
const MAX_SEGMENT: u64 = 2 << 20;
/// The smallest readahead window: two segments, each of which holds an unaligned MiB.
const MIN_WINDOW: u64 = 2 * ((1 << 20) + GROUP as u64);
const WINDOW_PERIOD: Duration = Duration::from_secs(1);
const MAX_READERS: usize = 1024;
/// A reader that has not polled for this long is stalled.
const STALLED: Duration = Duration::from_secs(2);
/// For how many contents, and how long, segments are kept after a failure.
const MAX_KEPT: usize = 64;
pub const KEEP_FOR: Duration = Duration::from_secs(600);

/// Author, bucket, hash and size: these determine the providers and the bytes.
type ContentId = (PublicKey, String, BlobHash, u64);

pub struct ReaderId(ContentId, u64);

pub struct SegmentId {
    content: ContentId,
    start: u64,
    serial: u64,
}

pub enum Poll {
    Piece(Bytes),
    End,
    Failed(CommandError),
    /// The next bytes are in flight.
    Pending,
    /// There is no memory to fetch them.
    Full,
}

#[derive(Default)]
pub struct Buffer {
    contents: HashMap<ContentId, Content>,
    /// Oldest first. They are evicted before any other segment.
    kept: VecDeque<Kept>,
    serial: u64,
}

/// What was fetched of a content whose last reader has failed.
struct Kept {
    id: ContentId,
    since: Instant,
    segments: BTreeMap<u64, Segment>,
    _expiry: Option<AbortOnDropHandle<()>>,
}

struct Content {
    download: Arc<SharedDownload>,
    /// By their start. They do not overlap.
    segments: BTreeMap<u64, Segment>,
    readers: HashMap<u64, Cursor>,
    flow: Flow,
}

/// The latest outcome of a content's fetches, which decides who fetches ahead.
#[derive(Clone, Copy)]
enum Flow {
    Starting,
    Delivering,
    Failed,
}

struct Segment {
    serial: u64,
    range: Range<u64>,
    /// Verified pieces with their offsets, up to `filled`.
    pieces: Vec<(u64, Bytes)>,
    filled: u64,
    task: AbortOnDropHandle<()>,
}

struct Cursor {
    /// The bytes not read yet.
    left: Range<u64>,
    window: Window,
    /// The window, limited to the reader's share of memory.
    ahead: u64,
    /// It fetches ahead before any source has delivered, which saves a round trip.
    is_eager: bool,
    polled: Instant,
    failure: Option<CommandError>,
    /// It was given a failure.
    has_failed: bool,
}

/// How far a reader fetches ahead: about what it consumes in a second.
struct Window {
    since: Instant,
    /// Bytes consumed in the current period, and in the one before.
    current: u64,
    previous: u64,
}

impl Window {
    /// Counts consumed bytes, and returns the window's new size.
    fn advance(&mut self, bytes: u64, now: Instant) -> u64 {
        let elapsed = now - self.since;
        if elapsed >= WINDOW_PERIOD {
            let previous = if elapsed < 2 * WINDOW_PERIOD { self.current } else { 0 };
            *self = Self { since: now, current: 0, previous };
        }
        self.current += bytes;
        MIN_WINDOW + self.current.max(self.previous)
    }
}

/// A segment's priority against eviction, in ascending order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Need {
    None,
    /// By a reader that is stalled or far from it.
    Later,
    /// It is within an active reader's window.
    Soon,
    /// An active reader is in it, and it is still in flight.
    Now,
}

impl Buffer {
    /// Adds a reader, and returns the download that it shares. `None` if there are too many.
    pub fn join(
        &mut self,
        download: SharedDownload,
        range: Range<u64>,
        is_eager: bool,
    ) -> Option<(ReaderId, Arc<SharedDownload>)> {
        if self.contents.values().map(|content| content.readers.len()).sum::<usize>() >= MAX_READERS {
            return None;
        }
        let object = &download.object;
        let id = (object.author, object.bucket.clone(), object.hash, object.size);
        let kept = self.kept.iter().position(|kept| kept.id == id).and_then(|index| self.kept.remove(index));
        let segments = kept.filter(|_| !download.is_denied()).map(|kept| kept.segments).unwrap_or_default();
        let content = self.contents.entry(id.clone()).or_insert_with(|| Content {
            download: Arc::new(download),
            segments,
            readers: HashMap::new(),
            flow: Flow::Starting,
        });
        let now = Instant::now();
        let window = Window { since: now, current: 0, previous: 0 };
        let cursor =
            Cursor { left: range, window, ahead: MIN_SEGMENT, is_eager, polled: now, failure: None, has_failed: false };
        self.serial += 1;
        content.readers.insert(self.serial, cursor);
        Some((ReaderId(id, self.serial), Arc::clone(&content.download)))
    }

    /// Removes a reader, and cancels what no other reader needs. If it read everything, the download counts as done.
    /// `spawn_expiry` starts a task that calls [`expire`](Self::expire) after [`KEEP_FOR`].
    pub fn leave(&mut self, reader: &ReaderId, spawn_expiry: impl FnOnce() -> Option<AbortOnDropHandle<()>>) {
        let ReaderId(id, reader) = reader;
        let Some(Content { segments, readers, download, .. }) = self.contents.get_mut(id) else { return };
        let cursor = readers.remove(reader);
        if cursor.as_ref().is_some_and(|cursor| cursor.left.is_empty()) {
            download.completed();
        }
        let now = Instant::now();
        if readers.is_empty() && cursor.is_some_and(|cursor| cursor.has_failed) {
            segments.values_mut().for_each(Segment::cancel);
            segments.retain(|_, segment| !segment.range.is_empty());
            if !segments.is_empty() {
                self.kept.drain(..self.kept.len().saturating_sub(MAX_KEPT - 1));
                self.kept.push_back(Kept {
                    id: id.clone(),
                    since: now,
                    segments: std::mem::take(segments),
                    _expiry: spawn_expiry(),
                });
            }
        }
        segments.retain(|_, segment| segment.is_complete() || segment.need(readers, now) > Need::None);
        if readers.is_empty() {
            self.contents.remove(id);
        }
    }

    pub fn expire(&mut self) {
        self.kept.retain(|kept| kept.since.elapsed() < KEEP_FOR);
    }

    /// Takes the reader's next piece, and starts the segments that it lacks.
    pub fn poll(&mut self, id: &ReaderId, spawn: impl Fn(SegmentId, Range<u64>) -> AbortOnDropHandle<()>) -> Poll {
        let now = Instant::now();
        let others = self.contents.iter().filter(|(other, content)| **other != id.0 && content.is_active(now)).count();
        let Some(Content { segments, readers, .. }) = self.contents.get_mut(&id.0) else { return Poll::End };
        let Some(cursor) = readers.get_mut(&id.1).filter(|cursor| !cursor.left.is_empty()) else { return Poll::End };
        if let Some(error) = cursor.failure.take() {
            cursor.has_failed = true;
            return Poll::Failed(error);
        }
        let piece = containing(segments, cursor.left.start).and_then(|segment| segment.piece(&cursor.left));
        let len = piece.as_ref().map_or(0, |piece| piece.len() as u64);
        cursor.left.start += len;
        cursor.ahead = cursor.window.advance(len, now).min(MAX_AHEAD / (others as u64 + 1));
        cursor.polled = now;

        let mut is_full = false;
        while let Some((range, need)) = self.contents.get(&id.0).and_then(|content| content.missing(id.1)) {
            if !self.evict_for(cost(&range), need, now) {
                is_full = need == Need::Now;
                break;
            }
            self.serial += 1;
            let start = range.start;
            let serial = self.serial;
            let task = spawn(SegmentId { content: id.0.clone(), start, serial }, range.clone());
            let Some(content) = self.contents.get_mut(&id.0) else { break };
            content.segments.insert(start, Segment { serial, range, pieces: Vec::new(), filled: start, task });
        }
        piece.map_or(if is_full { Poll::Full } else { Poll::Pending }, Poll::Piece)
    }

    /// Evicts segments that are needed less than `need`, oldest first, until `bytes` fit. Returns whether they do.
    fn evict_for(&mut self, bytes: u64, need: Need, now: Instant) -> bool {
        loop {
            let all = || self.contents.iter().flat_map(|(id, of)| of.segments.values().map(move |one| (id, of, one)));
            let kept = self.kept.iter().flat_map(|kept| kept.segments.values());
            let segments = all().map(|(.., segment)| segment).chain(kept);
            if segments.map(|segment| cost(&segment.range)).sum::<u64>() + bytes <= MAX_BYTES {
                return true;
            }
            if self.kept.pop_front().is_some() {
                continue;
            }
            let ranked = all().map(|(id, of, one)| ((one.need(&of.readers, now), one.serial), id, one.range.start));
            let least = ranked.filter(|((other, _), ..)| *other < need).min_by_key(|(rank, ..)| *rank);
            let Some((id, start)) = least.map(|(_, id, start)| (id.clone(), start)) else { return false };
            self.contents.get_mut(&id).and_then(|content| content.segments.remove(&start));
        }
    }

    pub fn push(&mut self, id: &SegmentId, piece: Bytes) {
        let Some(content) = self.contents.get_mut(&id.content) else { return };
        let Some(segment) = content.segments.get_mut(&id.start).filter(|one| one.serial == id.serial) else { return };
        let offset = segment.filled;
        segment.filled += piece.len() as u64;
        segment.pieces.push((offset, piece));
        content.flow = Flow::Delivering;
        content.download.changed.notify_waiters();
    }

    /// Ends a segment early, and fails the readers that wait for its rest. The others retry when they get there.
    pub fn fail(&mut self, id: &SegmentId, error: &CommandError) {
        let Some(content) = self.contents.get_mut(&id.content) else { return };
        let Some(segment) = content.segments.get_mut(&id.start).filter(|one| one.serial == id.serial) else { return };
        let lost = segment.filled..std::mem::replace(&mut segment.range.end, segment.filled);
        if segment.range.is_empty() {
            content.segments.remove(&id.start);
        }
        for cursor in content.readers.values_mut().filter(|cursor| lost.contains(&cursor.left.start)) {
            cursor.failure = Some(error.clone());
        }
        content.flow = Flow::Failed;
        content.download.changed.notify_waiters();
    }
}

impl Content {
    fn is_active(&self, now: Instant) -> bool {
        self.readers.values().any(|cursor| cursor.is_active(now))
    }

    /// The next segment to fetch for a reader. It never extends past the group in which the reader's range ends.
    fn missing(&self, reader: u64) -> Option<(Range<u64>, Need)> {
        let Cursor { left, ahead, is_eager, .. } =
            self.readers.get(&reader).filter(|cursor| !cursor.left.is_empty())?;
        let mut start = align(left.start);
        while let Some(segment) = containing(&self.segments, start) {
            start = segment.range.end;
        }
        let next = self.segments.range(start..).next().map_or(u64::MAX, |(start, _)| *start);
        let last = left.end.checked_next_multiple_of(GROUP as u64).unwrap_or(u64::MAX).min(self.download.object.size);
        let end = start.saturating_add(align(ahead / 2).clamp(MIN_SEGMENT, MAX_SEGMENT)).min(next).min(last);
        if start <= left.start {
            return Some((start..end, Need::Now));
        }
        let fetches_ahead = match self.flow {
            Flow::Starting => *is_eager,
            Flow::Delivering => true,
            Flow::Failed => false,
        };
        (fetches_ahead && start < end && end - left.start <= *ahead).then_some((start..end, Need::Soon))
    }
}

impl Segment {
    fn is_complete(&self) -> bool {
        self.filled >= self.range.end
    }

    /// Ends it after the bytes that have arrived. No fetch has the serial 0.
    fn cancel(&mut self) {
        self.task.abort();
        self.serial = 0;
        self.range.end = self.filled;
    }

    /// The first bytes of `wanted`, if they have arrived.
    fn piece(&self, wanted: &Range<u64>) -> Option<Bytes> {
        let (offset, piece) = self.pieces.iter().rfind(|(offset, _)| *offset <= wanted.start)?;
        let from = wanted.start - offset;
        let to = (wanted.end - offset).min(piece.len() as u64);
        (from < to).then(|| piece.slice(from as usize..to as usize))
    }

    fn need(&self, readers: &HashMap<u64, Cursor>, now: Instant) -> Need {
        let need = |cursor: &Cursor| match &cursor.left {
            left if left.is_empty() || left.end <= self.range.start || left.start >= self.range.end => Need::None,
            left if !cursor.is_active(now) || self.range.start.saturating_sub(left.start) > cursor.ahead => Need::Later,
            left if left.start >= self.range.start && !self.is_complete() => Need::Now,
            _ => Need::Soon,
        };
        readers.values().map(need).max().unwrap_or(Need::None)
    }
}

impl Cursor {
    fn is_active(&self, now: Instant) -> bool {
        now - self.polled < STALLED
    }
}

fn containing(segments: &BTreeMap<u64, Segment>, offset: u64) -> Option<&Segment> {
    segments.range(..=offset).next_back().map(|(_, segment)| segment).filter(|segment| offset < segment.range.end)
}

fn align(offset: u64) -> u64 {
    offset - offset % GROUP as u64
}

/// A segment's memory. Each piece of up to 64 KiB has a buffer of 80 KiB.
fn cost(range: &Range<u64>) -> u64 {
    (range.end - range.start).div_ceil(64 << 10) * (80 << 10)
}
