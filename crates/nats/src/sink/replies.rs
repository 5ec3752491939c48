//! Receives the replies to the records that a [`Sink`] has written, and turns them into outcomes.
//!
//! Each reply goes to the [`Tally`] of the current burst, and to [`Acks`](super::acks::Acks), which decides whether it
//! is the destination stream's. The acks of other streams go to the guard that keeps records from looping back into
//! their source.

use std::time::Duration;

use futures_util::future::OptionFuture;
use rhio_core::id::LocalSeq;
use rhio_core::jetstream::tally::Tally;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use super::acks::Outcome;
use super::{Sink, SinkError};
use crate::connection::raw::Incoming;
use crate::connection::raw::exchange::Exchange;
use crate::fault::{DUPLICATE_IN_FLIGHT, ServerFault};
use crate::jetstream::wire::PubReply;

/// How long the second record waits for other streams' acks of the first, where message tracing is unavailable.
const FOREIGN_ACK_WINDOW: Duration = Duration::from_millis(500);

impl Sink {
    /// The next outcome: a record's reply id, with its sequence or the reason for its rejection. The outer error is a
    /// lost connection, a permissions violation, a subject mapping or a loop. Cancel-safe.
    pub async fn next_ack(&mut self) -> Result<(u64, Result<LocalSeq, SinkError>), SinkError> {
        loop {
            if let Some(outcome) = self.ready_outcome().await? {
                return Ok(outcome);
            }
            self.loops.fail_on_overlap(&self.destination, &self.acks)?;
            self.receive().await?;
        }
    }

    /// Receives replies until each record of the burst has a verdict, or none arrives for `idle_timeout`. Rejections are
    /// left in the [tally](Self::tally).
    pub async fn receive_burst(&mut self, idle_timeout: Duration) -> Result<(), SinkError> {
        loop {
            while let Some(incoming) = self.exchange.reader.next_ready() {
                self.on_incoming(incoming)?;
            }
            while let Some((_, outcome)) = self.ready_outcome().await? {
                if let Err(mapped @ SinkError::Mapped { .. }) = outcome {
                    return Err(mapped);
                }
            }
            // A deadline means that `acks` holds back a rejection that may be from another stream of the same name.
            if !self.tally().is_pending() && self.acks.deadline().is_none() {
                return Ok(());
            }
            let Ok(received) = timeout(idle_timeout, self.receive()).await else { return Ok(()) };
            received?;
        }
    }

    /// The replies to the last burst so far, including those that arrived during a [probe](Self::probe_end).
    pub fn tally(&self) -> &Tally {
        &self.burst.tally
    }

    /// Checks that the rest of the last burst can be sent again. Fails after a permanent rejection, such as by a limit.
    pub fn check_retryable(&self) -> Result<(), SinkError> {
        self.burst.permanent_rejection.clone().map_or(Ok(()), |rejection| Err(self.destination.rejected(rejection)))
    }

    /// The error for a conflict with a known `Nats-Msg-Id` that outlasts everything in flight.
    pub fn id_conflict(&self) -> SinkError {
        let window = self.destination.config().duplicate_window;
        let reason = format!(
            "NATS remembers the id of a message that it did not store, and rejects it for up to the duplicate window \
             ({window:?})"
        );
        self.destination.refused(ServerFault::Rejected(DUPLICATE_IN_FLIGHT), reason)
    }

    /// Waits until it is known whether the records so far have reached their source stream, and fails if they have.
    /// `loops` is verifying while it checks whether a stream with the source's name is the source itself.
    pub(super) async fn finish_loop_check(&mut self) -> Result<(), SinkError> {
        if self.loops.awaits_foreign_acks && self.mapping.is_done() {
            let deadline = Instant::now() + FOREIGN_ACK_WINDOW;
            while !self.loops.is_verifying()
                && let Ok(incoming) = timeout_at(deadline, self.exchange.reader.next()).await
            {
                self.on_incoming(incoming?)?;
            }
            self.loops.awaits_foreign_acks = false;
        }
        if self.loops.is_verifying() {
            self.loops.verified().await;
        }
        self.loops.fail_on_overlap(&self.destination, &self.acks)
    }

    /// The next outcome among the replies that have arrived. Cancel-safe. To detect a subject mapping, `mapping`
    /// withholds the first record's ack until it has read that record back and compared its subject.
    async fn ready_outcome(&mut self) -> Result<Option<(u64, Result<LocalSeq, SinkError>)>, SinkError> {
        loop {
            if let Some((reply_id, local)) = self.mapping.read_back(&self.destination).await? {
                return Ok(Some((reply_id, Ok(local))));
            }
            let Some((reply_id, outcome)) = self.acks.next() else { return Ok(None) };
            self.control_lines.release_reply_subject(&self.exchange, reply_id);
            let result = self.outcome_to_result(outcome);
            if !matches!(&result, Ok(local) if self.mapping.on_stored(reply_id, *local)) {
                return Ok(Some((reply_id, result)));
            }
        }
    }

    /// Waits for one event that may decide an outcome. Cancel-safe.
    async fn receive(&mut self) -> Result<(), SinkError> {
        if let Some(incoming) = self.exchange.reader.next_ready() {
            return self.on_incoming(incoming);
        }
        tokio::select! {
            biased;
            incoming = self.exchange.reader.next() => self.on_incoming(incoming?)?,
            () = self.loops.verified() => {}
            Some(()) = OptionFuture::from(self.acks.deadline().map(sleep_until)) => self.acks.release(),
        }
        Ok(())
    }

    fn on_incoming(&mut self, incoming: Incoming) -> Result<(), SinkError> {
        match incoming {
            Incoming::Message(message) => {
                // Any other message is from a writer that tests whether this connection still holds its write lock.
                let Some(reply_id) = Exchange::reply_id(&message) else { return Ok(()) };
                let foreign_ack = self.burst.on_reply(&mut self.acks, reply_id, &message);
                if let Some(PubReply::Stored { stream, domain, seq }) = foreign_ack {
                    self.loops.on_foreign_ack(&self.destination, &stream, &domain, seq);
                }
                Ok(())
            }
            Incoming::Denied(denied) => Err(SinkError::Denied(denied)),
            // Lame duck mode needs no handling: the server closes the connection before it shuts down.
            Incoming::Info(_) | Incoming::Interest(_) => Ok(()),
        }
    }

    pub(super) fn outcome_to_result(&self, outcome: Outcome) -> Result<LocalSeq, SinkError> {
        match outcome {
            Outcome::Stored(local) => Ok(local),
            Outcome::Failed(rejection) => Err(self.destination.rejected(rejection)),
            Outcome::Elsewhere(stream) => {
                Err(self.destination.mapped(self.mapping.subject(), format!("a subject of stream '{stream}'")))
            }
        }
    }
}
