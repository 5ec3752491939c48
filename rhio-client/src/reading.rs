//! Reads what a stream holds, without taking anything out of it.

use std::time::Duration;

use rhio_core::settings::nats::Nats;
use rhio_nats::client::Client;
use rhio_nats::connect::ConnectError;
use rhio_nats::raw::exchange::AskError;
use rhio_nats::reader::{ReadError, Scanned};
use rhio_nats::scan::Scan;
use rhio_nats::sender::Sender;
use rhio_nats::survey::{Retention, StreamError, Survey};
use thiserror::Error;

/// How long JetStream may take to tell about the stream.
const ANSWER: Duration = Duration::from_secs(10);

/// A stream can't be read.
#[derive(Debug, Error)]
pub enum InspectError {
    /// No server takes us.
    #[error(transparent)]
    Connect(#[from] ConnectError),
    /// The same, for a stream whose messages are read one by one.
    #[error(transparent)]
    Ask(#[from] AskError),
    /// There is no such stream, or JetStream does not tell.
    #[error("stream '{0}': {1}")]
    Stream(String, StreamError),
    /// Reading it failed.
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// A stream's messages under a filter, in their order, up to the end that it has now.
pub enum Reader {
    /// Of a stream that drops messages by its limits alone.
    Scan(Box<Scan>),
    /// A further consumer would take messages out of the stream, or is not allowed.
    Single {
        /// Asks for them.
        sender: Box<Sender>,
        /// The stream.
        stream: String,
        /// The filter.
        filter: String,
        /// The number from which on the next one is.
        next: u64,
        /// The last number.
        last: u64,
    },
}

impl Reader {
    /// Begins at the number `from`. With `headers_only`, payloads may be left out.
    ///
    /// # Errors
    /// When there is no such stream, or NATS does not answer.
    pub async fn open(
        client: &Client,
        settings: &Nats,
        stream: &str,
        filter: &str,
        from: u64,
        headers_only: bool,
    ) -> Result<Self, InspectError> {
        let facts = Survey::new(client, ANSWER).stream(stream).await;
        let facts = facts.map_err(|error| InspectError::Stream(stream.to_owned(), error))?;
        if facts.retention == Retention::Limits {
            return Ok(Self::Scan(Box::new(Scan::named(client, stream, filter, from, headers_only).await?)));
        }
        let mut sender = Box::new(Sender::connect(settings.clone()).await?);
        let last = sender.last(stream, filter).await?.map_or(0, |last| last.seq);
        Ok(Self::Single { sender, stream: stream.to_owned(), filter: filter.to_owned(), next: from, last })
    }

    /// The next message; `None` at the end.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn next(&mut self) -> Result<Option<Scanned>, ReadError> {
        match self {
            Self::Scan(scan) => scan.next().await,
            Self::Single { sender, stream, filter, next, last } => {
                if next > last {
                    return Ok(None);
                }
                let found = sender.next(stream, filter, *next).await?.filter(|found| found.seq <= *last);
                *next = found.as_ref().map_or(u64::MAX, |found| found.seq.saturating_add(1));
                Ok(found.map(Scanned::from))
            }
        }
    }
}
