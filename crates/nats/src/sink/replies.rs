//! Receives the replies to records. [`acks`](super::acks) decides which of them count.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::OptionFuture;
use rhio_core::id::LocalSeq;
use serde::Deserialize;

use super::acks::Outcome;
use super::tally::fault;
use super::{Sink, SinkError};
use crate::client::Client;
use crate::raw::connection::Incoming;
use crate::raw::exchange::{AskError, Exchange};
use crate::raw::js::{AnswerError, Api, PubReply};

/// How long the stream's description may take.
const DESCRIBE: Duration = Duration::from_secs(5);

/// The JetStream domain that a stream names in its acks. The account may lead to another one than the server's
/// (`default_js_domain`), and the library leaves it out of a stream's description.
pub(super) async fn domain_of(exchange: &mut Exchange, client: &Client, stream: &str) -> Result<String, AskError> {
    #[derive(Deserialize)]
    struct Described {
        #[serde(default)]
        domain: String,
        error: Option<serde::de::IgnoredAny>,
    }
    let settings = client.pool.settings();
    if let Some(domain) = &settings.domain {
        return Ok(domain.clone());
    }
    let subject = Api::new(settings).subject(&format!("STREAM.INFO.{stream}"));
    let answer = exchange.ask(&subject, Bytes::new(), DESCRIBE).await?;
    Ok(match serde_json::from_slice(answer.payload()) {
        Ok(Described { domain, error: None }) => domain,
        _ => exchange.writer.info().domain.clone().unwrap_or_default(),
    })
}

impl Sink {
    /// The next answer: the mark, and the sequence number that the stream gave, or why the server refused the message.
    /// Cancel-safe.
    ///
    /// # Errors
    /// When the connection is gone, or the server forbids writing.
    pub async fn told(&mut self) -> Result<(u64, Result<LocalSeq, SinkError>), SinkError> {
        loop {
            if let Some(outcome) = self.ready_outcome().await? {
                return Ok(outcome);
            }
            self.stop_at_overlap()?;
            self.receive().await?;
        }
    }

    /// The next outcome among the replies that have arrived. Cancel-safe.
    pub(super) async fn ready_outcome(&mut self) -> Result<Option<(u64, Result<LocalSeq, SinkError>)>, SinkError> {
        loop {
            if let Some(first) = self.prove().await {
                let (mark, local) = first?;
                return Ok(Some((mark, Ok(local))));
            }
            let Some((mark, outcome)) = self.acks.next() else { return Ok(None) };
            self.end_reply(mark);
            let answer = self.read_outcome(outcome);
            if !matches!(&answer, Ok(local) if self.proof.store(mark, *local)) {
                return Ok(Some((mark, answer)));
            }
        }
    }

    /// Waits for one event that may decide an outcome. Cancel-safe.
    pub(super) async fn receive(&mut self) -> Result<(), SinkError> {
        if let Some(incoming) = self.exchange.reader.next_ready() {
            return self.take(incoming);
        }
        tokio::select! {
            biased;
            incoming = self.exchange.reader.next() => self.take(incoming?)?,
            () = self.guard.verified() => {}
            Some(()) = OptionFuture::from(self.acks.deadline().map(tokio::time::sleep_until)) => self.acks.release(),
        }
        Ok(())
    }

    /// Takes what the connection has received.
    pub(super) fn take(&mut self, incoming: Incoming) -> Result<(), SinkError> {
        match incoming {
            Incoming::Message(message) => {
                // What is no answer asks whether this connection is still there.
                let Some(mark) = Exchange::answered(&message) else { return Ok(()) };
                if let Some(PubReply::Stored { stream, domain, seq }) = self.burst.take(&mut self.acks, mark, &message)
                {
                    self.note_foreign_ack(&stream, &domain, seq);
                }
                Ok(())
            }
            Incoming::Denied(denied) => Err(SinkError::Denied(denied)),
            // Before it shuts down it closes the connection, which is noticed then.
            Incoming::Info(_) => Ok(()),
        }
    }

    pub(super) fn read_outcome(&self, outcome: Outcome) -> Result<LocalSeq, SinkError> {
        match outcome {
            Outcome::Stored(local) => Ok(local),
            Outcome::Failed(refusal) => Err(self.refused(refusal)),
            Outcome::Elsewhere(stream) => {
                Err(self.mapped(self.proof.subject(), format!("a subject of stream '{stream}'")))
            }
        }
    }

    pub(super) fn refused(&self, refusal: AnswerError) -> SinkError {
        let reason = match refusal {
            AnswerError::Nobody => "no responders (no stream captures the subject)".to_owned(),
            _ => refusal.to_string(),
        };
        SinkError::Refused { stream: self.name.clone(), fault: fault(&refusal), reason }
    }
}
