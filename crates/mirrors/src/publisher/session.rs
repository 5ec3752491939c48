//! Serves one subscriber's session: reports the stream whenever it changes, and sends its messages as signed spans.

use std::time::SystemTime;

use bytes::Bytes;
use futures_util::future::{BoxFuture, OptionFuture};
use rhio_core::id::PublicKey;
use rhio_core::log::record::{CanonicalRecord, SourceRecord};
use rhio_core::mirrors::span::{Bounds, SessionId};
use rhio_core::wire::CloseCode;
use rhio_nats::consumers::ConsumerSnapshot;
use rhio_nats::mirror::reader::{Reader, Run};
use rhio_nats::mirror::stream::{self, Description};
use rhio_nats::read::ScannedMessage;
use rhio_net::protocol::mirror::{REQUEST, RESPONSE};
use rhio_net::{FrameReader, FrameWriter, Incoming, StreamError};
use rhio_replication::runtime::timeouts::{RESPONSE_TIMEOUT, within};
use rhio_replication::server::{CATCH_UP_PRIORITY, LIVE_PRIORITY};
use rhio_replication::session_error::SessionError;
use rhio_replication::status::{Count, ErrorCode};
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use super::source;
use super::window::Window;
use crate::context::Context;
use crate::error::Error;
use crate::publication::Publication;
use crate::settings;
use crate::wire::{self, Consumers, Encoder, HEARTBEAT_INTERVAL, MAX_REQUEST_LEN, Report, Request, Role};

/// Why a session ends.
enum End {
    Peer(SessionError),
    /// The subscriber is told, and reports it.
    Source(Error),
}

impl From<StreamError> for End {
    fn from(error: StreamError) -> Self {
        Self::Peer(error.into())
    }
}

fn of_source(error: impl Into<Error>) -> End {
    End::Source(error.into())
}

pub fn serve(cx: &Context, mut incoming: Incoming) -> BoxFuture<'_, Result<(), SessionError>> {
    Box::pin(async move {
        let outcome = serve_open(cx, &mut incoming).await;
        incoming.close(outcome.as_ref().err().map(SessionError::code)).await;
        outcome
    })
}

async fn serve_open(cx: &Context, incoming: &mut Incoming) -> Result<(), SessionError> {
    let Incoming { peer, reader, writer, .. } = incoming;
    let opening = within::<_, SessionError>(RESPONSE_TIMEOUT, receive(reader)).await?;
    let Request::Open { stream, nonce, with_consumers } = opening else { return Err(StreamError::Unexpected.into()) };
    // The refusal does not disclose whether the stream exists.
    let publication = cx.registry.readable(&stream, peer).ok_or(SessionError::Refused(CloseCode::Refused))?;
    let _reading = publication.access_list.register(*peer, None);
    publication.withdraw(peer);
    let mut session = Session {
        cx,
        publication: &publication,
        peer: *peer,
        encoder: Encoder { key: &cx.replication.key, session: SessionId::new(&stream, nonce) },
        writer,
        with_consumers,
        source: Description::default(),
        described_at: SystemTime::UNIX_EPOCH,
        role: Role::default(),
        reported: None,
        reader: None,
        window: Window::new(&cx.in_flight),
        has_read: false,
        sent_at: Instant::now(),
    };
    match publication.stop.run_until_cancelled(session.run(reader)).await {
        None => Err(SessionError::Refused(CloseCode::Unavailable)),
        Some(Err(End::Peer(error))) => Err(error),
        Some(Err(End::Source(error))) => {
            debug!(parent: publication.status.span(), %error, "failed to read the stream for a mirror");
            Ok(session.writer.send_extension(RESPONSE, &Encoder::failure(&error.to_string())).await?)
        }
    }
}

/// Cancel-safe.
async fn receive(reader: &mut FrameReader) -> Result<Request, StreamError> {
    let payload = reader.next_extension(REQUEST, MAX_REQUEST_LEN).await?;
    Ok(Request::decode(&payload.ok_or(StreamError::Closed(CloseCode::Done))?)?)
}

struct Session<'a> {
    cx: &'a Context,
    publication: &'a Publication,
    peer: PublicKey,
    encoder: Encoder<'a>,
    writer: &'a mut FrameWriter,
    with_consumers: bool,
    /// As it was last described.
    source: Description,
    described_at: SystemTime,
    role: Role,
    reported: Option<Report>,
    /// `None` until the subscriber asks for messages.
    reader: Option<Reader>,
    window: Window<'a>,
    /// A message was read since the last check, or the window was closed at that.
    has_read: bool,
    sent_at: Instant,
}

impl Session<'_> {
    async fn run(&mut self, requests: &mut FrameReader) -> Result<!, End> {
        let mut rounds = self.publication.round.subscribe();
        let mut next_check = Instant::now();
        self.writer.set_priority(LIVE_PRIORITY);
        loop {
            tokio::select! {
                biased;
                () = sleep_until(next_check) => {
                    let round = *rounds.borrow_and_update();
                    self.check(round).await?;
                    next_check = Instant::now() + self.cx.check_interval();
                }
                _ = rounds.changed() => next_check = Instant::now(),
                request = receive(requests) => self.handle(request?).await?,
                Some(ready) = OptionFuture::from(self.reader.as_mut().map(Reader::ready)), if self.window.is_open() => {
                    ready.map_err(of_source)?;
                    self.read().await?;
                }
            }
        }
    }

    async fn handle(&mut self, request: Request) -> Result<(), End> {
        match request {
            Request::Read { after } if self.reader.is_none() && self.reported.is_some() && after < i64::MAX as u64 => {
                let _starting = self.cx.starts.acquire(&self.publication.status).await;
                let opening = Reader::open(&self.cx.client, &self.publication.stream, &self.source, after);
                self.reader = Some(Box::pin(opening).await.map_err(of_source)?);
            }
            Request::Taken { through } => self.window.taken(through),
            Request::Receipt(signed) => {
                let raw = hex::decode(signed).map_err(|_| StreamError::Unexpected)?;
                let receipt = wire::verify(raw.into(), self.peer, self.encoder.session);
                self.publication.confirm(self.peer, receipt.map_err(|_| StreamError::Unexpected)?);
                self.publication.measure_backlog(self.peer, &self.source.state, self.described_at);
            }
            Request::Open { .. } | Request::Read { .. } => return Err(StreamError::Unexpected.into()),
        }
        Ok(())
    }

    /// Reports what has changed, and sends the gap at the end of an idle stream.
    async fn check(&mut self, round: u64) -> Result<(), End> {
        self.require_access()?;
        self.describe().await?;
        let is_blocked = !self.window.is_open();
        if !std::mem::replace(&mut self.has_read, is_blocked)
            && !is_blocked
            && let Some(reader) = &mut self.reader
            && let Some(gap) = Box::pin(reader.read_gap(&self.source.state)).await.map_err(of_source)?
        {
            self.send_run(gap).await?;
        }
        let consumers = Box::pin(self.consumers()).await;
        self.report(round, consumers).await?;
        if self.sent_at.elapsed() >= HEARTBEAT_INTERVAL {
            self.send(Encoder::HEARTBEAT).await?;
        }
        Ok(())
    }

    async fn describe(&mut self) -> Result<(), End> {
        let described = stream::describe(&self.cx.client, &self.publication.stream).await.map_err(of_source)?;
        let (source, role) = source::view(self.cx, described, &self.peer).await.map_err(of_source)?;
        if self.reported.is_some() && source.state.created != self.source.state.created {
            return Err(of_source(Error::Restart("the stream was restored or re-created")));
        }
        if let Some(reader) = &self.reader {
            reader.check(&source.state).map_err(of_source)?;
        }
        self.described_at = SystemTime::now();
        self.publication.measure_backlog(self.peer, &source.state, self.described_at);
        self.source = source;
        self.role = role;
        Ok(())
    }

    async fn consumers(&self) -> Consumers {
        if !self.with_consumers || self.publication.consumers_for(&self.peer).is_empty() || self.source.consumers == 0 {
            return Consumers::default();
        }
        let shared = source::shared_consumers(self.cx, self.publication, &self.peer).await;
        // The other counters change with each pull, and would cause a report.
        let position = |consumer: ConsumerSnapshot| ConsumerSnapshot {
            ack_floor: consumer.floor(),
            delivered: consumer.floor(),
            name: consumer.name,
            config: consumer.config,
            ..ConsumerSnapshot::default()
        };
        Consumers { listed: shared.listed.into_iter().map(position).collect(), ..shared }
    }

    async fn report(&mut self, round: u64, consumers: Consumers) -> Result<(), End> {
        let Description { state, config, .. } = self.source.clone();
        let report = Report { round, state, config, consumers, role: self.role };
        if self.reported.as_ref() != Some(&report) {
            self.send(self.encoder.report(report.clone())).await?;
            self.reported = Some(report);
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<(), End> {
        let Some(reader) = &mut self.reader else { return Ok(()) };
        let Some(run) = reader.read().await.map_err(of_source)? else { return Ok(()) };
        self.has_read = true;
        self.send_run(run).await
    }

    async fn send_run(&mut self, run: Run) -> Result<(), End> {
        let Run { after, through, pending, messages } = run;
        let may_evict = !messages.is_empty() && Box::pin(self.may_evict()).await?;
        let records = messages.iter().map(record).collect::<Result<Vec<_>, _>>().map_err(End::Source)?;
        drop(messages);
        let bytes = records.iter().map(|it| it.record.as_bytes().len() as u64).sum();
        let count = Count { messages: records.len() as u64, bytes };
        let encoded = self.encoder.span(Bounds { after, through, pending, may_evict }, &records);
        drop(records);
        self.writer.set_priority(if pending == 0 { LIVE_PRIORITY } else { CATCH_UP_PRIORITY });
        self.window.sent(through, encoded.len());
        self.send(encoded).await?;
        let status = &self.publication.status;
        status.count_operation();
        status.count_done(count);
        status.count_sent(count);
        Ok(())
    }

    /// Decides from a state that is newer than the messages that were just read. A raised limit is reported before them.
    async fn may_evict(&mut self) -> Result<bool, End> {
        if !settings::limits(&self.source).are_near(&self.source.state) {
            return Ok(false);
        }
        self.describe().await?;
        if let Some(last) = self.reported.as_ref().filter(|last| last.config != self.source.config) {
            self.report(last.round, last.consumers.clone()).await?;
        }
        Ok(settings::may_evict(&self.source))
    }

    fn require_access(&self) -> Result<(), End> {
        let is_admitted = self.publication.access_list.admits(&self.peer);
        if is_admitted { Ok(()) } else { Err(End::Peer(SessionError::Refused(CloseCode::Refused))) }
    }

    async fn send(&mut self, encoded: Bytes) -> Result<(), End> {
        self.require_access()?;
        let payload = wire::compress(encoded, self.writer.effort());
        self.writer.send_extension(RESPONSE, &payload).await?;
        self.sent_at = Instant::now();
        Ok(())
    }
}

fn record(message: &ScannedMessage) -> Result<SourceRecord, Error> {
    match CanonicalRecord::encode(&message.subject, &message.headers, &message.payload) {
        Ok(record) => Ok(SourceRecord { position: message.position(), record }),
        Err(error) => {
            let reason = format!("cannot mirror message {}: {error}; delete it at the source", message.seq);
            Err(Error::failed(ErrorCode::Unreplicable, reason))
        }
    }
}
