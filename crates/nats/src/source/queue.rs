//! Reads a work-queue or interest stream in stream order: from its consumer, and from the stream where deliveries were missed.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::messages::headers;
use rhio_core::messages::queue::order::{Numbered, Sequenced, Sequencer, Step};

use crate::client::Ack;
use crate::connection::reconnecting::Subject;
use crate::jetstream::types::SequenceInfo;
use crate::read::puller::Puller;
use crate::read::{ReadError, Scanned};

/// Reads the next messages from a sequence on, with the given number of requests in flight.
pub(super) type Fetch<E> = Box<dyn Fn(u64, u64) -> BoxFuture<'static, Result<Vec<Scanned>, E>> + Send>;

impl Sequenced for Scanned {
    fn seq(&self) -> u64 {
        self.seq
    }

    fn size(&self) -> usize {
        self.payload.len()
    }
}

/// Does the IO for a [`Sequencer`].
pub(super) struct QueueReader<E> {
    pub sequencer: Sequencer<Scanned, Ack>,
    /// Messages that the consumer has still to deliver, as of its last delivery.
    pub pending: u64,
    puller: Puller,
    fetch: Fetch<E>,
    /// Kept here, so that a slow reply survives a cancelled [`QueueReader::next`].
    in_flight: Option<BoxFuture<'static, Result<Vec<Scanned>, E>>>,
}

impl<E: From<ReadError>> QueueReader<E> {
    /// Starts at sequence number `from`, with a backfill of what the consumer has `delivered` already.
    pub fn new(puller: Puller, fetch: Fetch<E>, from: u64, delivered: &SequenceInfo, pending: u64) -> Self {
        let sequencer = Sequencer::new(from, delivered.stream_sequence, delivered.consumer_sequence);
        Self { sequencer, pending, puller, fetch, in_flight: None }
    }

    /// The next message, with its acknowledgement handle if the consumer delivered it. Cancel-safe.
    pub async fn next(&mut self) -> Result<(Scanned, Option<Ack>), E> {
        loop {
            match self.sequencer.step() {
                Step::Ready(message, ack) => return Ok((message, ack)),
                Step::Fetch { from, window } => {
                    let messages = self.in_flight.get_or_insert_with(|| (self.fetch)(from, window)).await;
                    self.in_flight = None;
                    self.sequencer.fetched(messages?);
                }
                Step::Pull => {
                    let (message, delivery) = self.puller.next().await?;
                    self.pending = delivery.pending;
                    // Copied: the handle may be kept for long, and must not pin the read buffer.
                    let ack = delivery.ack.and_then(|ack| Subject::from_utf8(Bytes::copy_from_slice(&ack)).ok());
                    let numbers = Numbered { seq: message.seq, delivery: delivery.number, is_first: delivery.is_first };
                    self.sequencer.delivered(numbers, (!lacks_payload(&message)).then_some(message), ack.map(Ack));
                }
            }
        }
    }
}

/// Whether the consumer may have omitted the payload, because an operator has set `headers_only`. A message that a
/// server has republished without its payload looks the same.
fn lacks_payload(message: &Scanned) -> bool {
    let len = headers::get(&message.headers, "Nats-Msg-Size");
    message.payload.is_empty() && len.is_some_and(|len| len != b"0")
}
