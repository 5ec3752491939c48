//! Reads a range of any stream in order: through a consumer, or with one request for each message where the stream or the
//! account allows no further consumer.

use std::ops::RangeInclusive;

use super::scan::Scan;
use super::single::{get, get_lossy};
use super::{Content, ReadError, ScannedMessage};
use crate::client::Client;
use crate::jetstream::Stream;
use crate::jetstream::types::RetentionPolicy;
use crate::jetstream::wire::GetRequest;

/// What to do with a message that is read singly and whose subject is not UTF-8. A consumer delivers any subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BinarySubjects {
    /// Try direct get, and skip the message if that is unavailable.
    Skip,
    /// Try direct get, and fail with [`ReadError::BinarySubject`] if that is unavailable.
    Fail,
    /// Return the message with an empty subject.
    Empty,
}

#[derive(Clone, Debug)]
pub struct Range {
    filter: String,
    /// The next sequence to read.
    next: u64,
    last: u64,
    content: Content,
    binary_subjects: BinarySubjects,
}

impl Range {
    /// The messages under a filter with these sequences.
    pub fn new(filter: &str, seqs: RangeInclusive<u64>, binary_subjects: BinarySubjects) -> Self {
        let (first, last) = seqs.into_inner();
        Self { filter: filter.to_owned(), next: first.max(1), last, content: Content::WithPayloads, binary_subjects }
    }

    #[must_use]
    pub fn with_content(self, content: Content) -> Self {
        Self { content, ..self }
    }
}

pub struct RangeReader {
    client: Client,
    stream: String,
    range: Range,
    source: Source,
}

enum Source {
    /// One scan, up to the end that the stream had when it was opened.
    Snapshot(Box<Scan>),
    /// A series of scans, until one finds nothing.
    Growing { stream: Stream, scan: Option<Box<Scan>> },
    /// One request for each message.
    Singly,
}

impl RangeReader {
    /// Includes the messages that are stored while it reads. It creates its consumer at the first read, and reads a work queue
    /// singly.
    pub(crate) fn growing(client: &Client, stream: &Stream, range: Range) -> Self {
        let source = match stream.cached_info().config.retention {
            RetentionPolicy::WorkQueue => Source::Singly,
            _ => Source::Growing { stream: stream.clone(), scan: None },
        };
        Self { client: client.clone(), stream: stream.name().to_owned(), range, source }
    }

    /// Creates its consumer now, and may stop where the stream ends now. A work queue refuses that.
    pub(crate) async fn snapshot(client: &Client, stream: &Stream, range: Range) -> Result<Self, ReadError> {
        let source = open_scan(client, stream, &range).await?.map_or(Source::Singly, Source::Snapshot);
        Ok(Self { client: client.clone(), stream: stream.name().to_owned(), range, source })
    }

    /// A snapshot of a stream that is not open yet.
    pub async fn named(client: &Client, stream: &str, range: Range) -> Result<Self, ReadError> {
        Self::snapshot(client, &client.jetstream.get_stream(stream).await?, range).await
    }

    pub fn singly(client: &Client, stream: &str, range: Range) -> Self {
        Self { client: client.clone(), stream: stream.to_owned(), range, source: Source::Singly }
    }

    /// The next message; `None` at the end of the range or of the stream.
    pub async fn next(&mut self) -> Result<Option<ScannedMessage>, ReadError> {
        if self.range.next > self.range.last {
            return Ok(None);
        }
        let Some(message) = self.next_message().await? else { return Ok(None) };
        self.range.next = message.seq + 1;
        Ok((message.seq <= self.range.last).then_some(message))
    }

    /// The payload of the message that was just read; `None` if the server has replaced it with a `Nats-Msg-Size` header.
    pub fn payload<'a>(&self, message: &'a ScannedMessage) -> Option<&'a [u8]> {
        (matches!(self.source, Source::Singly) || self.range.content == Content::WithPayloads)
            .then_some(&*message.payload)
    }

    async fn next_message(&mut self) -> Result<Option<ScannedMessage>, ReadError> {
        match &mut self.source {
            Source::Snapshot(scan) => return scan.next().await,
            Source::Growing { stream, scan: current } => {
                if let Some(scan) = current
                    && let Some(message) = scan.next().await?
                {
                    return Ok(Some(message));
                }
                if let Some(mut scan) = open_scan(&self.client, stream, &self.range).await? {
                    let message = scan.next().await?;
                    *current = message.is_some().then_some(scan);
                    return Ok(message);
                }
                self.source = Source::Singly;
            }
            Source::Singly => {}
        }
        self.next_single().await
    }

    async fn next_single(&mut self) -> Result<Option<ScannedMessage>, ReadError> {
        let range = &mut self.range;
        loop {
            let request = GetRequest { seq: range.next, filter: Some(&range.filter) };
            let read = match range.binary_subjects {
                BinarySubjects::Skip | BinarySubjects::Fail => get(&self.client, &self.stream, request).await,
                BinarySubjects::Empty => get_lossy(&self.client, &self.stream, request).await,
            };
            match read {
                Err(ReadError::BinarySubject(seq)) if range.binary_subjects == BinarySubjects::Skip => {
                    range.next = seq + 1
                }
                read => return Ok(read?.map(ScannedMessage::from)),
            }
        }
    }
}

/// `None` if the stream or the account allows no further consumer.
async fn open_scan(client: &Client, stream: &Stream, range: &Range) -> Result<Option<Box<Scan>>, ReadError> {
    match Box::pin(Scan::new(client, stream, &range.filter, range.next, range.content)).await {
        Err(error) if error.is_consumer_limit() => Ok(None),
        scan => Ok(Some(Box::new(scan?))),
    }
}
