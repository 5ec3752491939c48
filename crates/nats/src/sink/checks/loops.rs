//! Keeps replicated messages (records) from flowing back into their source stream while a sink writes them to the
//! destination.
//!
//! A leaf node connection carries a record to every stream that captures its subject; such a second stream is an
//! [`Overlap`]. Before the first write, the guard traces the subjects. Afterwards, and where message tracing is
//! unavailable, it watches for acks of other streams. A stream with the source's name is a *suspect* until a
//! [`SourceCheck`] shows that it is another stream.

use std::time::Duration;

use rhio_core::jetstream::outgoing::Outgoing;
use rhio_core::log::descriptor::Source;
use rhio_core::log::record::Position;
use tokio::task::JoinHandle;

use super::control_line::SHORT_SUBJECT_LEN;
use crate::connection::raw::exchange::AskError;
use crate::jetstream::wire::{ResponseError, Trace, TracedStream};
use crate::sink::acks::{Acks, StreamId};
use crate::sink::destination::Destination;
use crate::sink::error::{Overlap, OverlapKind, SinkError};
use crate::sink::probe::{Probe, mqtt};
use crate::source::readers::has_reader;
use source_check::SourceCheck;

mod source_check;

/// Timeout of a request or trace that crosses a leaf node connection.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of subjects of the first batch that are traced.
const MAX_TRACED: usize = 8;
/// Maximum number of suspects that one sink checks.
const MAX_CLEARED: usize = 1024;

#[derive(Debug, Default)]
pub struct LoopGuard {
    source: Option<Source>,
    is_traced: bool,
    /// Tracing was inconclusive, so the second record has to wait for other streams' acks of the first.
    pub awaits_foreign_acks: bool,
    /// The subject and source position of the last record that requested an ack.
    subject: Vec<u8>,
    position: Position,
    /// The domains whose stream with the source's name is not the source.
    cleared: Vec<String>,
    /// A running [`SourceCheck`]. It is a task because the wait for acks is often cancelled.
    verifying: Option<JoinHandle<Result<String, Overlap>>>,
    found: Option<Overlap>,
}

impl LoopGuard {
    /// Sets the source. Fails if it is the destination itself: it has the same name and creation time, and the author
    /// reads from it. Also fails if the overlap that an `earlier` sink (writing connection) found still exists.
    pub async fn start(
        &mut self,
        destination: &Destination,
        acks: &mut Acks,
        source: Option<&Source>,
        earlier: Option<Overlap>,
    ) -> Result<(), SinkError> {
        self.source = source.cloned();
        if let Some(source) = source
            && source.stream == destination.name()
            && source.created == destination.stream.created()
            && has_reader(&destination.stream, destination.author, &source.filter)
                .await
                .map_err(|error| destination.failed(error))?
        {
            return Err(SinkError::IsSource(destination.name().to_owned()));
        }
        let Some(earlier) = earlier.filter(|earlier| destination.captures(&earlier.subject)) else { return Ok(()) };
        let trace = self.trace(destination, acks, &earlier.subject, earlier.position).await?;
        if trace.is_some_and(|trace| trace.is_complete() && !trace.has_untraced_hops()) {
            return Ok(());
        }
        // The trace is inconclusive, so send a probe, a message that every stream which captures the subject rejects.
        // Count the rejections under the other stream's name. The destination adds one if it has that name too.
        let expected = 1 + usize::from(earlier.other.name == destination.name());
        let subject = destination.publish_subject(&earlier.subject).into_owned();
        let mut pooled = destination.client.pool.checkout().await?;
        let mut probe = Probe::on_idle(&mut pooled, &subject, REQUEST_TIMEOUT);
        let rejections = probe.rejections(&earlier.other.name, expected).await?;
        if rejections.iter().filter(|rejection| **rejection != ResponseError::NoResponders).count() < expected {
            return Ok(());
        }
        if earlier.kind != OverlapKind::Unverified {
            return Err(earlier.into());
        }
        // The user may have been granted the missing permission since.
        self.verify(destination, earlier, None).await
    }

    /// Fails if an overlap was found. Traces the subjects of the first batch, unless MQTT clients would receive the traces.
    pub async fn check_route(
        &mut self,
        destination: &Destination,
        acks: &mut Acks,
        records: &[Outgoing],
    ) -> Result<(), SinkError> {
        if let Some(overlap) = self.found.take() {
            return Err(overlap.into());
        }
        if records.is_empty() || std::mem::replace(&mut self.is_traced, true) {
            return Ok(());
        }
        if Box::pin(mqtt::is_used(&destination.client)).await {
            self.awaits_foreign_acks = true;
            return Ok(());
        }
        let mut traced: Vec<&[u8]> = Vec::new();
        for record in records {
            let subject = &*record.parts.subject;
            let is_long = subject.len() > SHORT_SUBJECT_LEN;
            // Skip a subject that may exceed the server's `max_control_line`, or that may not be written. A trace
            // is a publish too, and an older server delivers it.
            if is_long || traced.contains(&subject) || destination.check_subject(subject).is_err() {
                continue;
            }
            traced.push(subject);
            let trace = Box::pin(self.trace(destination, acks, subject, record.position)).await?;
            // Without a trace, wait only if the destination has a domain, as a leaf node with streams usually does.
            self.awaits_foreign_acks =
                trace.as_ref().map_or(!destination.id.domain.is_empty(), Trace::has_untraced_hops);
            if traced.len() == MAX_TRACED || self.awaits_foreign_acks || !trace.is_some_and(|trace| trace.is_complete())
            {
                break;
            }
        }
        Ok(())
    }

    /// Call it for each record that requests an ack.
    pub fn on_sent(&mut self, record: &Outgoing) {
        self.subject.clear();
        self.subject.extend_from_slice(&record.parts.subject);
        self.position = record.position;
    }

    /// Handles the ack of another stream, which has stored a record as `seq`.
    pub fn on_foreign_ack(&mut self, destination: &Destination, name: &str, domain: &str, seq: u64) {
        if self.verifying.is_some() || self.found.is_some() {
            return;
        }
        if destination.id.is(name, domain) {
            self.found = Some(self.twin(destination, &self.subject, self.position));
        } else if let Some(source) = self.suspected_source(name, domain) {
            let suspect = Overlap {
                other: StreamId { name: name.to_owned(), domain: domain.to_owned() },
                subject: self.subject.clone(),
                position: self.position,
                kind: OverlapKind::Unverified,
            };
            // The suspect ended at `seq - 1` before this write. If that is before the record, it cannot be the source.
            let check = SourceCheck::new(destination, source, suspect, Some(seq.saturating_sub(1)));
            // If the check fails, it reports the subject of the message at `seq`, which is known to reach the suspect.
            self.verifying = Some(tokio::spawn(check.run(Some(seq))));
        }
    }

    /// Whether the next record has to wait for the guard's result.
    pub fn is_pending(&self) -> bool {
        self.awaits_foreign_acks || self.verifying.is_some() || self.found.is_some()
    }

    pub fn is_verifying(&self) -> bool {
        self.verifying.is_some()
    }

    /// Waits for the running check of a suspect. Never returns if there is none. Cancel-safe.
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

    /// Fails if an overlap was found. A queue first gets all its acks: once workers have consumed the records in flight, the
    /// next sink could not find them.
    pub fn fail_on_overlap(&self, destination: &Destination, acks: &Acks) -> Result<(), SinkError> {
        match &self.found {
            Some(overlap) if !destination.capabilities.is_queue || acks.is_idle() => Err(overlap.clone().into()),
            _ => Ok(()),
        }
    }

    /// Traces a subject and checks the streams that it reaches. `None` if tracing is unavailable. A trace `is_complete`
    /// if every server on its path has reported. Untraced hops lead to another account or to a server without tracing.
    async fn trace(
        &mut self,
        destination: &Destination,
        acks: &mut Acks,
        subject: &[u8],
        position: Position,
    ) -> Result<Option<Trace>, SinkError> {
        let publish_subject = destination.publish_subject(subject);
        let mut pooled = destination.client.pool.checkout().await?;
        // The closure never ends the trace early, so it runs until it is complete or times out.
        let trace = match Probe::on_idle(&mut pooled, &publish_subject, REQUEST_TIMEOUT).trace(|_| false).await {
            Ok(Some(trace)) => trace,
            // The write will report what is wrong with the subject.
            Ok(None) | Err(AskError::Denied(_) | AskError::Write(_)) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        drop(pooled);
        let (same_id, others): (Vec<_>, Vec<_>) =
            trace.streams().iter().partition(|stream| destination.id.is(&stream.name, &stream.domain));
        // Within one cluster, a trace can briefly reach both an old and a new leader.
        if let [first, rest @ ..] = &same_id[..]
            && rest.iter().any(|other| other.cluster.is_empty() || other.cluster != first.cluster)
        {
            return Err(self.twin(destination, subject, position).into());
        }
        for TracedStream { name, domain, last, .. } in others {
            if !same_id.is_empty() {
                acks.add_other_stream(name);
            }
            let other = StreamId { name: name.clone(), domain: domain.clone() };
            let suspect = Overlap { other, subject: subject.to_vec(), position, kind: OverlapKind::Unverified };
            self.verify(destination, suspect, *last).await?;
        }
        Ok(Some(trace))
    }

    /// Fails if the other stream is the source, or may be. `last_seq` is its last sequence, if known.
    async fn verify(
        &mut self,
        destination: &Destination,
        suspect: Overlap,
        last_seq: Option<u64>,
    ) -> Result<(), SinkError> {
        let Some(source) = self.suspected_source(&suspect.other.name, &suspect.other.domain) else { return Ok(()) };
        let domain = SourceCheck::new(destination, source, suspect, last_seq).run(None).await?;
        self.cleared.push(domain);
        Ok(())
    }

    /// The source, if this stream has its name and is not cleared yet.
    fn suspected_source(&self, name: &str, domain: &str) -> Option<&Source> {
        let is_new = self.cleared.len() < MAX_CLEARED && !self.cleared.iter().any(|cleared| cleared == domain);
        self.source.as_ref().filter(|source| source.stream == name && is_new)
    }

    /// The overlap with a second stream that has the destination's name and domain.
    fn twin(&self, destination: &Destination, subject: &[u8], position: Position) -> Overlap {
        let has_source_name = self.source.as_ref().is_some_and(|source| source.stream == destination.name());
        let kind = OverlapKind::SameName { has_source_name };
        Overlap { other: destination.id.clone(), subject: subject.to_vec(), position, kind }
    }
}
