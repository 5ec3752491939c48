//! Sends records to the destination stream, and checks beforehand that the server and the stream would accept them. The
//! checks protect the order: a server that rejects one pipelined record still stores those that follow it.

use std::borrow::Cow;

use rhio_core::headers::{Condition, Stamp};
use rhio_core::id::{LocalSeq, OpHash};
use rhio_core::jetstream::burst::BurstLimit;
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::record::MAX_HEADERS_LEN;

use super::checks::capacity;
use super::checks::control_line::SHORT_SUBJECT_LEN;
use super::destination::MAX_CONDITION_LEN;
use super::{Sink, SinkError};
use crate::connection::{Publish, WriteError};
use crate::fault::{Limit, ServerFault};
use crate::jetstream::wire::batch::ReplySubjects;

#[derive(Clone, Copy)]
enum ReplyTo<'a> {
    Id(u64),
    /// The `subject` of an earlier record's reply id, `first`.
    Shared {
        reply_id: u64,
        first: u64,
        subject: &'a [u8],
    },
    Batch(&'a [u8]),
}

impl Sink {
    /// The headers for every record of an operation (a signed log entry). `incarnation` is the source stream's id.
    pub fn stamp(&self, incarnation: &str, operation: OpHash) -> Stamp {
        Stamp::new(self.destination.author, incarnation, operation)
    }

    /// Whether a record's headers, with those that rhio adds, are within NATS's limit.
    pub fn headers_fit(&self, stamp: &Stamp, record: &Outgoing, is_conditional: bool) -> bool {
        // A short block needs no exact count: rhio at most triples it, and adds 320 bytes.
        record.parts.headers.len() <= MAX_HEADERS_LEN / 4
            || self.max_headers_len(stamp, record, is_conditional) <= MAX_HEADERS_LEN
    }

    /// The lower of the server's `max_payload` and the stream's `max_msg_size`. Both count headers and payload.
    pub fn max_message_size(&self) -> usize {
        let server = usize::try_from(self.exchange.writer.info().max_payload).ok().filter(|max| *max > 0);
        server.into_iter().chain(self.destination.max_message_size).min().unwrap_or(usize::MAX)
    }

    /// A record's size with the headers that rhio adds, if that exceeds `max_size`.
    pub fn oversized_len(
        &self,
        stamp: &Stamp,
        record: &Outgoing,
        is_conditional: bool,
        max_size: usize,
    ) -> Option<usize> {
        let payload = record.parts.payload.len();
        // Avoids building the block: escaping header names at most triples it, and rhio's own headers fit in 320 bytes.
        if 3 * record.parts.headers.len() + 320 + payload <= max_size {
            return None;
        }
        Some(self.max_headers_len(stamp, record, is_conditional) + payload).filter(|len| *len > max_size)
    }

    fn max_headers_len(&self, stamp: &Stamp, record: &Outgoing, is_conditional: bool) -> usize {
        self.destination.headers_len(stamp, record, None) + if is_conditional { MAX_CONDITION_LEN } else { 0 }
    }

    /// Tests whether the server accepts the control lines of these records. Call it before checking or sending them.
    pub async fn probe_control_lines(&mut self, stamp: &Stamp, records: &[Outgoing]) -> Result<(), SinkError> {
        self.control_lines.probe(&self.destination, stamp, records).await
    }

    /// The length of a record's shortest possible control line, if the server rejects even that.
    pub fn oversized_control_line(&self, stamp: &Stamp, record: &Outgoing) -> Option<usize> {
        self.control_lines.oversized(&self.destination, stamp, record)
    }

    /// Checks that the stream has capacity for a record with a `Nats-Msg-Id`, where a rejection would block its retries
    /// for the duplicate window.
    pub async fn check_capacity(&self, stamp: &Stamp, record: &Outgoing) -> Result<(), SinkError> {
        capacity::check_record(&self.destination, stamp, record).await
    }

    /// Lowers `limit` so that a burst cannot fill a stream that rejects messages when it is full.
    pub async fn burst_capacity(&self, limit: BurstLimit) -> Result<BurstLimit, SinkError> {
        capacity::limit_burst(&self.destination, limit).await
    }

    /// Whether a record can be sent together with others. One that may fail to send would leave a batch uncommitted.
    pub fn fits_burst(&self, stamp: &Stamp, record: &Outgoing, max_size: usize) -> bool {
        let subject = &record.parts.subject;
        subject.len() <= SHORT_SUBJECT_LEN
            && self.destination.check_subject(subject).is_ok()
            && self.oversized_len(stamp, record, true, max_size).is_none()
    }

    /// Whether records may be pipelined. The first one is sent alone, because a subject mapping would affect them all.
    pub fn is_mapping_checked(&self) -> bool {
        self.mapping.is_done()
    }

    /// Whether bursts are sent as fast ingest batches. A second stream that captures the records might reject a batch,
    /// and its flow acks would be indistinguishable from the destination's.
    pub fn allows_batches(&self) -> bool {
        self.burst.allows_batches && !self.acks.has_other_stream
    }

    /// Why bursts are not [sent as batches](Self::allows_batches), if they are not.
    pub fn unbatched_reason(&self) -> Option<&'static str> {
        if !self.destination.capabilities.acks {
            Some("it has no_ack")
        } else if !self.burst.allows_batches {
            Some("allow_batched is off")
        } else {
            self.acks.has_other_stream.then_some("a second stream captures its subjects")
        }
    }

    /// Whether the server has just declined a batch. Only single records keep their order then.
    pub fn is_batch_declined(&self) -> bool {
        self.burst.is_backing_off()
    }
}

impl Sink {
    /// Sends a record. [`Sink::next_ack`] returns its outcome with `reply_id`, which must be unique among the records in
    /// flight.
    ///
    /// After an error the record was not sent. Unless the connection is lost, the server has read the earlier records,
    /// so the next attempt finds them.
    pub async fn publish(&mut self, stamp: &Stamp, record: &Outgoing, reply_id: u64) -> Result<(), SinkError> {
        self.send(stamp, record, ReplyTo::Id(reply_id), None).await
    }

    /// Like [`Sink::publish`], for records with consecutive reply ids that count only if all of them are stored.
    ///
    /// All but the last share a reply subject, which the server then finds in its cache. Their outcomes get the reply ids in
    /// the order of arrival. If one record is dropped, the last one's outcome thus skips a reply id.
    pub async fn pipeline<'a>(
        &mut self,
        stamp: impl Fn(&Outgoing) -> &'a Stamp,
        records: &[Outgoing],
        first: u64,
    ) -> Result<(), SinkError> {
        let last = first + records.len().saturating_sub(1) as u64;
        let may_share = last > first
            && self.mapping.is_done()
            && self.acks.is_sole_stream()
            && records.iter().all(|record| record.parts.subject.len() <= SHORT_SUBJECT_LEN);
        let shared = may_share.then(|| self.exchange.reply_subject(first));
        for (record, reply_id) in records.iter().zip(first..) {
            let reply = match &shared {
                Some(subject) if reply_id < last => ReplyTo::Shared { reply_id, first, subject: subject.as_bytes() },
                _ => ReplyTo::Id(reply_id),
            };
            self.send(stamp(record), record, reply, None).await?;
            failpoint::hit("record-published");
        }
        Ok(())
    }

    /// Like [`Sink::publish`]. The stream rejects the record ([`ServerFault::is_wrong_last_sequence`]) unless `last`
    /// is the last sequence of its subject; 0 stands for an empty subject.
    pub async fn publish_if_last(
        &mut self,
        stamp: &Stamp,
        record: &Outgoing,
        reply_id: u64,
        last: LocalSeq,
    ) -> Result<(), SinkError> {
        self.send(stamp, record, ReplyTo::Id(reply_id), Some(Condition::LastOfSubject(last))).await
    }

    /// Starts a new [tally](Self::tally) of the replies to `len` records with consecutive reply ids, sent unbatched.
    pub fn begin_burst(&mut self, first_reply_id: u64, len: usize) {
        self.burst.begin(first_reply_id, len, None);
    }

    /// Sends records with consecutive reply ids, as one batch if the stream allows that. They may belong to several
    /// operations, so each has its own `stamp`. `condition` takes a record's index. Fails like [`Sink::publish`].
    pub async fn send_burst<'a>(
        &mut self,
        stamp: impl Fn(&Outgoing) -> &'a Stamp,
        records: &'a [Outgoing],
        first_reply_id: u64,
        condition: impl Fn(u64, &'a Outgoing) -> Option<Condition<'a>>,
    ) -> Result<(), SinkError> {
        let batch = (records.len() > 1 && self.allows_batches()).then(|| fastrand::u64(..1 << 48));
        self.burst.begin(first_reply_id, records.len(), batch);
        let mut subjects = batch.map(|id| ReplySubjects::new(self.exchange.inbox(), id, records.len()));
        for (index, record) in records.iter().enumerate() {
            let reply = match &mut subjects {
                Some(subjects) => ReplyTo::Batch(subjects.of(index)),
                None => ReplyTo::Id(first_reply_id + index as u64),
            };
            self.send(stamp(record), record, reply, condition(index as u64, record)).await?;
            failpoint::hit("record-published");
        }
        Ok(())
    }

    async fn send(
        &mut self,
        stamp: &Stamp,
        record: &Outgoing,
        reply: ReplyTo<'_>,
        condition: Option<Condition<'_>>,
    ) -> Result<(), SinkError> {
        let sent = self.try_send(stamp, record, reply, condition).await;
        if matches!(&sent, Err(error) if !matches!(error, SinkError::Lost(_))) {
            // Flushes the earlier records. If that fails, the next attempt sends them again.
            let _ = Box::pin(self.exchange.writer.round_trip()).await;
        }
        sent
    }

    async fn try_send(
        &mut self,
        stamp: &Stamp,
        record: &Outgoing,
        reply: ReplyTo<'_>,
        condition: Option<Condition<'_>>,
    ) -> Result<(), SinkError> {
        let subject = &record.parts.subject;
        self.destination.check_subject(subject)?;
        let publish_subject = self.destination.publish_subject(subject);
        // Wait until it is known that earlier records have not flowed back over a leaf node into their source stream.
        if self.loops.is_pending() {
            Box::pin(self.finish_loop_check()).await?;
        }
        self.headers.clear();
        self.destination.put_headers(&mut self.headers, stamp, record, condition);
        let len = self.headers.len() + record.parts.payload.len();
        if let Some(max) = self.destination.max_message_size.filter(|max| len > *max) {
            let reason =
                format!("message of {len} bytes, including headers, exceeds the stream's max_msg_size ({max})");
            return Err(self.destination.refused(ServerFault::Full(Limit::MessageSize), reason));
        }
        if let Some(len) = self.oversized_control_line(stamp, record) {
            return Err(SinkError::SubjectTooLong(len));
        }
        let reply_subject = match reply {
            ReplyTo::Id(reply_id) => {
                let reply =
                    self.control_lines.reply_subject(&self.destination, &self.exchange, subject, reply_id).await?;
                self.mapping.on_sent(reply_id, subject);
                Cow::Owned(reply.into_bytes())
            }
            ReplyTo::Shared { subject, .. } | ReplyTo::Batch(subject) => Cow::Borrowed(subject),
        };
        let message = Publish {
            subject: &publish_subject,
            reply: Some(&reply_subject),
            headers: &[&self.headers],
            payload: &record.parts.payload,
        };
        let sent = self.exchange.writer.publish(&message).await;
        if let Err(WriteError::TooLarge { len, .. }) = &sent {
            // The next connection prefers a server with a larger `max_payload`.
            self.destination.client.pool.record_oversized(*len);
        }
        sent?;
        let (first, reply_id) = match reply {
            ReplyTo::Id(reply_id) => (reply_id, reply_id),
            ReplyTo::Shared { first, reply_id, .. } => (first, reply_id),
            ReplyTo::Batch(_) => return Ok(()),
        };
        self.loops.on_sent(record);
        if self.destination.capabilities.acks {
            self.acks.expect(first, reply_id);
        }
        Ok(())
    }
}
