//! Keeps records from flowing back into the stream that they were read from.
//!
//! A leaf node connection carries a record to every stream that captures its subject. Before its first write a sink traces
//! the subjects; later, and where there are no traces, it watches for acks of other streams. One with the name of the source
//! stream is asked whether it is that stream.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::log::descriptor::Source;
use rhio_core::log::record::Position;
use rhio_core::messages::subscriber::applier::Outgoing;
use serde::Deserialize;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout_at};

use super::acks::StreamId;
use super::lines::SHORT;
use super::probe::Probe;
use super::{Sink, SinkError, mqtt};
use crate::client::Client;
use crate::raw::exchange::AskError;
use crate::raw::js::{AnswerError, Api, GetRequest, Reached, Single, Trace};
use crate::raw::parse::Message;
use crate::source::readers::is_read_by;

/// How long a server behind a leaf node connection may take to answer.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the second record waits for other streams' acks of the first, where there are no traces.
const LINGER: Duration = Duration::from_millis(500);
/// Subjects of the first batch that are traced, at most.
const MAX_TRACED: usize = 8;
/// Streams with the source's name that a sink verifies, at most.
const MAX_CLEARED: usize = 1024;

/// A second stream captures the records, so that they must not be written.
#[derive(Clone, Debug)]
pub struct Overlap {
    other: StreamId,
    /// A subject that it captures.
    subject: Vec<u8>,
    /// A record of the source stream.
    position: Position,
    kind: Kind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// It is the source stream.
    Source,
    /// It has the source's name and enough messages, and can't be asked.
    Unverified,
    /// It has the destination's name and domain, so their acks look the same.
    Twin { has_source_name: bool },
}

impl Overlap {
    /// Whether the second stream is the source stream, or may be.
    pub fn is_loop(&self) -> bool {
        self.kind != Kind::Twin { has_source_name: false }
    }
}

impl fmt::Display for Overlap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (StreamId { name, domain }, subject) = (&self.other, String::from_utf8_lossy(&self.subject));
        let place = if domain.is_empty() { String::new() } else { format!(" in JetStream domain '{domain}'") };
        let fix = "add the subjects to 'deny_exports' of the leaf node's remote";
        write!(f, "a write to '{subject:.200}' also reaches ")?;
        match self.kind {
            Kind::Source => write!(f, "its source, stream '{name}'{place}, over a leaf node connection; {fix}"),
            Kind::Unverified => write!(
                f,
                "stream '{name}'{place}, which may be its source; {fix}, or, if it is another stream, let rhio's user \
                 request STREAM.INFO and STREAM.MSG.GET of it through that server's JetStream domain"
            ),
            Kind::Twin { .. } => write!(
                f,
                "a second stream '{name}'{place}, whose acks look like the destination's; {fix}, or, if it is not the \
                 source, give the two NATS systems different JetStream domains"
            ),
        }
    }
}

impl std::error::Error for Overlap {}

/// What a sink knows of loops.
#[derive(Debug, Default)]
pub(super) struct Guard {
    source: Option<Source>,
    is_traced: bool,
    lingers: bool,
    /// The last record that asked for an ack.
    subject: Vec<u8>,
    position: Position,
    /// Domains whose stream of the source's name is another stream.
    cleared: Vec<String>,
    /// A task, because the wait for acks is cancelled all the time.
    verifying: Option<JoinHandle<Result<String, Overlap>>>,
    found: Option<Overlap>,
}

impl Guard {
    /// Notes a record that asks for an ack.
    pub fn send(&mut self, record: &Outgoing) {
        self.subject.clear();
        self.subject.extend_from_slice(&record.parts.subject);
        self.position = record.position;
    }

    /// Whether the next record has to wait for [`Sink::check_acks`].
    pub fn is_pending(&self) -> bool {
        self.lingers || self.verifying.is_some() || self.found.is_some()
    }

    /// Waits for the verdict on a stream; for ever if none is being verified. Cancel-safe.
    pub async fn verified(&mut self) {
        let Some(verifying) = &mut self.verifying else { return std::future::pending().await };
        match verifying.await {
            Ok(Ok(domain)) => self.cleared.push(domain),
            Ok(Err(overlap)) => self.found = Some(overlap),
            // The runtime is shutting down.
            Err(_) => {}
        }
        self.verifying = None;
    }

    fn suspects(&self, name: &str, domain: &str) -> Option<&Source> {
        let is_new = self.cleared.len() < MAX_CLEARED && !self.cleared.iter().any(|cleared| cleared == domain);
        self.source.as_ref().filter(|source| source.stream == name && is_new)
    }
}

impl Sink {
    /// Names the stream that the records come from. `earlier`: what stopped an earlier sink.
    ///
    /// # Errors
    /// When that still holds, which is found out without a write, or the source is this very stream.
    pub async fn guard(&mut self, source: Option<&Source>, earlier: Option<Overlap>) -> Result<(), SinkError> {
        self.guard.source = source.cloned();
        if let Some(source) = source.filter(|source| source.stream == self.name && source.created == self.created)
            && is_read_by(&self.stream, self.author, &source.filter).await.map_err(|error| self.failed(error))?
        {
            return Err(SinkError::IsSource(self.name.clone()));
        }
        let Some(earlier) = earlier else { return Ok(()) };
        let Overlap { other, subject, position, .. } = &earlier;
        if self.trace(subject, *position).await?.is_some_and(|trace| trace.is_complete() && !trace.is_cut()) {
            return Ok(());
        }
        let (count, subject) = (1 + usize::from(other.name == self.name), self.wire(subject).into_owned());
        let mut lent = self.client.pool.lend().await?;
        let refusals = Probe::alone(lent.exchange()?, &subject, REQUEST_TIMEOUT).refusals(&other.name, count).await?;
        if refusals.iter().filter(|refusal| **refusal != AnswerError::Nobody).count() < count {
            return Ok(());
        }
        if earlier.kind != Kind::Unverified {
            return Err(SinkError::Overlap(Box::new(earlier)));
        }
        // The user may have got the permission since.
        self.verify(earlier, None).await
    }

    /// To be called before each batch is written. Traces the subjects of the first one, unless MQTT clients would receive that.
    ///
    /// # Errors
    /// When the records would also reach their source stream, or the connection is gone.
    pub async fn check_route(&mut self, records: &[Outgoing]) -> Result<(), SinkError> {
        if let Some(overlap) = self.guard.found.take() {
            return Err(SinkError::Overlap(Box::new(overlap)));
        }
        if records.is_empty() || std::mem::replace(&mut self.guard.is_traced, true) {
            return Ok(());
        }
        if Box::pin(mqtt::is_used(&self.client)).await {
            self.guard.lingers = true;
            return Ok(());
        }
        let mut traced: Vec<&[u8]> = Vec::new();
        for record in records {
            let subject = &*record.parts.subject;
            if subject.len() > SHORT || traced.contains(&subject) || self.rights.forbid(&self.wire(subject)).is_some() {
                continue;
            }
            traced.push(subject);
            let trace = Box::pin(self.trace(subject, record.position)).await?;
            // Leaf nodes with streams of their own have a domain as a rule; other servers need not wait.
            self.guard.lingers = trace.as_ref().map_or(!self.acks.own().domain.is_empty(), Trace::is_cut);
            if traced.len() == MAX_TRACED || self.guard.lingers || !trace.is_some_and(|trace| trace.is_complete()) {
                break;
            }
        }
        Ok(())
    }

    /// Traces a subject, and judges the streams that it reaches. `None` where there are no traces.
    async fn trace(&mut self, subject: &[u8], position: Position) -> Result<Option<Trace>, SinkError> {
        let (wire, mut lent) = (self.wire(subject), self.client.pool.lend().await?);
        let trace = match Probe::alone(lent.exchange()?, &wire, REQUEST_TIMEOUT).trace(|_| false).await {
            Ok(Some(trace)) => trace,
            // The write reports what is wrong with the subject.
            Ok(None) | Err(AskError::Denied(_) | AskError::Write(_)) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        drop(lent);
        let own = self.acks.own().clone();
        let is_own = |stream: &&Reached| stream.name == own.name && stream.domain == own.domain;
        let (alike, others): (Vec<_>, Vec<_>) = trace.streams().iter().partition(is_own);
        // Within a cluster, an old and a new leader may both be reached for a moment.
        if let [first, rest @ ..] = &alike[..]
            && rest.iter().any(|other| other.cluster.is_empty() || other.cluster != first.cluster)
        {
            return Err(SinkError::Overlap(Box::new(self.twin(subject, position))));
        }
        for Reached { name, domain, last, .. } in others {
            if !alike.is_empty() {
                self.acks.note_neighbour(name);
            }
            let other = StreamId { name: name.clone(), domain: domain.clone() };
            self.verify(Overlap { other, subject: subject.to_vec(), position, kind: Kind::Unverified }, *last).await?;
        }
        Ok(Some(trace))
    }

    async fn verify(&mut self, suspect: Overlap, last: Option<u64>) -> Result<(), SinkError> {
        let Some(source) = self.guard.suspects(&suspect.other.name, &suspect.other.domain) else { return Ok(()) };
        let verdict = self.inquiry(source, suspect, last).run(None).await;
        self.guard.cleared.push(verdict.map_err(|overlap| SinkError::Overlap(Box::new(overlap)))?);
        Ok(())
    }

    /// Takes note that another stream has stored a record as `seq`.
    pub(super) fn note_foreign_ack(&mut self, name: &str, domain: &str, seq: u64) {
        let guard = &self.guard;
        if guard.verifying.is_some() || guard.found.is_some() {
            return;
        }
        if name == self.name && domain == self.acks.own().domain {
            self.guard.found = Some(self.twin(&guard.subject, guard.position));
        } else if let Some(source) = guard.suspects(name, domain) {
            let other = StreamId { name: name.to_owned(), domain: domain.to_owned() };
            let (subject, position) = (guard.subject.clone(), guard.position);
            let suspect = Overlap { other, subject, position, kind: Kind::Unverified };
            let inquiry = self.inquiry(source, suspect, Some(seq.saturating_sub(1)));
            self.guard.verifying = Some(tokio::spawn(inquiry.run(Some(seq))));
        }
    }

    /// Waits until it is known whether the records so far have reached their source stream.
    pub(super) async fn check_acks(&mut self) -> Result<(), SinkError> {
        if self.guard.lingers && self.is_proven() {
            let deadline = Instant::now() + LINGER;
            while self.guard.verifying.is_none()
                && let Ok(incoming) = timeout_at(deadline, self.exchange.reader.next()).await
            {
                self.take(incoming?)?;
            }
            self.guard.lingers = false;
        }
        if self.guard.verifying.is_some() {
            self.guard.verified().await;
        }
        self.stop_at_overlap()
    }

    /// Fails if an overlap was found, and this is a place to stop. Where workers consume the stream, the next sink could not
    /// find what is in flight now.
    pub(super) fn stop_at_overlap(&self) -> Result<(), SinkError> {
        match &self.guard.found {
            Some(overlap) if !self.capabilities.is_queue || self.acks.is_idle() => {
                Err(SinkError::Overlap(Box::new(overlap.clone())))
            }
            _ => Ok(()),
        }
    }

    fn twin(&self, subject: &[u8], position: Position) -> Overlap {
        let has_source_name = self.guard.source.as_ref().is_some_and(|source| source.stream == self.name);
        let (other, kind) = (self.acks.own().clone(), Kind::Twin { has_source_name });
        Overlap { other, subject: subject.to_vec(), position, kind }
    }

    fn inquiry(&self, source: &Source, suspect: Overlap, last: Option<u64>) -> Inquiry {
        let (domain, own) = (suspect.other.domain.as_str(), self.acks.own().domain.as_str());
        // Without a domain of its own, a JetStream is reached only through its own servers.
        let api = match domain {
            _ if domain == own => None,
            "" => self.client.is_far().then(|| Api::of(None)),
            domain => Some(Api::of(Some(domain))),
        };
        Inquiry { client: self.client.clone(), api, created: source.created, suspect, last }
    }
}

/// Finds out whether a stream with the source's name is the source.
struct Inquiry {
    client: Client,
    /// Where it can be asked.
    api: Option<Api>,
    /// When the source was created.
    created: u64,
    suspect: Overlap,
    /// The last sequence number that it had.
    last: Option<u64>,
}

#[derive(Deserialize)]
struct Created {
    created: String,
}

impl Inquiry {
    /// Returns its domain if it is another stream. `copy`: where it has stored a record.
    async fn run(mut self, copy: Option<u64>) -> Result<String, Overlap> {
        let position = self.suspect.position;
        if self.last.is_some_and(|last| last < position.seq.0) {
            return Ok(self.suspect.other.domain);
        }
        let (created, original) = tokio::join!(self.created(), self.message(position.seq.0));
        // Restores and edits change the time of creation, and the message may be gone.
        if created == Some(self.created) || matches!(&original, Some(Some(message)) if message.time == position.time) {
            self.suspect.kind = Kind::Source;
        } else if matches!((created, original), (_, Some(Some(_))) | (Some(_), Some(None))) {
            return Ok(self.suspect.other.domain);
        }
        // The link may carry only some of the subjects.
        if let Some(seq) = copy
            && let Some(Some(Single { subject: Ok(subject), .. })) = self.message(seq).await
        {
            self.suspect.subject = subject;
        }
        Err(self.suspect)
    }

    async fn created(&self) -> Option<u64> {
        let subject = self.api.as_ref()?.subject(&format!("STREAM.INFO.{}", self.suspect.other.name));
        let info: Created = serde_json::from_slice(self.ask(&subject, Bytes::new()).await?.payload()).ok()?;
        OffsetDateTime::parse(&info.created, &Rfc3339).ok()?.unix_timestamp_nanos().try_into().ok()
    }

    /// `None` without an answer, `Some(None)` when it has no such message.
    async fn message(&self, seq: u64) -> Option<Option<Single>> {
        let subject = self.api.as_ref()?.get(&self.suspect.other.name);
        Single::read(&self.ask(&subject, GetRequest { seq, filter: None }.json().into()).await?).ok()
    }

    async fn ask(&self, subject: &str, request: Bytes) -> Option<Message> {
        self.client.pool.lend().await.ok()?.exchange().ok()?.ask(subject, request, REQUEST_TIMEOUT).await.ok()
    }
}
