//! Who is at the relay, and what waits for them.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use rhio_core::wire::relay::gone;
use tokio::sync::mpsc;

use super::counts::Counts;

/// Messages that may wait for one caller. More are dropped, as a full link does; the nodes' congestion control reckons with it.
const MAX_WAITING: usize = 4096;
/// The same in bytes: what a fast link carries in some milliseconds.
const MAX_WAITING_BYTES: usize = 2 * 1024 * 1024;
/// Connections of one node. One that restarts, or that lost its way, leaves old ones behind for a moment.
const MAX_PER_NODE: usize = 4;

/// A node's key.
pub(super) type Key = [u8; 32];

/// Where messages for one caller are put.
#[derive(Clone, Debug)]
pub(super) struct Outbox {
    queue: mpsc::Sender<Bytes>,
    bytes: Arc<AtomicUsize>,
}

/// The way to one's own messages, for as long as one has a seat.
#[derive(Debug)]
pub(super) struct Own {
    queue: mpsc::WeakSender<Bytes>,
    bytes: Arc<AtomicUsize>,
}

/// Where the caller's writer takes them from.
#[derive(Debug)]
pub(super) struct Waiting {
    queue: mpsc::Receiver<Bytes>,
    bytes: Arc<AtomicUsize>,
}

impl Outbox {
    pub(super) fn new() -> (Self, Waiting) {
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        let bytes = Arc::new(AtomicUsize::new(0));
        (Self { queue: sender, bytes: Arc::clone(&bytes) }, Waiting { queue: receiver, bytes })
    }

    pub(super) fn own(&self) -> Own {
        Own { queue: self.queue.downgrade(), bytes: Arc::clone(&self.bytes) }
    }

    /// `false` when there is no room, or nobody any more.
    pub(super) fn put(&self, message: Bytes) -> bool {
        let length = message.len();
        if self.bytes.fetch_add(length, Ordering::Relaxed) + length <= MAX_WAITING_BYTES
            && self.queue.try_send(message).is_ok()
        {
            return true;
        }
        self.bytes.fetch_sub(length, Ordering::Relaxed);
        false
    }
}

impl Own {
    /// `None` when another connection has the seat, or the relay ends.
    pub(super) fn outbox(&self) -> Option<Outbox> {
        Some(Outbox { queue: self.queue.upgrade()?, bytes: Arc::clone(&self.bytes) })
    }
}

impl Waiting {
    /// The next one; `None` when nobody can put any there.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        let message = self.queue.recv().await?;
        self.bytes.fetch_sub(message.len(), Ordering::Relaxed);
        Some(message)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

struct Seat {
    number: u64,
    outbox: Outbox,
    is_bound: bool,
}

/// Everybody who is there.
#[derive(Default)]
struct Seats {
    /// By key; the last connection of a node is the one that gets its packets.
    of: HashMap<Key, Vec<Seat>>,
    next: u64,
}

/// Hands packets on.
pub(super) struct Exchange {
    seats: RwLock<Seats>,
    pub(super) counts: Counts,
}

impl Exchange {
    pub(super) fn new(counts: Counts) -> Self {
        Self { seats: RwLock::default(), counts }
    }

    /// A node is there. Its oldest connection ends when it has too many: nobody writes to it any more.
    ///
    /// Connections with a bound login rank above the others, so a relayed login neither gets their packets nor evicts them.
    pub(super) fn enter(&self, node: Key, outbox: Outbox, is_bound: bool) -> u64 {
        let mut seats = self.seats.write();
        seats.next += 1;
        let number = seats.next;
        let own = seats.of.entry(node).or_default();
        own.push(Seat { number, outbox, is_bound });
        own.sort_by_key(|seat| (seat.is_bound, seat.number));
        if own.len() > MAX_PER_NODE {
            own.remove(0);
        }
        self.count(&seats);
        number
    }

    /// A connection is over. Those whom the node has sent something are told when it was its last one: they must not look
    /// for it here any more.
    pub(super) fn leave(&self, node: &Key, number: u64, sent_to: &HashSet<Key>) {
        let mut seats = self.seats.write();
        let Some(own) = seats.of.get_mut(node) else { return };
        own.retain(|seat| seat.number != number);
        if own.is_empty() {
            seats.of.remove(node);
            for other in sent_to.iter().filter_map(|other| seats.of.get(other)?.last()) {
                // A full one learns it when it sends something there.
                other.outbox.put(gone(node));
            }
        }
        self.count(&seats);
    }

    fn count(&self, seats: &Seats) {
        self.counts.nodes.set(seats.of.len().try_into().unwrap_or(i64::MAX));
    }

    /// Puts a packet where its receiver takes it from. `false` when it is dropped.
    pub(super) fn hand_on(&self, to: &Key, message: Bytes) -> bool {
        let length = message.len() as u64;
        let seats = self.seats.read();
        let (count, is_there) = match seats.of.get(to).and_then(|own| own.last()) {
            None => (&self.counts.absent, false),
            Some(seat) if seat.outbox.put(message) => (&self.counts.handed_on, true),
            Some(_) => (&self.counts.full, false),
        };
        count.inc_by(length);
        is_there
    }

    /// Ends the connections of everybody else, once they have what waits for them.
    pub(super) fn keep(&self, stays: impl Fn(&Key) -> bool) {
        let mut seats = self.seats.write();
        seats.of.retain(|node, _| stays(node));
        self.count(&seats);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Key = [1; 32];
    const B: Key = [2; 32];

    fn exchange() -> Exchange {
        Exchange::new(Counts::new().unwrap())
    }

    #[tokio::test]
    async fn a_packet_goes_to_the_last_connection_of_a_node_and_to_an_older_one_when_that_is_over() {
        let exchange = exchange();
        let ((old, mut at_old), (new, mut at_new)) = (Outbox::new(), Outbox::new());
        exchange.enter(A, old, true);
        let number = exchange.enter(A, new, true);
        exchange.hand_on(&A, Bytes::from_static(b"one"));
        assert_eq!(at_new.next().await.unwrap(), "one");
        exchange.leave(&A, number, &HashSet::new());
        assert_eq!(at_new.next().await, None, "its writer ends");
        exchange.hand_on(&A, Bytes::from_static(b"two"));
        assert_eq!(at_old.next().await.unwrap(), "two");
        exchange.hand_on(&B, Bytes::from_static(b"nobody"));
        assert_eq!((exchange.counts.handed_on.get(), exchange.counts.absent.get()), (6, 6));
    }

    #[tokio::test]
    async fn who_was_sent_something_hears_when_the_sender_is_gone() {
        let exchange = exchange();
        let ((a, _at_a), (b, mut at_b)) = (Outbox::new(), Outbox::new());
        let number = exchange.enter(A, a, true);
        exchange.enter(B, b, true);
        exchange.leave(&A, number, &HashSet::from([B]));
        assert_eq!(at_b.next().await.unwrap(), gone(&A));
        assert_eq!(exchange.counts.nodes.get(), 1);
    }

    #[tokio::test]
    async fn what_waits_for_a_slow_node_is_bounded_in_number_and_bytes() {
        let (outbox, mut waiting) = Outbox::new();
        let large = Bytes::from(vec![0; MAX_WAITING_BYTES / 2]);
        assert!(outbox.put(large.clone()) && outbox.put(large.clone()));
        assert!(!outbox.put(Bytes::from_static(b"x")));
        waiting.next().await.unwrap();
        assert!(outbox.put(Bytes::from_static(b"x")), "there is room again");
        let (outbox, _waiting) = Outbox::new();
        assert_eq!((0..2 * MAX_WAITING).filter(|_| outbox.put(Bytes::from_static(b"x"))).count(), MAX_WAITING);
    }
}
