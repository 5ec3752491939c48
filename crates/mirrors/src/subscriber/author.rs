//! The subscriber's side of a session, and its queries. Everything that they return is verified.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::mirrors::capacity::Limits;
use rhio_core::mirrors::span::{SessionId, Span};
use rhio_core::ranges::Ranges;
use rhio_core::wire::CloseCode;
use rhio_nats::mirror::contents::{Digest, Page};
use rhio_net::protocol::mirror::{REQUEST, RESPONSE};
use rhio_net::protocol::service::MIRROR_CONTENTS;
use rhio_net::{Connection, FrameReader, FrameWriter, StreamError, stream};
use rhio_replication::runtime::timeouts::{FRAME_TIMEOUT, IdleTimeout, RESPONSE_TIMEOUT};
use rhio_replication::services::{self, CallError, PeerRequestError, Service};
use rhio_replication::status::{EntryStatus, ErrorCode, Rejection};
use tokio::time::{Instant, timeout};

use crate::context::Context;
use crate::error::Error;
use crate::freshness::Freshness;
use crate::mirror::Mirror;
use crate::queries::{self, Anchor, Answer, Contents, Query, Standing, checksum};
use crate::wire::{self, HEARTBEAT_INTERVAL, MAX_RESPONSE_LEN, Receipt, Report, Request, Response};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub enum Update {
    Report(Box<Report>),
    Span(Span),
}

/// Receives the author's side of a session.
pub struct Updates {
    connection: Connection,
    reader: FrameReader,
    author: PublicKey,
    session: SessionId,
    status: EntryStatus,
    freshness: Arc<Freshness>,
    silence: IdleTimeout,
}

/// Sends the subscriber's side.
pub struct Requests {
    writer: FrameWriter,
    session: SessionId,
}

/// Opens a session, and returns its first report.
pub async fn open(cx: &Context, mirror: &Mirror) -> Result<(Report, Updates, Requests), Error> {
    let author = mirror.author;
    let connecting = timeout(CONNECT_TIMEOUT, cx.replication.links.connect(&author));
    let connection = connecting.await.map_err(|_| Error::Failed(cx.replication.unreachable(&author)))?;
    // A peer that refuses this node closes the connection instead.
    connection.negotiated().await.ok_or_else(|| Error::Failed(cx.replication.not_connected(&author)))?;
    let opening = timeout(RESPONSE_TIMEOUT, stream::open(&connection));
    let (writer, reader) = opening.await.map_err(|_| StreamError::Timeout)??;
    let nonce = nonce();
    let session = SessionId::new(&mirror.stream, nonce);
    let mut requests = Requests { writer, session };
    let with_consumers = !mirror.consumers.is_empty();
    requests.send(&Request::Open { stream: mirror.stream.clone(), nonce, with_consumers }).await?;
    let silence = IdleTimeout::new(2 * HEARTBEAT_INTERVAL, FRAME_TIMEOUT);
    let freshness = Arc::clone(&mirror.freshness);
    let mut updates =
        Updates { connection, reader, author, session, status: mirror.status.clone(), freshness, silence };
    match updates.next().await? {
        Update::Report(report) => Ok((*report, updates, requests)),
        Update::Span(_) => Err(Error::violation("messages that were not requested")),
    }
}

/// It has to be unique, not secret: only the author's own connection can deliver a statement.
fn nonce() -> u128 {
    fastrand::u128(..)
}

impl Updates {
    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<Update, Error> {
        loop {
            let reading = self.reader.next_extension(RESPONSE, MAX_RESPONSE_LEN);
            let payload = self.silence.run(&self.connection, reading).await.ok_or(StreamError::Timeout)??;
            self.resume();
            let payload = payload.ok_or(StreamError::Closed(CloseCode::Done))?;
            self.freshness.hear();
            let response = Response::verify(payload, self.author, self.session);
            match response.map_err(|error| self.reject(Rejection::Signature, Error::from(error)))? {
                Response::Report(report) => return Ok(Update::Report(report)),
                Response::Span(span) => return Ok(Update::Span(span)),
                Response::Failure(reason) => return Err(source_failure(&reason)),
                Response::Heartbeat => {}
            }
        }
    }

    /// Restarts the timeout after a time in which nothing was read.
    pub fn resume(&mut self) {
        self.silence.restart(Instant::now());
    }

    /// Counts invalid data from the author.
    pub fn reject(&self, why: Rejection, error: Error) -> Error {
        if let Error::Failed(diagnostic) = &error {
            self.status.count_rejection(why, diagnostic);
        }
        error
    }
}

impl Requests {
    pub async fn read_after(&mut self, after: u64) -> Result<(), Error> {
        self.send(&Request::Read { after }).await
    }

    pub async fn report_taken(&mut self, through: u64) -> Result<(), Error> {
        self.send(&Request::Taken { through }).await
    }

    pub async fn confirm(&mut self, cx: &Context, receipt: Receipt) -> Result<(), Error> {
        self.send(&Request::Receipt(hex::encode(wire::sign(&cx.replication.key, self.session, receipt)))).await
    }

    async fn send(&mut self, request: &Request) -> Result<(), Error> {
        Ok(self.writer.send_extension(REQUEST, &request.encode()).await?)
    }
}

pub async fn anchor(cx: &Context, mirror: &Mirror, up_to: u64) -> Result<Anchor, Error> {
    match ask(cx, mirror, Query::Anchor { up_to }).await? {
        Answer::Anchor(anchor) => Ok(anchor),
        _ => Err(unexpected()),
    }
}

/// The page ends at or after `from`, unless the stream does.
pub async fn sequences(cx: &Context, mirror: &Mirror, from: u64) -> Result<(Page<Ranges>, Limits), Error> {
    match ask(cx, mirror, Query::Sequences { from }).await? {
        Answer::Sequences { page, limits } if page.through >= from.min(page.state.last) => Ok((page, limits)),
        _ => Err(unexpected()),
    }
}

pub async fn digests(cx: &Context, mirror: &Mirror, from: u64, last: u64) -> Result<Page<Vec<Digest>>, Error> {
    match ask(cx, mirror, Query::Digests { from, last, expected: None }).await? {
        Answer::Digests(page) if (from..=last).contains(&page.through) => Ok(page),
        _ => Err(unexpected()),
    }
}

/// Like [`digests`] for the range of a local page. If the source has the same ones, they do not cross the link.
pub async fn digests_unless_equal(
    cx: &Context,
    mirror: &Mirror,
    from: u64,
    own: &Page<Vec<Digest>>,
) -> Result<Page<Vec<Digest>>, Error> {
    let query = Query::Digests { from, last: own.through, expected: Some(checksum(&own.items)) };
    match ask(cx, mirror, query).await? {
        Answer::Expected(state) => Ok(Page { state, ..own.clone() }),
        Answer::Digests(page) if (from..=own.through).contains(&page.through) => Ok(page),
        _ => Err(unexpected()),
    }
}

/// With `hand_over_at`, a demoted source that ends at this sequence first makes this node its successor.
pub async fn standing(cx: &Context, mirror: &Mirror, hand_over_at: Option<u64>) -> Result<Standing, Error> {
    match ask(cx, mirror, hand_over_at.map_or(Query::Standing, |last| Query::HandOver { last })).await? {
        Answer::Standing(standing) => Ok(*standing),
        _ => Err(unexpected()),
    }
}

async fn ask(cx: &Context, mirror: &Mirror, query: Query) -> Result<Answer, Error> {
    let request = queries::Request { stream: mirror.stream.clone(), nonce: nonce(), query };
    let signed = Contents::call(&cx.replication, &mirror.author, &request).await.map_err(|error| match error {
        CallError::NoResponse(error) => request_error(cx, mirror, &error),
        CallError::Malformed(error) => Error::violation(error),
    })?;
    match wire::verify(signed, mirror.author, SessionId::new(&mirror.stream, request.nonce))? {
        Answer::Failure(reason) => Err(source_failure(&wire::displayable(&reason))),
        answer => Ok(answer),
    }
}

fn request_error(cx: &Context, mirror: &Mirror, error: &PeerRequestError) -> Error {
    Error::Failed(services::diagnose(&cx.replication, &mirror.author, MIRROR_CONTENTS, error))
}

fn source_failure(reason: &str) -> Error {
    Error::failed(ErrorCode::SourceUnavailable, format!("the author cannot read its stream: {reason}"))
}

fn unexpected() -> Error {
    Error::violation("an answer to another query")
}
