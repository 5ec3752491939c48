//! Limits a subscription's downloads to what its link carries in a few seconds. On a slow link, parts and objects then
//! finish one after the other, and a crash loses little. On a fast one nothing waits.
//!
//! A download starts once the bytes that are outstanding in its class fit into the *window*, which follows the bytes
//! received recently. Small and live objects have classes of their own, so they still overtake. Small objects have a
//! window only while the link is *limited*: it has dropped, or has a backlog. Large ones have one from the start, but
//! unless the link is limited it never shrinks.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_blobs::hashing::GROUP;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;
use rhio_net::connection::Connection;
use rhio_net::links::report::traffic;
use rhio_net::priority::Priority;
use rhio_net::rpc::IdleTimeout;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The bytes of the current and the previous period count as recent.
const PERIOD: Duration = Duration::from_secs(2);
const MIN_WINDOW: u64 = 128 << 10;
/// For how many periods with downloads a link counts as limited.
const LIMITED_PERIODS: u32 = 30;
/// How long later objects wait for an earlier one that is still checking the destination.
const PREPARATION_TIMEOUT: Duration = Duration::from_secs(1);
/// A connection is quiet after this long without data.
const QUIET_AFTER: Duration = Duration::from_secs(2);
/// Without any packet for this long, the link may be down.
const SILENT_AFTER: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Default)]
pub struct Admission(Arc<Mutex<Queue>>);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ClassId {
    is_live: bool,
    is_large: bool,
}

/// An object's place in the queue.
pub struct Place {
    queue: Arc<Mutex<Queue>>,
    /// `None` if it never waits.
    class: Option<ClassId>,
    order: Order,
}

/// The catalog's order, except that no large object waits for the whole of a much larger one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Order {
    magnitude: u32,
    entry: u64,
}

/// One download, waiting or admitted.
pub struct Ticket {
    queue: Arc<Mutex<Queue>>,
    class: Option<ClassId>,
    id: TicketId,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct TicketId {
    order: Order,
    serial: u64,
}

#[derive(Default)]
struct Queue {
    classes: BTreeMap<ClassId, Class>,
    serial: u64,
    /// Each source may have a download in each class.
    sources: usize,
    period_start: Option<Instant>,
    /// Bytes received in this period and the one before, and the most of both together.
    current: u64,
    previous: u64,
    peak: u64,
    /// For how many more periods the link counts as limited, for either reason.
    interrupted: u32,
    backlogged: u32,
}

#[derive(Default)]
struct Class {
    /// The objects that are about to wait, with their deadlines.
    preparing: BTreeMap<Order, Instant>,
    /// The object that last reused local blocks, and until when its parts may therefore be compared in parallel.
    reusing: Option<(Order, Instant)>,
    /// With their lengths.
    waiting: BTreeMap<TicketId, (u64, oneshot::Sender<()>)>,
    /// The admitted downloads that have bytes to come.
    open: HashMap<TicketId, Open>,
}

struct Open {
    remaining: u64,
    admitted: Instant,
    /// When it first and last delivered.
    started: Option<Instant>,
    advanced: Option<Instant>,
    /// It does not count until it delivers again.
    is_stalled: bool,
}

impl Admission {
    /// Queues the object of a catalog entry. An `urgent` one never waits, nor does one that is verified in one piece.
    pub fn place(&self, entry: u64, size: u64, priority: Priority, is_urgent: bool) -> Place {
        let class = ClassId { is_live: priority > Priority::History, is_large: size > MAX_SMALL_OBJECT_SIZE };
        let class = (size > GROUP as u64 && !is_urgent).then_some(class);
        let order = Order { magnitude: size.max(MAX_SMALL_OBJECT_SIZE).ilog2(), entry };
        if let Some(class) = class {
            let deadline = Instant::now() + PREPARATION_TIMEOUT;
            self.0.lock().classes.entry(class).or_default().preparing.insert(order, deadline);
        }
        Place { queue: Arc::clone(&self.0), class, order }
    }

    /// The connection was lost during transfers.
    pub fn interrupt(&self) {
        let mut queue = self.0.lock();
        queue.interrupted = LIMITED_PERIODS;
        queue.peak = 0;
    }

    /// Whether that happened within the last minute of downloading.
    pub fn was_interrupted(&self) -> bool {
        self.0.lock().interrupted > 0
    }
}

impl Place {
    /// Waits until a range may be downloaded from one of this many `sources`. `connection` is that to the main one.
    pub async fn admit(&self, range: &Range<u64>, sources: usize, connection: Option<&Connection>) -> Ticket {
        let (ticket, mut admitted) = self.enqueue(range.end - range.start, sources);
        if admitted.try_recv() != Err(oneshot::error::TryRecvError::Empty) {
            return ticket;
        }
        let Some(connection) = connection else { return ticket };
        let mut quiet = IdleTimeout::new(QUIET_AFTER, Duration::MAX);
        let mut received = traffic(connection).0;
        let mut heard: Option<Instant> = None;
        while tokio::time::timeout(POLL_INTERVAL, &mut admitted).await.is_err() {
            let now = Instant::now();
            let is_quiet = quiet.is_expired(connection);
            let before = std::mem::replace(&mut received, traffic(connection).0);
            if received != before {
                heard = Some(now);
            }
            // An outage is no stall of the source.
            let is_up = heard.is_some_and(|heard| now - heard < SILENT_AFTER);
            let mut queue = self.queue.lock();
            if is_up && let Some(class) = queue.class(self.class) {
                class.detect_stall(is_quiet, now);
            }
            queue.admit(now);
        }
        ticket
    }

    /// The channel ends or delivers when the ticket is admitted.
    fn enqueue(&self, len: u64, sources: usize) -> (Ticket, oneshot::Receiver<()>) {
        let (sender, admitted) = oneshot::channel();
        let mut queue = self.queue.lock();
        queue.serial += 1;
        queue.sources = sources;
        let id = TicketId { order: self.order, serial: queue.serial };
        if let Some(class) = queue.class(self.class) {
            class.preparing.remove(&self.order);
            class.waiting.insert(id, (len, sender));
            queue.admit(Instant::now());
        }
        (Ticket { queue: Arc::clone(&self.queue), class: self.class, id }, admitted)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        if queue.class(self.class).and_then(|class| class.preparing.remove(&self.order)).is_some() {
            queue.admit(Instant::now());
        }
    }
}

impl Ticket {
    /// Counts bytes that have arrived.
    pub fn receive(&self, len: u64) {
        self.advance(len, len, Instant::now());
    }

    /// Counts bytes that an earlier attempt has received, which say nothing about the link.
    pub fn skip(&self, len: u64) {
        self.advance(len, 0, Instant::now());
    }

    /// Counts bytes that a delta transfer has taken from the stored version.
    pub fn reuse(&self, len: u64) {
        if let Some(class) = self.queue.lock().class(self.class) {
            class.reusing = Some((self.id.order, Instant::now() + PERIOD));
        }
        self.skip(len);
    }

    pub fn was_interrupted(&self) -> bool {
        self.queue.lock().interrupted > 0
    }

    fn advance(&self, len: u64, received: u64, now: Instant) {
        let mut queue = self.queue.lock();
        queue.start_period(now);
        queue.current += received;
        queue.peak = queue.peak.max(queue.recent());
        if let Some(class) = queue.class(self.class)
            && let Some(open) = class.open.get_mut(&self.id)
        {
            *open = Open {
                remaining: open.remaining.saturating_sub(len),
                started: open.started.or(Some(now)),
                advanced: Some(now),
                is_stalled: false,
                ..*open
            };
            if open.remaining == 0 {
                class.open.remove(&self.id);
            }
        }
        queue.admit(now);
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut queue = self.queue.lock();
        if let Some(class) = queue.class(self.class) {
            class.waiting.remove(&self.id);
            class.open.remove(&self.id);
            queue.admit(Instant::now());
        }
    }
}

impl Queue {
    fn class(&mut self, id: Option<ClassId>) -> Option<&mut Class> {
        self.classes.get_mut(&id?)
    }

    fn recent(&self) -> u64 {
        self.current + self.previous
    }

    /// Starts the next period if it is due. The link has a backlog if downloads outlast a period and exceed the window.
    /// The time before their first byte is the source's, and does not count.
    fn start_period(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(*self.period_start.get_or_insert(now));
        if elapsed < PERIOD {
            return;
        }
        let recent = self.recent();
        let started = || self.classes.values().flat_map(Class::counted).filter(|open| open.started.is_some());
        let is_busy = started().filter_map(|open| open.started).any(|at| now.saturating_duration_since(at) >= PERIOD);
        let is_exceeded = started().map(|open| open.remaining).sum::<u64>() > MIN_WINDOW + recent;
        let is_queued = self.classes.values().any(|class| !class.waiting.is_empty());
        if is_busy && (is_exceeded || (is_queued && self.backlogged > 0)) {
            self.backlogged = LIMITED_PERIODS;
            self.peak = recent;
        } else {
            self.backlogged = self.backlogged.saturating_sub(1);
        }
        self.interrupted = self.interrupted.saturating_sub(1);
        self.previous = if elapsed < 2 * PERIOD { self.current } else { 0 };
        self.current = 0;
        self.period_start = Some(now);
    }

    /// Admits the downloads that fit.
    fn admit(&mut self, now: Instant) {
        self.start_period(now);
        let is_limited = self.interrupted > 0 || self.backlogged > 0;
        let recent = self.recent();
        for (id, class) in &mut self.classes {
            let window = match (id.is_large, is_limited) {
                (false, false) => None,
                (false, true) => Some(MIN_WINDOW + recent),
                (true, false) => Some(MIN_WINDOW + 2 * self.peak),
                (true, true) => Some(MIN_WINDOW + 2 * recent),
            };
            while let Some(next) = class.waiting.keys().next().copied()
                && window.is_none_or(|window| class.has_room(window, self.sources) || class.is_reusing(next.order, now))
                && !(is_limited && class.preparing.range(..next.order).any(|(_, deadline)| now < *deadline))
                && let Some((remaining, sender)) = class.waiting.remove(&next)
            {
                class
                    .open
                    .insert(next, Open { remaining, admitted: now, started: None, advanced: None, is_stalled: false });
                let _ = sender.send(());
            }
        }
    }
}

impl Class {
    fn counted(&self) -> impl Iterator<Item = &Open> {
        self.open.values().filter(|open| !open.is_stalled)
    }

    fn is_reusing(&self, order: Order, now: Instant) -> bool {
        self.reusing.is_some_and(|(reusing, until)| reusing == order && now < until)
    }

    fn has_room(&self, window: u64, sources: usize) -> bool {
        self.counted().count() < sources || self.counted().map(|open| open.remaining).sum::<u64>() < window
    }

    /// Downloads that their source does not serve must not block the others.
    fn detect_stall(&mut self, is_quiet: bool, now: Instant) {
        let has_started = self.counted().any(|open| open.advanced.is_some());
        let timeout = match (is_quiet, has_started) {
            (true, false) => QUIET_AFTER,
            (true, true) => Duration::from_secs(10),
            // At 50 kbit/s, one piece takes 10 s.
            (false, false) => Duration::from_secs(20),
            (false, true) => Duration::from_secs(60),
        };
        let is_idle = |open: &Open| now.saturating_duration_since(open.advanced.unwrap_or(open.admitted)) >= timeout;
        if self.counted().all(is_idle) {
            self.open.values_mut().for_each(|open| open.is_stalled = true);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn request(admission: &Admission, entry: u64, size: u64) -> Ticket {
        admission.place(entry, size, Priority::History, false).enqueue(size, 1).0
    }

    fn is_admitted(ticket: &Ticket) -> bool {
        ticket.queue.lock().class(ticket.class).is_none_or(|class| !class.waiting.contains_key(&ticket.id))
    }

    fn in_seconds(seconds: u64) -> Instant {
        Instant::now() + Duration::from_secs(seconds)
    }

    #[test]
    fn a_slow_link_carries_one_part_at_a_time_in_catalog_order() {
        let admission = Admission::default();
        let [first, third, second] = [1, 3, 2].map(|entry| request(&admission, entry, 8 * MIB));
        (1..=24).for_each(|second| first.advance(MIB / 4, MIB / 4, in_seconds(second)));
        assert!(!is_admitted(&second) && is_admitted(&request(&admission, 4, MIB)));
        first.advance(MIB, MIB, in_seconds(25));
        assert!(is_admitted(&second) && !is_admitted(&third));
    }

    #[test]
    fn on_a_fast_link_nothing_waits_even_after_a_pause() {
        let admission = Admission::default();
        request(&admission, 0, 64 * MIB).receive(64 * MIB);
        admission.0.lock().admit(in_seconds(600));
        let large = (1..=10).map(|entry| request(&admission, entry, 8 * MIB));
        let tickets: Vec<_> = large.chain((11..400).map(|entry| request(&admission, entry, MIB))).collect();
        assert!(tickets.iter().all(is_admitted));
    }

    #[test]
    fn after_an_interruption_the_first_object_goes_first() {
        let admission = Admission::default();
        admission.interrupt();
        let preparing = admission.place(1, MIB, Priority::History, false);
        let second = request(&admission, 2, MIB);
        let first = preparing.enqueue(MIB, 1).0;
        first.skip(MIB / 2);
        assert!(is_admitted(&first) && !is_admitted(&second));
        drop(first);
        assert!(is_admitted(&second));
    }

    #[test]
    fn a_late_first_byte_is_no_backlog() {
        let admission = Admission::default();
        let late: Vec<_> = (0..32).map(|entry| request(&admission, entry, MIB)).collect();
        late[0].advance(MIB, MIB, in_seconds(4));
        assert!(is_admitted(&request(&admission, 32, MIB)));
    }

    #[test]
    fn a_much_smaller_object_waits_for_one_part_only() {
        let admission = Admission::default();
        let huge = admission.place(1, 50_000 * MIB, Priority::History, false);
        let [first, second] = [(); 2].map(|()| huge.enqueue(8 * MIB, 1).0);
        let smaller = request(&admission, 2, 2 * MIB);
        drop(first);
        assert!(is_admitted(&smaller) && !is_admitted(&second));
    }

    #[test]
    fn reused_blocks_admit_only_parts_of_their_object() {
        let admission = Admission::default();
        let delta = admission.place(1, 64 * MIB, Priority::History, false);
        let [first, second] = [(); 2].map(|()| delta.enqueue(8 * MIB, 1).0);
        let other = request(&admission, 2, 64 * MIB);
        first.reuse(8 * MIB);
        assert!(is_admitted(&second) && !is_admitted(&other));
    }

    #[test]
    fn a_stalled_download_blocks_no_other() {
        let admission = Admission::default();
        let stalled = request(&admission, 1, 8 * MIB);
        stalled.receive(1);
        let next = request(&admission, 2, 8 * MIB);
        for (seconds, expected) in [(5, false), (10, true)] {
            admission.0.lock().class(next.class).unwrap().detect_stall(true, in_seconds(seconds));
            admission.0.lock().admit(in_seconds(seconds));
            assert_eq!(is_admitted(&next), expected);
        }
    }
}
