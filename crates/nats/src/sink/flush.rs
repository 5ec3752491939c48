//! Waits until the destination stream has processed the replicated messages (records) that a [`Sink`] has sent, and
//! finds its last sequence at that point. A subscriber does this at its start, and when acks are missing.
//!
//! A server reads messages into the stream's ingest queue before it stores them, and stream info can overtake that
//! queue. So these methods send a probe through it, which takes the path of a record and is never stored. A `mark` is a
//! reply id.

use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_core::jetstream::burst::LeaderWait;
use rhio_core::jetstream::burst::StreamEnd;
use rhio_core::subject::Filter;
use tokio::time::{Instant, sleep};

use super::acks::Outcome;
use super::probe::{Flushed, Probe, mqtt};
use super::{Sink, SinkError};
use crate::connection::protocol::parse::Message;
use crate::connection::raw::exchange::AskError;
use crate::fault::ServerFault;
use crate::leader;
use crate::leader::gate::Raw;
use crate::read::single::checkout;

/// Timeout of a probe that follows this connection's records.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout of a probe that follows the backlog of earlier connections. The caller retries with a new sink.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a `no_ack` stream may take to store what its server has read, and how often it is polled meanwhile.
const NO_ACK_TIMEOUT: Duration = Duration::from_secs(1);
const NO_ACK_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl Sink {
    /// Waits until this connection reaches a sole leader. A deposed one would reject what its successor stores, and respond
    /// to a probe with an old sequence. Replies that arrive meanwhile are kept.
    pub async fn await_leader(&mut self) -> Result<LeaderWait, SinkError> {
        let on_other_reply = |mark, reply: &Message| _ = self.burst.on_reply(&mut self.acks, mark, reply);
        let connection = Raw::new(&mut self.exchange, on_other_reply);
        match self.destination.client.await_leader(connection, self.destination.name()).await {
            Err(AskError::TimedOut(_)) => Ok(LeaderWait::TimedOut),
            wait => Ok(wait?),
        }
    }

    /// The name of the leader that [`Self::await_leader`] has last found; `None` outside a cluster.
    pub fn known_leader(&self) -> Option<String> {
        self.destination.client.known_leader(self.exchange.writer.info().server_id.clone(), self.destination.name())
    }

    /// The stream's last sequence and its leader's name, once a majority of its replicas has responded to that leader.
    pub async fn confirmed_leader(&self) -> Result<(LocalSeq, Option<String>), SinkError> {
        let info = Box::pin(leader::confirmed_info(&self.destination.stream)).await;
        let info = info.map_err(|error| self.destination.failed(error))?;
        Ok((LocalSeq(info.state.last_sequence), info.cluster.and_then(|cluster| cluster.leader)))
    }

    /// Probes for the stream's last sequence. When it returns one, every earlier record is stored or dropped. Replies
    /// that arrive meanwhile are only counted, in the [tally](Self::tally). `None` on a timeout, or without a leader.
    pub async fn probe_end(&mut self, subject: &[u8], reply_id: u64) -> Result<Option<StreamEnd>, SinkError> {
        self.destination.check_subject(subject)?;
        let reply = self.control_lines.reply_subject(&self.destination, &self.exchange, subject, reply_id).await?;
        let subject = self.destination.publish_subject(subject);
        let has_same_name_stream = self.acks.has_same_name_stream;
        let mut on_other_reply = |reply_id, reply: &Message| _ = self.burst.on_reply(&mut self.acks, reply_id, reply);
        let mut probe = Probe {
            exchange: &mut self.exchange,
            subject: &subject,
            reply_id,
            reply,
            timeout: PROBE_TIMEOUT,
            on_other_reply: Some(&mut on_other_reply),
        };
        let flushed = Box::pin(probe.flush(&self.destination, has_same_name_stream)).await?;
        self.control_lines.release_reply_subject(&self.exchange, reply_id);
        self.discard_outcomes()?;
        let (assigned, is_exact) = match flushed {
            Flushed::Exact(seq) => (LocalSeq(seq), true),
            Flushed::Approximate(seq) => (LocalSeq(seq), false),
            Flushed::Rejected(rejection) => match self.destination.rejected(rejection) {
                SinkError::Rejected { fault: ServerFault::Missing, .. } => return Ok(None),
                error => return Err(error),
            },
            Flushed::Unreachable | Flushed::TimedOut => return Ok(None),
        };
        // The server that responded may have lost the leadership since.
        let Ok(stored) = self.last_seq().await else { return Ok(None) };
        // `given` is the last assigned sequence, which includes messages that are not stored yet.
        Ok(Some(StreamEnd { given: if is_exact { assigned } else { assigned.max(stored) }, stored }))
    }

    /// Drops the records' replies that arrived during a probe. `acks` holds back a reply that may be another stream's
    /// until its `deadline`. Fails if a subject mapping has sent a record `Elsewhere`, as it would every probe.
    fn discard_outcomes(&mut self) -> Result<(), SinkError> {
        if self.acks.deadline().is_some_and(|deadline| deadline <= Instant::now()) {
            self.acks.release();
        }
        while let Some((reply_id, outcome)) = self.acks.next() {
            self.control_lines.release_reply_subject(&self.exchange, reply_id);
            if matches!(outcome, Outcome::Elsewhere(_)) {
                self.outcome_to_result(outcome)?;
            }
        }
        Ok(())
    }

    /// Waits until the stream has stored what its server has read from any connection. A standalone server queues up to
    /// 100,000 messages, and may store only a few hundred per second. Does not wait if the user may not publish a probe
    /// under `filter` (a `violation`).
    pub async fn drain_ingest_queue(&self, filter: &Filter) -> Result<(), SinkError> {
        let destination = &self.destination;
        // NATS would deliver a probe to MQTT subscribers, so such an account is flushed without one where possible.
        if Box::pin(mqtt::is_used(&destination.client)).await
            && Box::pin(mqtt::flush(destination, BACKLOG_TIMEOUT)).await?
        {
            return Ok(());
        }
        let Some(subject) = probe_subject(&destination.subjects, filter) else { return Ok(()) };
        if destination.violation(subject.as_bytes()).is_some() {
            return Ok(());
        }
        let subject = destination.publish_subject(subject.as_bytes());
        let mut pooled = checkout(&destination.client, destination.name()).await?;
        let mut probe = Probe::on_idle(&mut pooled, &subject, BACKLOG_TIMEOUT);
        match Box::pin(probe.flush(destination, self.acks.has_same_name_stream)).await {
            Ok(Flushed::Exact(_) | Flushed::Approximate(_) | Flushed::Unreachable) | Err(SinkError::Denied(_)) => {
                Ok(())
            }
            Ok(Flushed::Rejected(rejection)) => match destination.rejected(rejection) {
                // A full queue rejects the probe at once, ahead of the queued messages.
                error @ SinkError::Rejected { fault: ServerFault::IngestQueueFull, .. } => Err(error),
                _ => Ok(()),
            },
            Ok(Flushed::TimedOut) => Err(AskError::TimedOut(BACKLOG_TIMEOUT).into()),
            Err(error) => Err(error),
        }
    }

    /// Polls a `no_ack` stream for up to a second, until it has assigned `wanted`. Returns its last sequence.
    pub async fn wait_for_seq(&mut self, wanted: LocalSeq) -> Result<LocalSeq, SinkError> {
        // After this, the server has read every record.
        self.exchange.writer.round_trip().await?;
        let deadline = Instant::now() + NO_ACK_TIMEOUT;
        loop {
            let last = self.last_seq().await?;
            if last >= wanted || Instant::now() > deadline {
                return Ok(last);
            }
            sleep(NO_ACK_POLL_INTERVAL).await;
        }
    }
}

/// A literal subject under `filter` that the stream captures.
fn probe_subject(captured: &[Filter], filter: &Filter) -> Option<String> {
    let common = captured.iter().find_map(|captured| captured.intersection(filter))?;
    let tokens = common.as_str().split('.').map(|token| if matches!(token, "*" | ">") { "rhio" } else { token });
    Some(tokens.collect::<Vec<_>>().join("."))
}
