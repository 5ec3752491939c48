//! Lets [`rhio_core::seal::find_log`] look at the state stream, the source's stream and the readers.

use std::time::Duration;

use rhio_core::charter::Offer;
use rhio_core::id::{LogId, OpSeq, PublicKey, SourceSeq};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::operation::Head;
use rhio_core::log::session::Mismatch;
use rhio_core::record::Position;
use rhio_core::seal::{self, Answer, Given, Holder, KnownLog, Origin, OwnLog, OwnLogs, SourceEnd, Tail, Unsettled};
use rhio_core::wire::{Frame, Pull};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use crate::node::{Node, now_micros};
use rhio_nats::source::{SourceError, SourceStream};
use rhio_nats::state::{LogSubject, StateError};
use rhio_net::connection::Connection;
use rhio_net::stream::{self, FrameReader, FrameWriter, StreamError};

use super::publication::Publication;
use super::seal_error::{Doubt, SealError};

pub use rhio_core::seal::Writable as Recovered;

/// How long readers have to answer before the log is closed rather than continued.
const GRACE: Duration = Duration::from_secs(5);
/// How long a reader that answers may take to send its next operation.
const NEXT: Duration = Duration::from_secs(20);
/// How long one may take to show what it says to hold. It reads its whole copy for that, and meanwhile sealing goes on.
const SHOW: Duration = Duration::from_secs(600);

/// Finds the log to continue, or begins one.
///
/// # Errors
/// When NATS does not answer.
pub async fn find_log(
    node: &Node,
    publication: &Publication,
    source: &SourceStream,
    doubt: Doubt,
) -> Result<Recovered, SealError> {
    let about = Source { stream: publication.stream.clone(), created: source.id(), filter: publication.filter.clone() };
    let max_closed = if doubt == Doubt::Outgrown { 0 } else { seal::MAX_CLOSED };
    let doubt = match doubt {
        Doubt::None | Doubt::Outgrown => None,
        Doubt::Behind => Some(Mismatch::Behind),
        Doubt::Diverged => Some(Mismatch::Diverged),
    };
    let wanted = seal::WantedLog { author: node.me, about, doubt, now: now_micros() / 1000, max_closed };
    let logs = Logs { node, publication, server: node.keeper() };
    let found = seal::find_log(&logs, &SourceStreamEnd(source), &wanted).await?;
    let (status, log) = (&publication.status, found.descriptor.id());
    match found.origin {
        Origin::Continued => {}
        Origin::Spare => debug!(parent: status.span(), log = %log.short(), "resuming log"),
        Origin::Begun(Unsettled::First) => {
            info!(
                parent: status.span(),
                code = "log_started",
                log = %log.short(),
                "started a new signed log of the source stream"
            )
        }
        Origin::Begun(Unsettled::SourceForgot) => {
            warn!(
                parent: status.span(),
                code = "source_lost_messages",
                after = %found.after.seq,
                "source stream lost messages that were already signed; starting a new log; check whether NATS \
                 crashed or was restored from a backup"
            )
        }
        Origin::Begun(Unsettled::ReaderSilent) => {
            warn!(
                parent: status.span(),
                code = "log_restarted_unconfirmed",
                "NATS restarted and not every subscriber could confirm its position; starting a new log; no action \
                 needed"
            )
        }
        Origin::Begun(Unsettled::Outgrown) => {
            info!(
                parent: status.span(),
                code = "log_compacted",
                "signed log lists far more messages than the source stream retains; starting a new log to free \
                 space"
            )
        }
    }
    Ok(found)
}

/// This node's logs in its state stream, and the readers of one publication.
struct Logs<'a> {
    node: &'a Node,
    publication: &'a Publication,
    /// Who vouched for the state stream when recovery began.
    server: String,
}

impl OwnLogs for Logs<'_> {
    type Error = SealError;

    async fn descriptors(&self) -> Result<Vec<LogDescriptor>, SealError> {
        Ok(self.node.state.descriptors(self.node.me).await?)
    }

    async fn end(&self, log: &LogDescriptor) -> Result<Option<(Tail, u64)>, SealError> {
        let state = &self.node.state;
        let Some(last) = state.last(&state.own(log.id())).await? else { return Ok(None) };
        Ok(last.operations(state)?.last().map(|operation| (Tail::after(operation), last.seq)))
    }

    async fn noted(&self, log: LogId) -> Result<Option<Position>, SealError> {
        let noted = self.node.state.noted_server(log).await?;
        Ok(noted.filter(|(server, _)| *server == self.server).map(|(_, after)| after))
    }

    async fn note(&self, log: LogId, after: Position) -> Result<(), SealError> {
        self.node.state.note_server(log, &self.server, after).await?;
        failpoint::hit("server-noted");
        Ok(())
    }

    async fn describe(&self, log: &LogDescriptor) -> Result<(), SealError> {
        self.node.state.put_descriptor(log).await?;
        failpoint::hit("log-described");
        Ok(())
    }

    async fn forget(&self, log: &LogDescriptor) -> Result<(), SealError> {
        Ok(self.node.state.forget(log, &self.node.state.own(log.id()), None).await?)
    }

    async fn take_back(&self, log: &mut KnownLog) -> Result<bool, SealError> {
        take_back(self.node, self.publication, log).await
    }
}

/// Whether somebody may have read this until lately who may not any more.
async fn has_struck_off(node: &Node, publication: &Publication) -> bool {
    let (stream, filter) = (publication.stream.clone(), publication.filter.clone());
    if tokio::time::timeout(GRACE, node.charters.loaded()).await.is_err() {
        return true;
    }
    let said = node.charters.get(node.me, Offer::Messages { stream, filter }.name());
    said.is_some_and(|charter| !charter.said().admission.is_kept_by(&publication.readership.rule()))
}

/// Asks every reader for operations that this node signed and forgot, and appends them again. Returns whether every
/// reader has answered.
pub(super) async fn take_back(node: &Node, publication: &Publication, log: &mut KnownLog) -> Result<bool, SealError> {
    let readers: Vec<PublicKey> =
        node.links.known().into_iter().filter(|peer| *peer != node.me && publication.readership.admits(peer)).collect();
    // Readers that are not listed can't be asked, nor those that were struck off since: they may hold what is forgotten here.
    let mut all = !publication.readership.is_open() && !has_struck_off(node, publication).await;
    let links: Vec<_> = futures_util::future::join_all(
        readers
            .iter()
            .map(|peer| async move { (*peer, tokio::time::timeout(GRACE, node.links.reach(peer)).await.ok()) }),
    )
    .await;
    let begun = Instant::now();
    // Each of them holds still until its stream is dropped.
    let mut asked = Vec::new();
    for (peer, connection) in links {
        let answered = match connection {
            Some(connection) => {
                let mut reader = AskedReader { connection, stream: None, patience: NEXT };
                let answered = ask(node, log, peer, &mut reader).await?;
                asked.push(reader);
                answered
            }
            None => false,
        };
        if !answered {
            info!(
                parent: publication.status.span(),
                code = "recovery_peer_unreachable",
                peer = %peer,
                "subscriber did not report its log position during recovery; continuing without it"
            );
        }
        all &= answered;
    }
    Ok(all && begun.elapsed() < seal::HELD)
}

/// Asks one reader. `false` when it did not answer to the end.
async fn ask(node: &Node, log: &mut KnownLog, peer: PublicKey, reader: &mut AskedReader) -> Result<bool, SealError> {
    let subject = node.state.own(log.descriptor.id());
    let mut own = Own { node, subject: &subject, last: &mut log.state_seq, taken: 0 };
    let answer = seal::take_back(&log.descriptor, &mut log.tail, reader, &mut own).await?;
    let taken = own.taken;
    match answer {
        Answer::Foreign => {
            warn!(
                code = "recovery_data_rejected",
                peer = %peer,
                "rejected log entries from a subscriber that this node did not sign; check that peer's version and \
                 log"
            )
        }
        Answer::Astray => {
            warn!(
                code = "recovery_log_diverged",
                peer = %peer,
                "subscriber has log entries that conflict with this node's log; check that no other rhio uses this \
                 private key"
            )
        }
        Answer::Whole | Answer::Silent => {}
    }
    if taken > 0 {
        warn!(
            code = "log_entries_recovered",
            peer = %peer,
            operations = taken,
            "recovered log entries from a subscriber after the state stream lost them; no action needed"
        );
    }
    Ok(answer.is_settled())
}

/// Has a reader show an operation of an own log that it says to hold: see [`seal::shown`].
pub async fn shown(node: &Node, connection: &Connection, log: LogId, seq: OpSeq) -> Option<Head> {
    let mut reader = AskedReader { connection: connection.clone(), stream: None, patience: SHOW };
    seal::shown(node.me, log, seq, &mut reader).await
}

/// A reader that is asked what it holds.
struct AskedReader {
    connection: Connection,
    stream: Option<(FrameWriter, FrameReader)>,
    /// How long it may take for each answer.
    patience: Duration,
}

impl Holder for AskedReader {
    async fn ask(&mut self, pull: Pull) -> bool {
        let asking = async {
            let (mut writer, reader) = stream::open(&self.connection).await?;
            writer.send(&Frame::Pull(pull)).await?;
            Ok::<_, StreamError>((writer, reader))
        };
        self.stream = tokio::time::timeout(NEXT, asking).await.ok().and_then(Result::ok);
        self.stream.is_some()
    }

    async fn next(&mut self) -> Option<Given> {
        let (_, reader) = self.stream.as_mut()?;
        match tokio::time::timeout(self.patience, reader.next()).await {
            Ok(Ok(Some(Frame::Batch(batch)))) => Some(Given::Operation(batch.operation)),
            Ok(Ok(Some(Frame::End))) => Some(Given::End),
            _ => None,
        }
    }
}

/// This node's log in its state stream.
struct Own<'a> {
    node: &'a Node,
    subject: &'a LogSubject,
    last: &'a mut u64,
    taken: u64,
}

impl OwnLog for Own<'_> {
    type Error = StateError;

    async fn append(&mut self, commit: Commit) -> Result<(), StateError> {
        *self.last = self.node.state.append(self.subject, &commit, *self.last).await?;
        failpoint::hit("operation-taken-back");
        self.taken += 1;
        Ok(())
    }
}

/// The source's stream, to be asked about the end of a log.
pub struct SourceStreamEnd<'a>(pub &'a SourceStream);

impl SourceEnd for SourceStreamEnd<'_> {
    type Error = SourceError;

    async fn first_after(&self, time: u64) -> Result<Option<SourceSeq>, SourceError> {
        self.0.first_after(time).await
    }

    async fn last(&self) -> Result<SourceSeq, SourceError> {
        self.0.bounds().await.map(|bounds| bounds.last)
    }

    async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, SourceError> {
        self.0.time_of(seq).await
    }
}
