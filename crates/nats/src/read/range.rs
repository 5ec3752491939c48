//! Reads a range of any stream: with a consumer, or message by message where the stream refuses one.

use async_nats::jetstream::stream::{RetentionPolicy, Stream};
use rhio_core::subject::Filter;

use super::scan::Scan;
use super::single::get;
use super::{ReadError, Scanned};
use crate::client::Client;
use crate::jetstream::wire::GetRequest;

/// Reads the messages under a filter in order.
pub struct Walk {
    client: Client,
    stream: Stream,
    filter: Filter,
    next: u64,
    last: u64,
    headers_only: bool,
    scan: Option<Scan>,
    /// The stream takes no further consumer.
    singly: bool,
}

impl Walk {
    /// Reads from sequence `first` to `last`. With `headers_only`, payloads may be left out.
    pub(crate) fn new(
        client: &Client,
        stream: &Stream,
        filter: &Filter,
        (first, last): (u64, u64),
        headers_only: bool,
    ) -> Self {
        let singly = matches!(stream.cached_info().config.retention, RetentionPolicy::WorkQueue);
        let (client, stream, filter) = (client.clone(), stream.clone(), filter.clone());
        Self { client, stream, filter, next: first.max(1), last, headers_only, scan: None, singly }
    }

    /// The next message; `None` at the end of the range or of the stream.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn next(&mut self) -> Result<Option<Scanned>, ReadError> {
        if self.next > self.last {
            return Ok(None);
        }
        let message = self.next_message().await?;
        self.next = message.as_ref().map_or(self.next, |message| message.seq + 1);
        Ok(message.filter(|message| message.seq <= self.last))
    }

    /// The payload of the message that was just read; `None` if the server has replaced it with a `Nats-Msg-Size` header.
    pub fn payload<'a>(&self, message: &'a Scanned) -> Option<&'a [u8]> {
        (self.singly || !self.headers_only).then_some(&*message.payload)
    }

    async fn next_message(&mut self) -> Result<Option<Scanned>, ReadError> {
        if self.singly {
            return self.next_single().await;
        }
        if let Some(scan) = &mut self.scan
            && let Some(message) = scan.next().await?
        {
            return Ok(Some(message));
        }
        // A scan ends where the stream ended when it was opened; the stream may have grown since.
        let opening = Scan::open(&self.client, &self.stream, self.filter.as_str(), self.next, self.headers_only);
        let mut scan = match Box::pin(opening).await {
            Err(error) if error.lacks_consumers() => {
                self.singly = true;
                return self.next_single().await;
            }
            opened => opened?,
        };
        let message = scan.next().await?;
        self.scan = message.is_some().then_some(scan);
        Ok(message)
    }

    /// Skips a message whose subject the server cannot report.
    async fn next_single(&mut self) -> Result<Option<Scanned>, ReadError> {
        loop {
            let request = GetRequest { seq: self.next, filter: Some(self.filter.as_str()) };
            match get(&self.client, &self.stream.cached_info().config.name, request).await {
                Err(ReadError::Untold(seq)) => self.next = seq + 1,
                read => return Ok(read?.map(Scanned::from)),
            }
        }
    }
}
