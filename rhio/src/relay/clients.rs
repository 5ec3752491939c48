//! The clients that are connected to a relay, with their send queues.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use rhio_core::wire::relay::gone;
use tokio::sync::mpsc;

use super::admission::Key;
use super::metrics::Metrics;

/// Maximum queued messages per connection. Further ones are dropped as on a saturated link, to which the nodes'
/// congestion control responds.
const MAX_QUEUED: usize = 4096;
/// Maximum queued bytes per connection: a few milliseconds of a fast link.
const MAX_QUEUED_BYTES: usize = 2 * 1024 * 1024;
/// Maximum connections per node. A restart or a lost path briefly leaves stale ones behind.
const MAX_PER_NODE: usize = 4;

/// The sending side of one connection's queue.
#[derive(Clone, Debug)]
pub(super) struct SendQueue {
    queue: mpsc::Sender<Bytes>,
    bytes: Arc<AtomicUsize>,
}

/// A connection's handle to its own [`SendQueue`]. It does not keep the queue open once the slot is removed.
#[derive(Debug)]
pub(super) struct WeakSendQueue {
    queue: mpsc::WeakSender<Bytes>,
    bytes: Arc<AtomicUsize>,
}

/// The receiving side of the queue, which the connection's write loop drains.
#[derive(Debug)]
pub(super) struct SendQueueReceiver {
    queue: mpsc::Receiver<Bytes>,
    bytes: Arc<AtomicUsize>,
}

impl SendQueue {
    pub(super) fn new() -> (Self, SendQueueReceiver) {
        let (sender, receiver) = mpsc::channel(MAX_QUEUED);
        let bytes = Arc::new(AtomicUsize::new(0));
        (Self { queue: sender, bytes: Arc::clone(&bytes) }, SendQueueReceiver { queue: receiver, bytes })
    }

    pub(super) fn downgrade(&self) -> WeakSendQueue {
        WeakSendQueue { queue: self.queue.downgrade(), bytes: Arc::clone(&self.bytes) }
    }

    /// Queues a message. Returns `false` if the queue is full or closed.
    pub(super) fn try_send(&self, message: Bytes) -> bool {
        let length = message.len();
        if self.bytes.fetch_add(length, Ordering::Relaxed) + length <= MAX_QUEUED_BYTES
            && self.queue.try_send(message).is_ok()
        {
            return true;
        }
        self.bytes.fetch_sub(length, Ordering::Relaxed);
        false
    }
}

impl WeakSendQueue {
    /// Returns `None` once the connection has lost its slot, as by eviction or shutdown.
    pub(super) fn upgrade(&self) -> Option<SendQueue> {
        Some(SendQueue { queue: self.queue.upgrade()?, bytes: Arc::clone(&self.bytes) })
    }
}

impl SendQueueReceiver {
    /// The next message, or `None` once the queue is closed and empty.
    pub(super) async fn next(&mut self) -> Option<Bytes> {
        let message = self.queue.recv().await?;
        self.bytes.fetch_sub(message.len(), Ordering::Relaxed);
        Some(message)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }
}

struct ClientSlot {
    id: u64,
    queue: SendQueue,
    is_bound: bool,
}

#[derive(Default)]
struct Slots {
    /// A node's last slot receives its packets.
    by_node: HashMap<Key, Vec<ClientSlot>>,
    last_id: u64,
}

/// Routes packets between connected clients.
pub(super) struct Clients {
    slots: RwLock<Slots>,
    pub(super) metrics: Metrics,
}

impl Clients {
    pub(super) fn new(metrics: Metrics) -> Self {
        Self { slots: RwLock::default(), metrics }
    }

    /// Adds a connection and returns its slot id. Beyond the per-node limit, evicts the oldest one by closing its
    /// queue.
    ///
    /// Connections with a bound login rank above the others, so a relayed login neither gets their packets nor evicts
    /// them.
    pub(super) fn register(&self, node: Key, queue: SendQueue, is_bound: bool) -> u64 {
        let mut slots = self.slots.write();
        slots.last_id += 1;
        let id = slots.last_id;
        let node_slots = slots.by_node.entry(node).or_default();
        node_slots.push(ClientSlot { id, queue, is_bound });
        node_slots.sort_by_key(|slot| (slot.is_bound, slot.id));
        if node_slots.len() > MAX_PER_NODE {
            node_slots.remove(0);
        }
        self.update_gauge(&slots);
        id
    }

    /// Removes a connection. If it was the node's last, notifies the nodes in `sent_to`, so that they stop using this
    /// relay to reach it.
    pub(super) fn unregister(&self, node: &Key, id: u64, sent_to: &HashSet<Key>) {
        let mut slots = self.slots.write();
        let Some(node_slots) = slots.by_node.get_mut(node) else { return };
        node_slots.retain(|slot| slot.id != id);
        if node_slots.is_empty() {
            slots.by_node.remove(node);
            for other in sent_to.iter().filter_map(|other| slots.by_node.get(other)?.last()) {
                // Best effort: a full queue drops the notice.
                other.queue.try_send(gone(node));
            }
        }
        self.update_gauge(&slots);
    }

    fn update_gauge(&self, slots: &Slots) {
        self.metrics.nodes.set(slots.by_node.len().try_into().unwrap_or(i64::MAX));
    }

    /// Queues a packet for the node `to`. Returns `false` if it is dropped.
    pub(super) fn forward(&self, to: &Key, message: Bytes) -> bool {
        let length = message.len() as u64;
        let slots = self.slots.read();
        let (counter, is_queued) = match slots.by_node.get(to).and_then(|node_slots| node_slots.last()) {
            None => (&self.metrics.dropped_absent, false),
            Some(slot) if slot.queue.try_send(message) => (&self.metrics.forwarded, true),
            Some(_) => (&self.metrics.dropped_full, false),
        };
        counter.inc_by(length);
        is_queued
    }

    /// Disconnects the nodes that `keep` rejects, after their queues have drained.
    pub(super) fn retain(&self, keep: impl Fn(&Key) -> bool) {
        let mut slots = self.slots.write();
        slots.by_node.retain(|node, _| keep(node));
        self.update_gauge(&slots);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: Key = [1; 32];
    const B: Key = [2; 32];

    fn clients() -> Clients {
        Clients::new(Metrics::new().unwrap())
    }

    #[tokio::test]
    async fn packets_go_to_the_newest_open_connection() {
        let clients = clients();
        let ((old, mut at_old), (new, mut at_new)) = (SendQueue::new(), SendQueue::new());
        clients.register(A, old, true);
        let id = clients.register(A, new, true);
        clients.forward(&A, Bytes::from_static(b"one"));
        assert_eq!(at_new.next().await.unwrap(), "one");
        clients.unregister(&A, id, &HashSet::new());
        assert_eq!(at_new.next().await, None, "its writer ends");
        clients.forward(&A, Bytes::from_static(b"two"));
        assert_eq!(at_old.next().await.unwrap(), "two");
        clients.forward(&B, Bytes::from_static(b"nobody"));
        assert_eq!((clients.metrics.forwarded.get(), clients.metrics.dropped_absent.get()), (6, 6));
    }

    #[tokio::test]
    async fn recipients_are_notified_when_a_sender_disconnects() {
        let clients = clients();
        let ((a, _at_a), (b, mut at_b)) = (SendQueue::new(), SendQueue::new());
        let id = clients.register(A, a, true);
        clients.register(B, b, true);
        clients.unregister(&A, id, &HashSet::from([B]));
        assert_eq!(at_b.next().await.unwrap(), gone(&A));
        assert_eq!(clients.metrics.nodes.get(), 1);
    }

    #[tokio::test]
    async fn the_queue_is_bounded_in_messages_and_bytes() {
        let (queue, mut receiver) = SendQueue::new();
        let large = Bytes::from(vec![0; MAX_QUEUED_BYTES / 2]);
        assert!(queue.try_send(large.clone()) && queue.try_send(large.clone()));
        assert!(!queue.try_send(Bytes::from_static(b"x")));
        receiver.next().await.unwrap();
        assert!(queue.try_send(Bytes::from_static(b"x")), "receiving frees capacity");
        let (queue, _receiver) = SendQueue::new();
        assert_eq!((0..2 * MAX_QUEUED).filter(|_| queue.try_send(Bytes::from_static(b"x"))).count(), MAX_QUEUED);
    }
}
