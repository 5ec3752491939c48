//! Reads a work-queue or interest stream in stream order: from its consumer, and from the stream where deliveries were missed.

use std::collections::VecDeque;

use async_nats::Subject;
use async_nats::jetstream::consumer::SequenceInfo;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::headers;

use super::order::{DeliveryOrder, Numbered};
use crate::client::Ack;
use crate::reader::puller::Puller;
use crate::reader::{ReadError, Scanned};

/// Most requests of a backfill in flight.
const MAX_WINDOW: usize = 64;
/// Bytes that the replies to one window should stay below, estimated from the previous one.
const WINDOW_BYTES: usize = 2 * 1024 * 1024;

/// Reads the next messages from a sequence number on, with so many requests in flight.
pub(super) type Fetch<E> = Box<dyn Fn(u64, u64) -> BoxFuture<'static, Result<Vec<Scanned>, E>> + Send>;

/// A range that is read from the stream before the next delivery.
struct Backfill<E> {
    next: u64,
    through: u64,
    /// Of the delivery of `through`. The messages before it get theirs when they are redelivered.
    ack: Option<Ack>,
    is_first_delivery: bool,
    window: usize,
    /// Kept here, so that a slow reply survives a cancelled [`QueueReader::next`].
    in_flight: Option<BoxFuture<'static, Result<Vec<Scanned>, E>>>,
}

impl<E> Backfill<E> {
    fn new(next: u64, through: u64, ack: Option<Ack>, is_first_delivery: bool) -> Self {
        Self { next, through, ack, is_first_delivery, window: 1, in_flight: None }
    }
}

/// Yields every message under the consumer's filter before any later one, and redeliveries as they come.
pub(super) struct QueueReader<E> {
    puller: Puller,
    fetch: Fetch<E>,
    order: DeliveryOrder,
    backfill: Option<Backfill<E>>,
    ready: VecDeque<(Scanned, Option<Ack>)>,
    pending: u64,
}

impl<E: From<ReadError>> QueueReader<E> {
    /// Starts at sequence number `from`, with a backfill of what the consumer has `delivered` already.
    pub fn new(puller: Puller, fetch: Fetch<E>, from: u64, delivered: &SequenceInfo, pending: u64) -> Self {
        let backfill = Some(Backfill::new(from, delivered.stream_sequence, None, false));
        let order = DeliveryOrder::new(from, delivered.consumer_sequence);
        Self { puller, fetch, order, backfill, ready: VecDeque::new(), pending }
    }

    /// Messages that the consumer has still to deliver, as of its last delivery.
    pub fn pending(&self) -> u64 {
        self.pending
    }

    /// See [`DeliveryOrder::poll_missed`].
    pub fn poll_missed(&mut self, deliveries: u64, is_idle: bool) -> bool {
        // Redeliveries would only pile up behind a backfill.
        self.backfill.is_none() && self.order.poll_missed(deliveries, is_idle)
    }

    /// The next message, with its acknowledgement handle if the consumer delivered it. Cancel-safe.
    pub async fn next(&mut self) -> Result<(Scanned, Option<Ack>), E> {
        loop {
            if let Some(message) = self.ready.pop_front() {
                return Ok(message);
            }
            if self.backfill.is_some() {
                self.read_window().await?;
                continue;
            }
            let (message, delivery) = self.puller.next().await?;
            self.pending = delivery.pending;
            // Copied: the handle may be kept for long, and must not pin the read buffer.
            let ack = delivery.ack.and_then(|ack| Subject::from_utf8(Bytes::copy_from_slice(&ack)).ok()).map(Ack);
            let (seq, is_first) = (message.seq, delivery.is_first);
            let from = self.order.delivered(Numbered { seq, delivery: delivery.number, is_first });
            if from == seq && !lacks_payload(&message) {
                self.order.passed_on(seq, is_first);
                return Ok((message, ack));
            }
            self.backfill = Some(Backfill::new(from, seq, ack, is_first));
        }
    }

    /// Reads the next part of the backfill, or ends it.
    async fn read_window(&mut self) -> Result<(), E> {
        self.backfill.take_if(|backfill| backfill.next > backfill.through);
        let Some(backfill) = &mut self.backfill else { return Ok(()) };
        let (next, through) = (backfill.next, backfill.through);
        let window = (backfill.window as u64).min(through - next + 1);
        let messages = backfill.in_flight.get_or_insert_with(|| (self.fetch)(next, window)).await;
        backfill.in_flight = None;
        let messages = messages?;
        // Under a sparse filter most requests of a wide window return the same message.
        let largest = messages.iter().map(|message| message.payload.len()).max().unwrap_or_default();
        backfill.window = (2 * messages.len()).min(WINDOW_BYTES / largest.max(1)).clamp(1, MAX_WINDOW);
        backfill.next = messages.last().map_or(through, |last| last.seq) + 1;
        for message in messages.into_iter().take_while(|message| message.seq <= through) {
            let is_last = message.seq == through;
            self.order.passed_on(message.seq, is_last && backfill.is_first_delivery);
            self.ready.push_back((message, backfill.ack.take_if(|_| is_last)));
        }
        Ok(())
    }
}

/// Whether a consumer may have left a message's payload out, because somebody has told it to. Also where messages are passed
/// on without their payloads by a server, their headers say so.
fn lacks_payload(message: &Scanned) -> bool {
    let len = headers::get(&message.headers, "Nats-Msg-Size");
    message.payload.is_empty() && len.is_some_and(|len| len != b"0")
}
