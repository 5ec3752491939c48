//! Reads a stream's messages without consuming them, and verifies their signatures and order.

use std::time::Duration;

use rhio_core::settings::nats::Nats;
use rhio_core::signed::SubjectMapping;
use rhio_nats::client::Client;
use rhio_nats::client::connect::{ConnectError, ConnectSettings, connect};
use rhio_nats::client::inspector::{AccountInspector, StreamError};
use rhio_nats::connection::raw::exchange::AskError;
use rhio_nats::jetstream::facts::Retention;
use rhio_nats::read::scan::Scan;
use rhio_nats::read::{Content, ReadError, ScannedMessage};
use rhio_nats::sender::Sender;
use thiserror::Error;

use crate::received::{Received, Report, Verifier};

const INFO_TIMEOUT: Duration = Duration::from_secs(10);

/// Reads a stream from its first message to its current last one, and verifies each.
pub struct Inspection {
    reader: Reader,
    verifier: Verifier,
    /// The counts so far.
    pub report: Report,
}

impl Inspection {
    /// Starts reading a stream's messages under a filter; `>` selects all.
    ///
    /// # Errors
    /// If the stream does not exist, or a NATS request fails.
    pub async fn open(settings: Nats, stream: &str, filter: &str) -> Result<Self, InspectError> {
        let client = connect(&settings, "client", ConnectSettings::default()).await?;
        let reader = Reader::open(&client, &settings, stream, filter, 1, false).await?;
        Ok(Self { reader, verifier: Verifier::default(), report: Report::default() })
    }

    /// Also verifies messages that rhio stores under a subscription's `local_subject`.
    #[must_use]
    pub fn with_mappings(mut self, mappings: impl IntoIterator<Item = SubjectMapping>) -> Self {
        self.verifier.mappings.extend(mappings);
        self
    }

    /// The next message with its stream sequence; `None` at the end.
    ///
    /// # Errors
    /// If a NATS request fails.
    pub async fn next(&mut self) -> Result<Option<(u64, Received)>, InspectError> {
        let Some(found) = self.reader.next().await? else { return Ok(None) };
        let received = self.verifier.receive(found.subject, found.headers, found.payload);
        self.report.add(&received.verdict);
        Ok(Some((found.seq, received)))
    }
}

/// A stream cannot be read.
#[derive(Debug, Error)]
pub enum InspectError {
    /// The connection to NATS failed.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The connection or a request failed, for a stream whose messages are read one by one.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// The stream does not exist, or its info is unavailable.
    #[error("stream '{0}': {1}")]
    Stream(String, StreamError),
    /// Reading its messages failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Reads a stream's messages under a filter, in order, up to its current end.
pub enum Reader {
    /// Through a consumer, for a stream with limits retention.
    Scan(Box<Scan>),
    /// One request for each message, because a consumer on a queue would remove messages or be rejected.
    Single {
        sender: Box<Sender>,
        stream: String,
        filter: String,
        /// The sequence from which the next message is requested.
        next: u64,
        /// The last sequence to read.
        last: u64,
    },
}

impl Reader {
    /// Starts at the sequence `from`. With `headers_only`, payloads may be omitted.
    pub async fn open(
        client: &Client,
        settings: &Nats,
        stream: &str,
        filter: &str,
        from: u64,
        headers_only: bool,
    ) -> Result<Self, InspectError> {
        let info = AccountInspector::new(client, INFO_TIMEOUT).stream(stream).await;
        let info = info.map_err(|error| InspectError::Stream(stream.to_owned(), error))?;
        if info.retention == Retention::Limits {
            let content = if headers_only { Content::HeadersOnly } else { Content::WithPayloads };
            return Ok(Self::Scan(Box::new(Scan::named(client, stream, filter, from, content).await?)));
        }
        let mut sender = Box::new(Sender::connect(settings.clone()).await?);
        let last = sender.last(stream, filter).await?.map_or(0, |last| last.seq);
        Ok(Self::Single { sender, stream: stream.to_owned(), filter: filter.to_owned(), next: from, last })
    }

    /// The next message; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<ScannedMessage>, ReadError> {
        match self {
            Self::Scan(scan) => scan.next().await,
            Self::Single { sender, stream, filter, next, last } => {
                if next > last {
                    return Ok(None);
                }
                let found = sender.next(stream, filter, *next).await?.filter(|found| found.seq <= *last);
                *next = found.as_ref().map_or(u64::MAX, |found| found.seq.saturating_add(1));
                Ok(found.map(ScannedMessage::from))
            }
        }
    }
}
