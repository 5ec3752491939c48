//! Tracks the current *burst*: records that are written to the destination stream together. They are one fast ingest
//! batch, or have consecutive reply ids.
//!
//! It parses their replies into a [`Tally`] of what is stored, and learns from them whether the server accepts batches.

use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::tally::{Rejection, Tally};
use tokio::time::Instant;
use tracing::info;

use super::acks::Acks;
use crate::connection::protocol::parse::Message;
use crate::fault::ServerFault;
use crate::jetstream::wire::batch::{self, BatchReply};
use crate::jetstream::wire::{PubAck, PubReply, ResponseError};

/// The reply id of every reply to a batch. It is arbitrary, but too high for any record's reply id to reach.
pub(super) const BATCH_REPLY_ID: u64 = 1 << 47;
/// How long records are sent one at a time after the server has declined a batch.
const BATCH_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Burst {
    /// The stream has `allow_batched`, as far as its replies show.
    pub allows_batches: bool,
    declined_at: Option<Instant>,
    batch: Option<u64>,
    first_reply_id: u64,
    pub tally: Tally,
    /// The first rejection that a retry would not overcome.
    pub permanent_rejection: Option<ResponseError>,
}

impl Burst {
    pub fn new(allows_batches: bool) -> Self {
        Self { allows_batches, ..Self::default() }
    }

    /// Whether the server has declined a batch within the last [`BATCH_BACKOFF`].
    pub fn is_backing_off(&self) -> bool {
        self.declined_at.is_some_and(|at| at.elapsed() < BATCH_BACKOFF)
    }

    pub fn begin(&mut self, first_reply_id: u64, len: usize, batch: Option<u64>) {
        *self = Self { batch, first_reply_id, tally: Tally::new(len), permanent_rejection: None, ..*self };
    }

    /// Passes a reply to the tally and to `acks`. Returns it if it is the ack of another stream that captures the same
    /// subject. `acks.own` identifies the destination stream.
    pub fn on_reply<'a>(&mut self, acks: &mut Acks, reply_id: u64, message: &'a Message) -> Option<PubReply<'a>> {
        if reply_id == BATCH_REPLY_ID {
            return self.on_batch_reply(acks, message);
        }
        let reply = PubReply::read(message);
        let own = &acks.own;
        let index = reply_id.checked_sub(self.first_reply_id).and_then(|index| usize::try_from(index).ok());
        if let Some(index) = index.filter(|index| *index < self.tally.verdicts().len()) {
            match &reply {
                PubReply::Stored { stream, domain, seq } if own.is(stream, domain) => {
                    // The duplicate flag matters only for a burst of one record, so later acks are not parsed again.
                    let is_duplicate = index == 0 && PubAck::read(message).is_ok_and(|ack| ack.duplicate);
                    self.tally.ack(index, LocalSeq(*seq), is_duplicate);
                }
                PubReply::Rejected { stream, error } if *stream == own.name => self.reject(index, error, Tally::reject),
                PubReply::NoResponders => self.reject(index, &ResponseError::NoResponders, Tally::reject),
                PubReply::Stored { .. } | PubReply::Rejected { .. } | PubReply::Other => {}
            }
        }
        acks.on_reply(reply_id, &reply).then_some(reply)
    }

    fn on_batch_reply<'a>(&mut self, acks: &mut Acks, message: &'a Message) -> Option<PubReply<'a>> {
        let (id, index) = batch::parse_reply_subject(message.subject())?;
        let own = &acks.own;
        match BatchReply::read(message) {
            BatchReply::Ended { stream, domain, seq, .. } if !own.is(&stream, &domain) => {
                acks.add_other_stream(&stream);
                return Some(PubReply::Stored { stream, domain, seq });
            }
            BatchReply::Rejected { stream, .. } if !stream.is_empty() && stream != own.name => {
                acks.add_other_stream(&stream);
            }
            BatchReply::Rejected { error, .. } => {
                self.allows_batches &= !fault(&error).is_batching_disabled();
                if fault(&error).is_batch_declined() && self.declined_at.replace(Instant::now()).is_none() {
                    info!(
                        code = "fast_ingest_declined",
                        stream = %own.name,
                        %error,
                        "NATS declined a fast ingest batch; writing one message at a time, in order, until it accepts one"
                    );
                }
                if self.batch == Some(id) {
                    self.reject(index, &error, Tally::fail_batch);
                }
            }
            _ if self.batch != Some(id) => {}
            BatchReply::Ended { count, seq, .. } => self.tally.end_batch(count, LocalSeq(seq)),
            // A flow-control ack: the first `count` messages of the batch are stored.
            BatchReply::Flow(count) => self.tally.ack_prefix(count),
            BatchReply::Other => {}
        }
        None
    }

    /// Classifies a rejection, and passes it to the tally through `record`.
    fn reject(&mut self, index: usize, error: &ResponseError, record: fn(&mut Tally, usize, Rejection) -> bool) {
        let rejection = match fault(error) {
            ServerFault::Full(_) => Rejection::OverLimit,
            fault if fault.is_id_conflict() => Rejection::IdConflict,
            _ => Rejection::Other,
        };
        if record(&mut self.tally, index, rejection) && !fault(error).is_retryable_write() {
            self.permanent_rejection.get_or_insert_with(|| error.clone());
        }
    }
}

pub(super) fn fault(error: &ResponseError) -> ServerFault {
    match error {
        ResponseError::NoResponders => ServerFault::Missing,
        ResponseError::Server { err_code, description, .. } => {
            ServerFault::from_api_error((*err_code).into(), description)
        }
        ResponseError::Unreadable => ServerFault::Other,
    }
}
