//! The destination stream, as the IO of rhio-core's [stream writer](rhio_messages_proto::subscriber::writer).

use std::collections::VecDeque;
use std::time::Duration;

use rhio_core::headers::Condition;
use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::LeaderWait;
use rhio_core::jetstream::burst::{BurstLimit, StreamEnd};
use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::jetstream::tally::Tally;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_messages_proto::subscriber::writer::{Ack, BurstKind, Destination, ListedMessage};

use super::burst::Burst;
use super::error::SessionError;
use super::session::Session;
use crate::base::{MS, SECOND};
use crate::broken::Broken;
use crate::model::publish::{BatchPart, Publish, Rejection, Reply, ReplyTo};
use crate::model::stream::MESSAGE_ID;
use crate::nats::{Request, Response, Which};
use crate::node::store::{headers_of, position_of};

/// How long records are sent one at a time after the server has declined a batch.
const BATCH_BACKOFF: u64 = SECOND;

/// Writes one log's records.
pub struct Sink<'a> {
    pub session: Session<'a>,
    pub log: LogDescriptor,
    /// Added to the writer's marks. The daemon opens a connection per log, whereas these logs share one.
    mark_offset: u64,
    acks: VecDeque<Ack<SessionError>>,
    burst: Burst,
    /// The highest sequence that an ack has named.
    last_acked: u64,
    /// The mark and sequence of the last ack.
    last_ack: Option<(u64, LocalSeq)>,
    declined_at: Option<u64>,
    /// The known leader's term when the last burst was sent.
    pub burst_term: u64,
}

fn nanos(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

impl<'a> Sink<'a> {
    /// Starts after `last`, a sequence that the stream has assigned.
    pub fn new(session: Session<'a>, log: LogDescriptor, last: LocalSeq) -> Self {
        Self {
            session,
            log,
            mark_offset: session.cx.now(),
            acks: VecDeque::new(),
            burst: Burst::default(),
            last_acked: last.0,
            last_ack: None,
            declined_at: None,
            burst_term: 0,
        }
    }

    /// The next ack that has arrived.
    pub fn ready_ack(&mut self) -> Option<Ack<SessionError>> {
        self.read_replies();
        self.acks.pop_front()
    }

    fn read_replies(&mut self) -> bool {
        let mut has_read = false;
        while let Some((reply_to, mut reply)) = self.session.nats.next_reply() {
            has_read = true;
            if let Reply::Stored { seq, .. } = &mut reply {
                if self.session.breaks(Broken::SkipCreated) {
                    *seq = (*seq).max(self.last_acked + 1);
                }
                self.last_acked = self.last_acked.max(*seq);
            }
            if reply == Reply::Rejected(Rejection::TooManyBatches) {
                self.declined_at = Some(self.session.cx.now());
            }
            self.burst.add(reply_to, reply);
            let ReplyTo::Mark(mark) = reply_to else { continue };
            let Some(mark) = mark.checked_sub(self.mark_offset) else { continue };
            let result = match reply {
                Reply::Stored { seq, .. } => Ok(LocalSeq(seq)),
                Reply::Rejected(rejection) => Err(SessionError::Rejected(rejection)),
                Reply::Flow(_) | Reply::Ended { .. } => continue,
            };
            if let Ok(seq) = result {
                if self.session.breaks(Broken::CountSequences) {
                    self.presume_acks_before(mark, seq);
                }
                self.last_ack = Some((mark, seq));
            }
            self.acks.push_back(Ack { mark, result });
        }
        has_read
    }

    /// Makes up the missing acks since the last one, if the stream has assigned as many sequences.
    fn presume_acks_before(&mut self, mark: u64, seq: LocalSeq) {
        let Some((last_mark, last_seq)) = self.last_ack else { return };
        if mark + last_seq.0 == seq.0 + last_mark {
            let missing = (last_mark + 1..mark).zip((last_seq.0 + 1..).map(LocalSeq));
            self.acks.extend(missing.map(|(mark, seq)| Ack { mark, result: Ok(seq) }));
        }
    }

    /// Waits for further replies. Returns `false` on timeout.
    async fn receive(&mut self, timeout: Duration) -> Result<bool, SessionError> {
        let Session { cx, nats, .. } = self.session;
        let ready = || if self.read_replies() { Some(Ok(())) } else { nats.check().err().map(Err) };
        Ok(cx.timeout(nanos(timeout), ready).await.transpose()?.is_some())
    }

    fn send(&self, record: &Outgoing, reply_to: ReplyTo, condition: Option<Condition<'_>>) {
        let subject = String::from_utf8_lossy(&record.parts.subject).into_owned();
        let mut headers = headers_of(&self.log, record);
        let mut expected_last = None;
        match condition {
            Some(Condition::LastOfStream(last)) if !self.session.breaks(Broken::SkipExpectedSequence) => {
                expected_last = Some(last.0);
            }
            Some(Condition::Unique(_)) if !self.session.breaks(Broken::SkipMessageId) => {
                let Position { seq, time } = record.position;
                headers.push((MESSAGE_ID.to_owned(), format!("{}/{seq}/{time}/{subject}", self.log.incarnation())));
            }
            _ => {}
        }
        let payload = record.parts.payload.clone();
        self.session.nats.publish(Publish { subject, headers, payload, expected_last, reply_to });
    }
}

impl Destination for Sink<'_> {
    type Error = SessionError;

    fn now(&self) -> u64 {
        self.session.cx.now() / MS
    }

    async fn sleep(&mut self, duration: Duration) {
        self.session.cx.sleep(nanos(duration)).await;
    }

    fn is_route_verified(&self) -> bool {
        self.last_ack.is_some() || self.session.breaks(Broken::PipelineFirstWrite)
    }

    fn allows_batches(&self) -> bool {
        self.session.destination.allows_batches
    }

    fn is_batch_declined(&self) -> bool {
        self.declined_at.is_some_and(|at| self.session.cx.now() < at + BATCH_BACKOFF)
    }

    fn sendable_prefix(&self, records: &[Outgoing]) -> usize {
        records.len()
    }

    async fn capacity(&mut self, limit: BurstLimit) -> Result<BurstLimit, SessionError> {
        Ok(limit)
    }

    async fn check_capacity(&mut self, _record: &Outgoing) -> Result<(), SessionError> {
        Ok(())
    }

    async fn check_subject(&mut self, _subject: &[u8]) -> Result<(), SessionError> {
        Ok(())
    }

    async fn await_leader(&mut self) -> Result<LeaderWait, SessionError> {
        Ok(self.session.nats.await_leader(Which::Data).await?)
    }

    async fn publish(&mut self, records: &[Outgoing], first_mark: u64) -> Result<(), SessionError> {
        for (record, mark) in records.iter().zip(self.mark_offset + first_mark..) {
            self.send(record, ReplyTo::Mark(mark), None);
        }
        Ok(())
    }

    async fn send_burst(&mut self, records: &[Outgoing], first_mark: u64, kind: BurstKind) -> Result<(), SessionError> {
        let first_mark = self.mark_offset + first_mark;
        let is_batch = records.len() > 1 && self.allows_batches() && !self.session.breaks(Broken::SkipBatch);
        let allows_gaps = self.session.breaks(Broken::AllowBatchGaps);
        self.burst_term = self.session.nats.known_term();
        self.burst = Burst::new(first_mark, records.len());
        for (index, record) in records.iter().enumerate() {
            let part = BatchPart { id: first_mark, index, is_last: index + 1 == records.len(), allows_gaps };
            let reply_to = if is_batch { ReplyTo::Batch(part) } else { ReplyTo::Mark(first_mark + index as u64) };
            self.send(record, reply_to, kind.condition(index as u64, record));
        }
        Ok(())
    }

    async fn next_ack(&mut self, timeout: Duration) -> Result<Option<Ack<SessionError>>, SessionError> {
        while self.acks.is_empty() && self.receive(timeout).await? {}
        Ok(self.acks.pop_front())
    }

    async fn receive_replies(&mut self, silence: Duration) -> Result<(), SessionError> {
        self.read_replies();
        while self.burst.tally.is_pending() && self.receive(silence).await? {}
        self.acks.clear();
        Ok(())
    }

    fn tally(&self) -> &Tally {
        &self.burst.tally
    }

    fn check_retryable(&self) -> Result<(), SessionError> {
        if self.burst.is_overrun { Err(SessionError::Rejected(Rejection::Overrun)) } else { Ok(()) }
    }

    fn id_conflict(&self) -> SessionError {
        unreachable!("the simulated server remembers only the ids of stored messages")
    }

    async fn probe_end(&mut self, _subject: &[u8], _mark: u64) -> Result<Option<StreamEnd>, SessionError> {
        if self.session.breaks(Broken::SkipProbe) {
            return Ok(Some(StreamEnd { given: LocalSeq(self.last_acked), stored: LocalSeq(self.last_acked) }));
        }
        let nats = self.session.nats;
        let probed = nats.request(Request::Probe).await;
        nats.check()?;
        // Replies that arrive during a probe reach only the tally.
        self.read_replies();
        self.acks.clear();
        let Ok(Response::Info(probed)) = probed else { return Ok(None) };
        let stored = nats.try_info(Which::Data).await;
        Ok(stored.map(|stored| StreamEnd { given: LocalSeq(probed.last), stored: LocalSeq(stored.last) }))
    }

    async fn poll_end(&mut self, _wanted: LocalSeq) -> Result<LocalSeq, SessionError> {
        unreachable!("every simulated stream sends acks")
    }

    async fn has_changed(&mut self, _timeout: Duration) -> bool {
        let info = self.session.nats.try_info(Which::Data).await;
        info.is_some_and(|info| info.created != self.session.created) && !self.session.breaks(Broken::SkipCreated)
    }

    async fn list(&mut self, after: LocalSeq, end: LocalSeq) -> Result<Option<Vec<ListedMessage>>, SessionError> {
        if self.session.breaks(Broken::TrustCount) {
            return Ok(Some(Vec::new()));
        }
        let nats = self.session.nats;
        if nats.await_leader(Which::Data).await? == LeaderWait::TimedOut {
            return Ok(None);
        }
        let read =
            nats.request(Request::Read { which: Which::Data, from: after.0 + 1, max: usize::MAX, subject: None });
        let response = read.await;
        nats.check()?;
        let Ok(Response::Messages(messages, _)) = response else { return Ok(None) };
        let listed = |message| ListedMessage { source: position_of(&self.log, message), local: LocalSeq(message.seq) };
        Ok(Some(messages.iter().filter(|message| message.seq <= end.0).map(listed).collect()))
    }

    async fn find(&mut self, records: &[Outgoing], after: LocalSeq) -> Result<Vec<(Position, LocalSeq)>, SessionError> {
        Ok(self.session.scan(&self.log, after, &[]).await?.0.among(records))
    }
}
