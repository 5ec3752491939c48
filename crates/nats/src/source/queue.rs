//! Reads a queue in stream order through a durable consumer.
//!
//! The consumer redelivers unacknowledged messages, possibly after newer ones, and deliveries can be lost. So missed
//! messages are read from the stream itself before any later delivery. A [`Sequencer`] decides whether to yield a
//! message, fetch missed ones from the stream, or pull from the consumer.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use rhio_core::headers;
use rhio_core::jetstream::delivery_order::{DeliveryNumbers, Sequenced, Sequencer, Step};

use super::SourceError;
use super::consumer::QueueConsumer;
use crate::client::Ack;
use crate::jetstream::wire::GetRequest;
use crate::read::puller::{IDLE_TIMEOUT, Puller};
use crate::read::single::get_all;
use crate::read::{Content, ReadError, ScannedMessage, Start, StreamReader};

// The sequencer orders messages by stream sequence, and uses their size to bound the bytes of the next fetch.
impl Sequenced for ScannedMessage {
    fn seq(&self) -> u64 {
        self.seq
    }

    fn size(&self) -> usize {
        self.payload.len()
    }
}

pub(super) struct QueueReader {
    pub consumer: QueueConsumer,
    pub sequencer: Sequencer<ScannedMessage, Ack>,
    /// Messages that the consumer has still to deliver, as of its last delivery.
    pub pending: u64,
    puller: Puller,
    /// Kept here, so that a slow reply survives a cancelled [`QueueReader::next`].
    in_flight: Option<BoxFuture<'static, Result<Vec<ScannedMessage>, SourceError>>>,
}

impl QueueReader {
    /// Starts at sequence `from`. Messages that the consumer has delivered already are read from the stream first.
    /// The connection is `evictable`: if this process freezes, a standby can make NATS close it, which ends its pulls.
    pub async fn open(mut consumer: QueueConsumer, from: u64) -> Result<Self, SourceError> {
        let info = consumer.info().await?;
        consumer.limit = info.config.max_ack_pending;
        if info.num_ack_pending > 0 {
            consumer.redeliver().await?;
        }
        let source = &consumer.source;
        let puller = Puller::open(&source.client, &source.name, &consumer.name).await?.evictable().await?;
        let sequencer = Sequencer::new(from, info.delivered.stream_sequence, info.delivered.consumer_sequence);
        Ok(Self { consumer, sequencer, pending: info.num_pending, puller, in_flight: None })
    }

    /// The next message, with its acknowledgement handle if the consumer delivered it. Cancel-safe.
    pub async fn next(&mut self) -> Result<(ScannedMessage, Option<Ack>), SourceError> {
        loop {
            match self.sequencer.step() {
                Step::Ready(message, ack) => return Ok((message, ack)),
                Step::Fetch { from, window } => {
                    let messages = self
                        .in_flight
                        .get_or_insert_with(|| Box::pin(fetch(self.consumer.clone(), from, window)))
                        .await;
                    self.in_flight = None;
                    self.sequencer.fetched(messages?);
                }
                Step::Pull => {
                    let (message, delivery) = self.puller.next().await?;
                    self.pending = delivery.pending;
                    // Copied: the handle may be kept for long, and must not pin the read buffer.
                    let ack = delivery.ack.map(|ack| Bytes::copy_from_slice(&ack));
                    let numbers =
                        DeliveryNumbers { seq: message.seq, delivery: delivery.number, is_first: delivery.is_first };
                    self.sequencer.delivered(numbers, (!lacks_payload(&message)).then_some(message), ack.map(Ack));
                }
            }
        }
    }
}

/// Gets the next messages under the filter from sequence `from` on, with `window` requests in flight. Empty at the end
/// of the stream.
async fn fetch(consumer: QueueConsumer, from: u64, window: u64) -> Result<Vec<ScannedMessage>, SourceError> {
    let source = &consumer.source;
    let filter = source.filter.as_str();
    let requests: Vec<_> = (from..from + window).map(|seq| GetRequest { seq, filter: Some(filter) }).collect();
    let replies = get_all(&source.client, &source.name, &requests).await?;
    let mut found: Vec<_> = replies.into_iter().map_while(|reply| reply).collect();
    // Each request gets the first match at or after its number.
    found.dedup_by(|later, earlier| later.seq <= earlier.seq);
    if found.first().is_none_or(|first| first.subject.is_ok()) {
        return Ok(found.into_iter().take_while(|single| single.subject.is_ok()).map(ScannedMessage::from).collect());
    }
    // Only a consumer delivers a subject that is not UTF-8, so a new one reads it.
    if source.is_work_queue() {
        // A work queue allows no second consumer. A new one delivers all remaining messages in order.
        source.delete_consumer(&consumer.name).await?;
        return Err(SourceError::Interrupted("recreating it so that the work queue redelivers a message".to_owned()));
    }
    let mut reader =
        StreamReader::open(&source.client, &source.stream, filter, Start::At(from), Content::WithPayloads).await?;
    let next = tokio::time::timeout(IDLE_TIMEOUT, reader.next()).await.map_err(|_| ReadError::Stalled)?;
    Ok(vec![next?])
}

/// Whether the consumer may have omitted the payload, because an operator has set `headers_only`. A message that a
/// server has republished without its payload looks the same. The sequencer fetches either from the stream instead.
fn lacks_payload(message: &ScannedMessage) -> bool {
    let len = headers::get(&message.headers, "Nats-Msg-Size");
    message.payload.is_empty() && len.is_some_and(|len| len != b"0")
}
