//! Puts a queue consumer's deliveries into stream order, by reading earlier messages from the stream where needed.
//!
//! The log lists messages in stream order, but a consumer does not deliver them that way: deliveries go to the expired pull
//! request of a previous connection, and redeliveries come in any order. A gap in the sequence numbers is accepted only with
//! proof that it holds no message under the filter: two first deliveries with no delivery missed between them.

use std::collections::VecDeque;

const MAX_WINDOW: usize = 64;
/// Bytes that the replies to one window should stay below, estimated from the previous one.
const WINDOW_BYTES: usize = 2 * 1024 * 1024;

pub trait Sequenced {
    fn seq(&self) -> u64;
    fn size(&self) -> usize;
}

/// The numbers of one delivery.
#[derive(Clone, Copy, Debug)]
pub struct DeliveryNumbers {
    /// The message's sequence number in the stream.
    pub seq: u64,
    /// The delivery's sequence number at the consumer.
    pub delivery: u64,
    /// The message has not been delivered before.
    pub is_first: bool,
}

/// A range that is read from the stream before the next delivery.
struct Backfill<A> {
    next: u64,
    through: u64,
    /// Of the delivery of `through`. The messages before it get theirs when they are redelivered.
    ack: Option<A>,
    is_first_delivery: bool,
    window: usize,
}

/// What a [`Sequencer`] yields or needs next.
pub enum Step<M, A> {
    /// The next message, with its acknowledgement handle if the consumer delivered it.
    Ready(M, Option<A>),
    /// Read the stream, and pass the result to [`Sequencer::fetched`].
    Fetch {
        /// The first sequence number to read.
        from: u64,
        /// The most messages to read.
        window: u64,
    },
    /// Wait for the consumer, and pass its delivery to [`Sequencer::delivered`].
    Pull,
}

/// Yields every message under the consumer's filter before any later one, and redeliveries as they come.
pub struct Sequencer<M, A> {
    order: DeliveryOrder,
    backfill: Option<Backfill<A>>,
    ready: VecDeque<(M, Option<A>)>,
}

impl<M: Sequenced, A> Sequencer<M, A> {
    /// Starts at sequence number `from`. The consumer has made `deliveries`, of messages up to `through`; those are backfilled.
    pub fn new(from: u64, through: u64, deliveries: u64) -> Self {
        let backfill = Some(Backfill { next: from, through, ack: None, is_first_delivery: false, window: 1 });
        Self { order: DeliveryOrder::new(from, deliveries), backfill, ready: VecDeque::new() }
    }

    /// The next step. [`Step::Fetch`] and [`Step::Pull`] repeat until they are answered.
    pub fn step(&mut self) -> Step<M, A> {
        if let Some((message, ack)) = self.ready.pop_front() {
            return Step::Ready(message, ack);
        }
        self.backfill.take_if(|backfill| backfill.next > backfill.through);
        self.backfill.as_ref().map_or(Step::Pull, |Backfill { next, through, window, .. }| Step::Fetch {
            from: *next,
            window: (*window as u64).min(through - next + 1),
        })
    }

    /// Takes a delivery. `message` is `None` when it came without its payload; it is then read from the stream.
    pub fn delivered(&mut self, numbers: DeliveryNumbers, message: Option<M>, ack: Option<A>) {
        let next = self.order.delivered(numbers);
        let DeliveryNumbers { seq, is_first, .. } = numbers;
        match message.filter(|_| next == seq) {
            Some(message) => {
                self.order.passed_on(seq, is_first);
                self.ready.push_back((message, ack));
            }
            None => self.backfill = Some(Backfill { next, through: seq, ack, is_first_delivery: is_first, window: 1 }),
        }
    }

    /// Takes the next messages under the filter, in order. Empty at the end of the stream.
    pub fn fetched(&mut self, messages: Vec<M>) {
        let Some(backfill) = &mut self.backfill else { return };
        let through = backfill.through;
        // Under a sparse filter most requests of a wide window return the same message.
        let largest = messages.iter().map(M::size).max().unwrap_or_default();
        backfill.window = (2 * messages.len()).min(WINDOW_BYTES / largest.max(1)).clamp(1, MAX_WINDOW);
        backfill.next = messages.last().map_or(through, M::seq) + 1;
        for message in messages.into_iter().take_while(|message| message.seq() <= through) {
            let is_last = message.seq() == through;
            self.order.passed_on(message.seq(), is_last && backfill.is_first_delivery);
            self.ready.push_back((message, backfill.ack.take_if(|_| is_last)));
        }
    }

    /// Whether deliveries went elsewhere, so that the consumer should redeliver. To be called periodically with its count of
    /// deliveries. `is_idle`: the caller has been waiting for messages.
    pub fn poll_missed(&mut self, deliveries: u64, is_idle: bool) -> bool {
        // Redeliveries would only pile up behind a backfill.
        self.backfill.is_none() && self.order.poll_missed(deliveries, is_idle)
    }
}

/// The position of a queue's reader.
#[derive(Debug)]
struct DeliveryOrder {
    /// Every message under the filter before this sequence number has been passed on, or has left the stream.
    next: u64,
    last_delivery: u64,
    /// The consumer has delivered nothing at or after `next`.
    in_sync: bool,
    /// A delivery went elsewhere, and no redelivery has been requested since.
    missed: bool,
    /// The consumer's and this reader's last delivery at the previous poll.
    polled: (u64, u64),
}

impl DeliveryOrder {
    /// Starts at sequence number `next`, after the consumer's delivery `last_delivery`.
    fn new(next: u64, last_delivery: u64) -> Self {
        Self { next, last_delivery, in_sync: false, missed: false, polled: (0, 0) }
    }

    /// Records a delivery. Returns the sequence number from which the stream must be read before it; that is the message's own
    /// when nothing can be missing.
    fn delivered(&mut self, message: DeliveryNumbers) -> u64 {
        if message.delivery != self.last_delivery + 1 {
            (self.in_sync, self.missed) = (false, true);
        }
        self.last_delivery = message.delivery;
        if message.seq < self.next {
            return message.seq;
        }
        // Until this message has been passed on, the consumer is ahead.
        let is_contiguous = std::mem::take(&mut self.in_sync) && message.is_first;
        if is_contiguous { message.seq } else { self.next }
    }

    /// Records that a message was passed on, after all earlier ones. `is_first_delivery`: the consumer's last delivery was the
    /// first one of this message.
    fn passed_on(&mut self, seq: u64, is_first_delivery: bool) {
        if seq >= self.next {
            (self.next, self.in_sync) = (seq + 1, is_first_delivery);
        }
    }

    /// The last deliveries leave no gap, so they count as missed when an idle reader received nothing between two polls.
    fn poll_missed(&mut self, deliveries: u64, is_idle: bool) -> bool {
        let (sent, received) = std::mem::replace(&mut self.polled, (deliveries, self.last_delivery));
        if is_idle && received == self.last_delivery && received < sent {
            (self.last_delivery, self.in_sync, self.missed) = (sent, false, true);
        }
        std::mem::take(&mut self.missed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A consumer loses deliveries and redelivers in random order; the stream is sparse, as under a filter.
    #[test]
    fn no_message_is_skipped_whatever_is_lost_or_redelivered() {
        for seed in 0..2000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let stream: Vec<u64> = (1..=60).filter(|_| random.bool()).collect();
            let mut order = DeliveryOrder::new(1, 0);
            let (mut sent, mut passed_on) = (0, Vec::new());
            for delivery in 1..=100 {
                let is_first = sent == 0 || sent < stream.len() && random.bool();
                let index = if is_first { sent } else { random.usize(..sent) };
                sent += usize::from(is_first);
                let Some(&seq) = stream.get(index).filter(|_| random.u8(..4) > 0) else { continue };
                let from = order.delivered(DeliveryNumbers { seq, delivery, is_first });
                // A lagging stream leader may not show the end of the range yet.
                let end = if from < seq && random.u8(..8) == 0 { random.u64(from..seq) } else { seq };
                for &read in stream.iter().filter(|read| (from..=end).contains(read)) {
                    order.passed_on(read, is_first && read == seq);
                    if passed_on.last() < Some(&read) {
                        passed_on.push(read);
                    }
                }
                assert!(stream.starts_with(&passed_on), "seed {seed}: {passed_on:?} of {stream:?}");
            }
        }
    }

    #[test]
    fn consecutive_first_deliveries_need_no_read() {
        let mut order = DeliveryOrder::new(1, 10);
        let mut deliver = |seq, delivery, is_first| {
            let from = order.delivered(DeliveryNumbers { seq, delivery, is_first });
            order.passed_on(seq, is_first);
            from
        };
        assert_eq!(deliver(5, 11, true), 1, "nothing is proven at the start");
        assert_eq!(deliver(8, 12, true), 8);
        assert_eq!(deliver(5, 13, false), 5);
        assert_eq!(deliver(12, 14, true), 12);
        assert_eq!(deliver(15, 20, false), 13, "a redelivery of a missed message");
        assert_eq!(deliver(30, 21, true), 16, "says nothing about the other missed ones");
        assert_eq!(deliver(33, 22, true), 33);
    }

    #[test]
    fn missed_deliveries_at_the_end_are_reported_once() {
        let mut order = DeliveryOrder::new(1, 0);
        assert!(!order.poll_missed(5, true), "they may be in flight");
        assert!(!order.poll_missed(5, false), "they may be buffered");
        assert!(order.poll_missed(5, true));
        assert!(!order.poll_missed(5, true));
        assert!(!order.poll_missed(5, true));
    }
}
