//! Lets [`rhio_core::messages::publisher::signer::find_log`] look at the state stream, the source's stream and the readers.

use std::time::Duration;

use rhio_core::id::{LogId, PublicKey, SourceSeq};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::record::Position;
use rhio_core::messages::publisher::ingest::recovery::Recovery;
use rhio_core::messages::publisher::signer::{
    self, KnownLog, Origin, OwnLog, OwnLogs, ReclaimOutcome, RolloverReason, SourceEnd, Tail, TailRecord,
};
use rhio_core::peers::grant::Offer;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_nats::state::{LogSubject, StateError};
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::error::{PublishError, is_full};
use crate::messages::context::Context;
use crate::messages::publication::Publication;
use crate::replication::recovery::RecoverySource;
use crate::runtime::clock::now_micros;

pub use rhio_core::messages::publisher::signer::Writable as Recovered;

/// How long readers have to answer before the log is closed rather than continued.
const GRACE: Duration = Duration::from_secs(5);

/// Finds the log to continue, or begins one.
///
/// # Errors
/// When NATS does not answer.
pub async fn find_log(
    cx: &Context,
    publication: &Publication,
    source: &SourceStream,
    cause: Recovery,
) -> Result<Recovered, PublishError> {
    let about = Source { stream: publication.stream.clone(), created: source.id(), filter: publication.filter.clone() };
    let is_rolled_back = has_replaced_values_again(cx, source, &about).await?;
    let (doubt, max_closed) = (cause.mismatch(), if is_rolled_back { 0 } else { cause.max_closed() });
    let wanted = signer::WantedLog { author: cx.me, about, doubt, now: now_micros() / 1000, max_closed };
    let logs = Logs { cx, publication, server: cx.keeper(), is_queue: source.is_queue() };
    let found = signer::find_log(&logs, &SourceStreamEnd(source), &wanted).await?;
    let (status, log) = (&publication.status, found.descriptor.id());
    let origin = if is_rolled_back { Origin::Begun(RolloverReason::SourceForgot) } else { found.origin };
    match origin {
        Origin::Continued => {}
        Origin::Spare => debug!(parent: status.span(), log = %log.short(), "resuming log"),
        Origin::Begun(RolloverReason::First) => {
            info!(
                parent: status.span(),
                code = "log_started",
                log = %log.short(),
                "started a new signed log of the source stream"
            )
        }
        Origin::Begun(RolloverReason::SourceForgot) => {
            warn!(
                parent: status.span(),
                code = "source_lost_messages",
                after = %found.after.seq,
                "source stream lost messages that were already signed; starting a new log; check whether NATS \
                 crashed or was restored from a backup"
            )
        }
        Origin::Begun(RolloverReason::ReaderSilent) => {
            warn!(
                parent: status.span(),
                code = "log_restarted_unconfirmed",
                "NATS restarted and not every subscriber could confirm its position; starting a new log; no action \
                 needed"
            )
        }
        Origin::Begun(RolloverReason::Outgrown) => {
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

/// Whether the source replaces messages and was restored to before its log's end. It may hold values again that no log lists,
/// so the logs are compacted: subscribers that are past those values skip them, and new ones get them.
///
/// The `Created` time is no evidence: up to NATS 2.12 a restore keeps it.
async fn has_replaced_values_again(cx: &Context, source: &SourceStream, about: &Source) -> Result<bool, PublishError> {
    if source.is_queue() || !source.info().replaces {
        return Ok(false);
    }
    for log in cx.state.descriptors(cx.me).await?.into_iter().rev() {
        if log.source() == Some(about)
            && let Some((tail, _)) = own_end(cx, &log).await?
        {
            return Ok(matches!(signer::tail_record(&SourceStreamEnd(source), tail).await?, TailRecord::Forgotten(_)));
        }
    }
    Ok(false)
}

/// This node's logs in its state stream, and the readers of one publication.
struct Logs<'a> {
    cx: &'a Context,
    publication: &'a Publication,
    /// Who vouched for the state stream when recovery began.
    server: String,
    is_queue: bool,
}

impl OwnLogs for Logs<'_> {
    type Error = PublishError;

    async fn descriptors(&self) -> Result<Vec<LogDescriptor>, PublishError> {
        Ok(self.cx.state.descriptors(self.cx.me).await?)
    }

    async fn end(&self, log: &LogDescriptor) -> Result<Option<(Tail, u64)>, PublishError> {
        own_end(self.cx, log).await
    }

    async fn noted(&self, log: LogId) -> Result<Option<Position>, PublishError> {
        let noted = self.cx.state.noted_server(log).await?;
        Ok(noted.filter(|(server, _)| *server == self.server).map(|(_, after)| after))
    }

    async fn note(&self, log: LogId, after: Position) -> Result<(), PublishError> {
        if let Err(error) = self.cx.state.note_server(log, &self.server, after).await {
            // Only serving the log drains a queue and frees storage. An earlier record of this server still holds.
            let is_optional = self.is_queue && is_full(&error) && self.noted(log).await?.is_some();
            if !is_optional {
                return Err(error.into());
            }
        }
        failpoint::hit("server-noted");
        Ok(())
    }

    async fn describe(&self, log: &LogDescriptor) -> Result<(), PublishError> {
        self.cx.state.put_descriptor(log).await?;
        failpoint::hit("log-described");
        Ok(())
    }

    async fn forget(&self, log: &LogDescriptor) -> Result<(), PublishError> {
        Ok(self.cx.state.forget(log, &self.cx.state.own(log.id()), None).await?)
    }

    async fn take_back(&self, log: &mut KnownLog) -> Result<bool, PublishError> {
        take_back(self.cx, self.publication, log).await
    }
}

/// The end of an own log and the sequence of its last commit; `None` when it is empty.
pub(super) async fn own_end(cx: &Context, log: &LogDescriptor) -> Result<Option<(Tail, u64)>, PublishError> {
    let Some(last) = cx.state.last(&cx.state.own(log.id())).await? else { return Ok(None) };
    Ok(last.operations(&cx.state)?.last().map(|operation| (Tail::after(operation), last.seq)))
}

/// Whether somebody may have read this until lately who may not any more.
async fn has_struck_off(cx: &Context, publication: &Publication) -> bool {
    let (stream, filter) = (publication.stream.clone(), publication.filter.clone());
    if tokio::time::timeout(GRACE, cx.replication.grants.loaded()).await.is_err() {
        return true;
    }
    let said = cx.replication.grants.get(cx.me, Offer::Messages { stream, filter }.name());
    said.is_some_and(|charter| !charter.statement().admission.is_kept_by(&publication.readership.rule()))
}

/// Asks every reader for operations that this node signed and forgot, and appends them again. Returns whether every
/// reader has answered.
pub(super) async fn take_back(
    cx: &Context,
    publication: &Publication,
    log: &mut KnownLog,
) -> Result<bool, PublishError> {
    let readers: Vec<PublicKey> = cx
        .replication
        .links
        .known()
        .into_iter()
        .filter(|peer| *peer != cx.me && publication.readership.admits(peer))
        .collect();
    // Readers that are not listed can't be asked, nor those that were struck off since: they may hold what is forgotten here.
    let mut all = !publication.readership.is_open() && !has_struck_off(cx, publication).await;
    let links: Vec<_> =
        futures_util::future::join_all(readers.iter().map(|peer| async move {
            (*peer, tokio::time::timeout(GRACE, cx.replication.links.reach(peer)).await.ok())
        }))
        .await;
    let begun = Instant::now();
    // Each of them holds still until its stream is dropped.
    let mut asked = Vec::new();
    for (peer, connection) in links {
        let answered = match connection {
            Some(connection) => {
                let mut reader = RecoverySource::new(connection);
                let answered = ask(cx, log, peer, &mut reader).await?;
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
    Ok(all && begun.elapsed() < signer::MAX_RECLAIM_PAUSE)
}

/// Asks one reader. `false` when it did not answer to the end.
async fn ask(
    cx: &Context,
    log: &mut KnownLog,
    peer: PublicKey,
    reader: &mut RecoverySource,
) -> Result<bool, PublishError> {
    let subject = cx.state.own(log.descriptor.id());
    let mut own = Own { cx, subject: &subject, last: &mut log.state_seq, taken: 0 };
    let answer = signer::take_back(&log.descriptor, &mut log.tail, reader, &mut own).await?;
    let taken = own.taken;
    match answer {
        ReclaimOutcome::Foreign => {
            warn!(
                code = "recovery_data_rejected",
                peer = %peer,
                "rejected log entries from a subscriber that this node did not sign; check that peer's version and \
                 log"
            )
        }
        ReclaimOutcome::Astray => {
            warn!(
                code = "recovery_log_diverged",
                peer = %peer,
                "subscriber has log entries that conflict with this node's log; check that no other rhio uses this \
                 private key"
            )
        }
        ReclaimOutcome::Whole | ReclaimOutcome::Silent => {}
    }
    if taken > 0 {
        warn!(
            code = "log_entries_recovered",
            peer = %peer,
            operations = taken,
            "recovered log entries from a subscriber after the state stream lost them; no action needed"
        );
    }
    Ok(answer.is_conclusive())
}

/// This node's log in its state stream.
struct Own<'a> {
    cx: &'a Context,
    subject: &'a LogSubject,
    last: &'a mut u64,
    taken: u64,
}

impl OwnLog for Own<'_> {
    type Error = StateError;

    async fn append(&mut self, commit: Commit) -> Result<(), StateError> {
        *self.last = self.cx.state.append(self.subject, &commit, *self.last).await?;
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

    async fn confirmed_last(&self) -> Result<SourceSeq, SourceError> {
        self.0.confirmed_last().await
    }

    async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, SourceError> {
        self.0.time_of(seq).await
    }
}
