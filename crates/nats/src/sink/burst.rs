//! Sends a burst of records, as one fast ingest batch where the stream allows that, and tallies the replies.

use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_core::messages::headers::{Condition, Stamp};
use rhio_core::messages::subscriber::applier::Outgoing;
use tokio::time::{Instant, timeout};
use tracing::info;

use super::acks::Acks;
use super::lines::SHORT;
use super::tally::{Tally, fault};
use super::{ReplyTo, Sink, SinkError};
use crate::fault::{DUPLICATE_IN_FLIGHT, ServerFault};
use crate::raw::js::batch::{self, BatchReply, ReplySubjects};
use crate::raw::js::{AnswerError, PubAck, PubReply};
use crate::raw::parse::Message;

/// The mark of every reply to a batch. No record reaches it.
pub(super) const BATCH_MARK: u64 = 1 << 47;
/// How long records are sent one at a time after the server has declined a batch.
const BATCH_BACKOFF: Duration = Duration::from_secs(1);

/// The last burst of a connection.
#[derive(Debug, Default)]
pub(super) struct Burst {
    /// The stream has `allow_batched`, as far as its replies show.
    allows_batches: bool,
    /// When the server last declined a batch.
    declined_at: Option<Instant>,
    /// The batch id, if it is a batch.
    batch: Option<u64>,
    first_mark: u64,
    tally: Tally,
}

impl Burst {
    pub fn new(allows_batches: bool) -> Self {
        Self { allows_batches, ..Self::default() }
    }

    /// Passes a reply to the tally and to `acks`. Returns it if it is the ack of another stream.
    pub fn take<'a>(&mut self, acks: &mut Acks, mark: u64, message: &'a Message) -> Option<PubReply<'a>> {
        if mark == BATCH_MARK {
            return self.take_batch_reply(acks, message);
        }
        let (reply, own) = (PubReply::read(message), acks.own());
        let index = mark.checked_sub(self.first_mark).and_then(|index| usize::try_from(index).ok());
        if let Some(index) = index.filter(|index| *index < self.tally.verdicts().len()) {
            match &reply {
                PubReply::Stored { stream, domain, seq } if *stream == own.name && *domain == own.domain => {
                    // Acks of duplicates only matter if the whole burst is one, so the others are parsed once.
                    let is_duplicate = index == 0 && PubAck::read(message).is_ok_and(|ack| ack.duplicate);
                    self.tally.ack(index, LocalSeq(*seq), is_duplicate);
                }
                PubReply::Refused { stream, error } if *stream == own.name => self.tally.reject(index, error),
                PubReply::Nobody => self.tally.reject(index, &AnswerError::Nobody),
                PubReply::Stored { .. } | PubReply::Refused { .. } | PubReply::Other => {}
            }
        }
        acks.take(mark, &reply).then_some(reply)
    }

    fn take_batch_reply<'a>(&mut self, acks: &mut Acks, message: &'a Message) -> Option<PubReply<'a>> {
        let ((id, index), own) = (batch::place(message.subject())?, acks.own());
        match BatchReply::read(message) {
            BatchReply::Ended { stream, domain, seq, .. } if stream != own.name || domain != own.domain => {
                acks.note_neighbour(&stream);
                return Some(PubReply::Stored { stream, domain, seq });
            }
            BatchReply::Rejected { stream, .. } if !stream.is_empty() && stream != own.name => {
                acks.note_neighbour(&stream);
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
                    self.tally.fail_batch(index, &error);
                }
            }
            _ if self.batch != Some(id) => {}
            BatchReply::Ended { count, seq, .. } => self.tally.end_batch(count, LocalSeq(seq)),
            BatchReply::Flow(count) => self.tally.ack_prefix(count),
            BatchReply::Other => {}
        }
        None
    }
}

impl Sink {
    /// Whether bursts are sent as batches. A second stream that captures the records might refuse a batch, and its flow
    /// acks would look like the destination's.
    pub fn allows_batches(&self) -> bool {
        self.burst.allows_batches && !self.acks.has_neighbour()
    }

    /// Whether the stream had `allow_batched` when the sink was opened.
    pub fn is_batching_configured(&self) -> bool {
        self.stream.cached_info().config.allow_batch_publish
    }

    /// Why bursts are not [sent as batches](Self::allows_batches), if they are not.
    pub fn unbatched_reason(&self) -> Option<&'static str> {
        if !self.capabilities.acks {
            Some("it has no_ack")
        } else if !self.burst.allows_batches {
            Some("allow_batched is off")
        } else {
            self.acks.has_neighbour().then_some("a second stream captures its subjects")
        }
    }

    /// Whether the server has just declined a batch. Only single records keep their order then.
    pub fn is_batch_declined(&self) -> bool {
        self.burst.declined_at.is_some_and(|at| at.elapsed() < BATCH_BACKOFF)
    }

    /// Whether a record can be sent together with others. One that may fail to send would leave a batch uncommitted.
    pub fn fits_burst(&self, stamp: &Stamp, record: &Outgoing, largest: usize) -> bool {
        let subject = &record.parts.subject;
        subject.len() <= SHORT
            && self.check_subject(subject).is_ok()
            && self.excess(stamp, record, true, largest).is_none()
    }

    /// Starts a new [tally](Self::tally), for `len` records with consecutive marks.
    pub fn begin_burst(&mut self, first_mark: u64, len: usize) {
        self.burst = Burst { batch: None, first_mark, tally: Tally::new(len), ..self.burst };
    }

    /// Sends records with consecutive marks. `condition` takes a record's index.
    ///
    /// # Errors
    /// See [`Sink::publish`].
    pub async fn send_burst<'a>(
        &mut self,
        stamp: &Stamp,
        records: &'a [Outgoing],
        first_mark: u64,
        condition: impl Fn(u64, &'a Outgoing) -> Option<Condition<'a>>,
    ) -> Result<(), SinkError> {
        self.begin_burst(first_mark, records.len());
        self.burst.batch = (records.len() > 1 && self.allows_batches()).then(|| fastrand::u64(..1 << 48));
        let mut subjects = self.burst.batch.map(|id| ReplySubjects::new(self.exchange.inbox(), id, records.len()));
        for (index, record) in records.iter().enumerate() {
            let reply = match &mut subjects {
                Some(subjects) => ReplyTo::Batch(subjects.of(index)),
                None => ReplyTo::Mark(first_mark + index as u64),
            };
            self.send(stamp, record, reply, condition(index as u64, record)).await?;
            failpoint::hit("record-published");
        }
        Ok(())
    }

    /// Receives replies until each record of the burst has a verdict, or none arrives for `silence`.
    ///
    /// # Errors
    /// When the connection is gone, a write is denied, or the account maps a record's subject.
    pub async fn receive_burst(&mut self, silence: Duration) -> Result<(), SinkError> {
        loop {
            while let Some(incoming) = self.exchange.reader.next_ready() {
                self.take(incoming)?;
            }
            while let Some((_, outcome)) = self.ready_outcome().await? {
                if let Err(mapped @ SinkError::Mapped { .. }) = outcome {
                    return Err(mapped);
                }
            }
            // A held rejection may be a namesake's.
            if !self.burst.tally.is_pending() && self.acks.deadline().is_none() {
                return Ok(());
            }
            let Ok(received) = timeout(silence, self.receive()).await else { return Ok(()) };
            received?;
        }
    }

    /// The replies to the last burst so far, including those that arrived during a [probe](Self::end).
    pub fn tally(&self) -> &Tally {
        &self.burst.tally
    }

    /// Checks that the rest of the last burst can be sent again.
    ///
    /// # Errors
    /// When the stream has rejected a record for a lasting reason, such as a limit.
    pub fn check_retryable(&self) -> Result<(), SinkError> {
        self.burst.tally.refusal.clone().map_or(Ok(()), |refusal| Err(self.refused(refusal)))
    }

    /// The error for an [id conflict](Tally::has_id_conflict) that outlasts everything in flight.
    pub fn id_conflict(&self) -> SinkError {
        let window = self.stream.cached_info().config.duplicate_window;
        let reason = format!(
            "NATS remembers the id of a message that it did not store, and rejects it for up to the duplicate window \
             ({window:?})"
        );
        SinkError::Refused { stream: self.name.clone(), fault: ServerFault::Refused(DUPLICATE_IN_FLIGHT), reason }
    }
}
