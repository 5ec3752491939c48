//! Finds the signed log that a publication continues after a start or a failure, or starts a new one.
//!
//! If the state stream has lost the newest operations, they are reclaimed from subscribers first, because signing
//! others under the same numbers would fork the log. [`signer::find_log`] decides. This module gives it access to the
//! state stream, the source stream and the subscribers.

use std::time::Duration;

use rhio_core::id::{LogId, PublicKey, SourceSeq};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::record::Position;
use rhio_core::log::tail::Tail;
use rhio_core::peers::grant::Offer;
use rhio_core::wire::reclaim::{self, OwnLog, ReclaimOutcome};
use rhio_messages_proto::publisher::ingest::recovery::RecoveryCause;
use rhio_messages_proto::publisher::signer;
pub use rhio_messages_proto::publisher::signer::Writable as Recovered;
use rhio_messages_proto::publisher::signer::{KnownLog, Origin, OwnLogs, RolloverReason, SourceEnd, TailRecord};
use rhio_nats::source::{SourceError, SourceStream};
use rhio_nats::state::{LogSubject, StateError};
use rhio_replication::recovery::RecoverySource;
use rhio_replication::runtime::clock::now_micros;
use tokio::time::Instant;
use tracing::{debug, info, warn};

use super::error::{PublishError, is_full};
use crate::{Context, Publication};

/// The timeout for connecting to a subscriber. If one is unreachable, the log is closed instead of continued.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// With `is_retired`, the logs may no longer list all messages of the stream, so a new one replaces them.
pub async fn find_log(
    cx: &Context,
    publication: &Publication,
    source: &SourceStream,
    reason: RecoveryCause,
    is_retired: bool,
) -> Result<Recovered, PublishError> {
    let about = Source { stream: publication.stream.clone(), created: source.id(), filter: publication.filter.clone() };
    let replaces = !source.is_queue() && source.info().replaces;
    let is_rolled_back = (replaces || is_retired) && is_rolled_back(cx, source, &about).await?;
    // `doubt` is set if a subscriber's copy is ahead of the log or differs from it. `max_closed` is how many finished
    // logs are kept. With 0, a new log replaces all others, which is called compaction.
    let doubt = reason.mismatch();
    let max_closed = if is_rolled_back || is_retired { 0 } else { reason.max_closed() };
    let wanted = signer::WantedLog { author: cx.me, about, doubt, now: now_micros() / 1000, max_closed };
    let logs = StoredLogs { cx, publication, server: cx.state_host_id(), is_queue: source.is_queue() };
    let found = signer::find_log(&logs, &SourceStreamEnd(source), &wanted).await?;
    let status = &publication.status;
    let log = found.descriptor.id();
    let origin = if is_rolled_back { Origin::Begun(RolloverReason::SourceForgot) } else { found.origin };
    match origin {
        Origin::Continued => {}
        // An empty log that an earlier attempt started is reused.
        Origin::Spare => debug!(parent: status.span(), log = %log.short(), "resuming log"),
        Origin::Begun(RolloverReason::First) => info!(
            parent: status.span(),
            code = "log_started",
            log = %log.short(),
            "started a new signed log of the source stream"
        ),
        Origin::Begun(RolloverReason::SourceForgot) => warn!(
            parent: status.span(),
            code = "source_lost_messages",
            after = %found.after.seq,
            "source stream lost messages that were already signed; starting a new log; check whether NATS \
             crashed or was restored from a backup"
        ),
        Origin::Begun(RolloverReason::ReaderSilent) => warn!(
            parent: status.span(),
            code = "log_restarted_unconfirmed",
            "NATS restarted and not every subscriber could confirm its position; starting a new log; no action \
             needed"
        ),
        Origin::Begun(RolloverReason::Outgrown) if is_retired => info!(
            parent: status.span(),
            code = "deleted_stream_returned",
            "a deleted source stream is back; signing it again in a new log; no action needed"
        ),
        Origin::Begun(RolloverReason::Outgrown) => info!(
            parent: status.span(),
            code = "log_compacted",
            "signed log lists far more messages than the source stream retains; starting a new log to free \
             space"
        ),
    }
    Ok(found)
}

/// Whether a source was restored to before its log's end. With per-subject limits or rollups, it may then hold old values
/// that no log lists any more, so the logs are compacted: subscribers that are past those values skip them, and new ones
/// get them.
///
/// The `Created` time is no evidence: up to NATS 2.12 a restore keeps it.
async fn is_rolled_back(cx: &Context, source: &SourceStream, about: &Source) -> Result<bool, PublishError> {
    for log in cx.state.stream_logs(cx.me, &about.stream).await?.into_iter().rev() {
        if log.source() == Some(about)
            && let Some((tail, _)) = own_end(cx, &log).await?
        {
            return Ok(matches!(signer::tail_record(&SourceStreamEnd(source), tail).await?, TailRecord::Forgotten(_)));
        }
    }
    Ok(false)
}

/// This node's logs in its state stream, and the subscribers of one publication.
struct StoredLogs<'a> {
    cx: &'a Context,
    publication: &'a Publication,
    /// The server run or replica set that stored the state stream when recovery began.
    server: String,
    is_queue: bool,
}

impl OwnLogs for StoredLogs<'_> {
    type Error = PublishError;

    /// The descriptors, which identify a log and its source, of this node's logs of the stream, oldest first.
    async fn descriptors(&self) -> Result<Vec<LogDescriptor>, PublishError> {
        Ok(self.cx.state.stream_logs(self.cx.me, &self.publication.stream).await?)
    }

    async fn end(&self, log: &LogDescriptor) -> Result<Option<(Tail, u64)>, PublishError> {
        own_end(self.cx, log).await
    }

    /// The position that `note` has stored, unless NATS has restarted since and so may have lost the log's end.
    async fn noted(&self, log: LogId) -> Result<Option<Position>, PublishError> {
        let noted = self.cx.state.log_storage(log).await?;
        Ok(noted.filter(|(server, _)| *server == self.server).map(|(_, after)| after))
    }

    /// Records that the log starts or continues after source position `after`, in the current run of the NATS server.
    async fn note(&self, log: LogId, after: Position) -> Result<(), PublishError> {
        if let Err(error) = self.cx.state.put_log_storage(log, &self.server, after).await {
            // Only serving the log drains a queue and frees storage. An earlier record of this server still holds.
            let is_optional = self.is_queue && is_full(&error) && self.noted(log).await?.is_some();
            if !is_optional {
                return Err(error.into());
            }
        }
        failpoint::hit("server-noted");
        Ok(())
    }

    /// Stores a new log's descriptor.
    async fn describe(&self, log: &LogDescriptor) -> Result<(), PublishError> {
        self.cx.state.put_descriptor(log).await?;
        failpoint::hit("log-described");
        Ok(())
    }

    /// Deletes a log and its metadata.
    async fn forget(&self, log: &LogDescriptor) -> Result<(), PublishError> {
        Ok(self.cx.state.delete_log(log, &self.cx.state.own_subject(log.id()), None).await?)
    }

    async fn take_back(&self, log: &mut KnownLog) -> Result<bool, PublishError> {
        reclaim(self.cx, self.publication, log).await
    }
}

/// The end of one of this node's logs, and the state sequence of its last commit; `None` if it is empty.
pub(super) async fn own_end(cx: &Context, log: &LogDescriptor) -> Result<Option<(Tail, u64)>, PublishError> {
    let Some(last) = cx.state.last(&cx.state.own_subject(log.id())).await? else { return Ok(None) };
    Ok(last.operations(&cx.state)?.last().map(|operation| (Tail::after(operation), last.seq)))
}

/// Whether a subscriber may have lost access since this node last signed a grant, which states who may read the log.
async fn has_revoked_access(cx: &Context, publication: &Publication) -> bool {
    let stream = publication.stream.clone();
    let filter = publication.filter.clone();
    if tokio::time::timeout(CONNECT_TIMEOUT, cx.replication.grants.loaded()).await.is_err() {
        return true;
    }
    let previous_grant = cx.replication.grants.get(cx.me, Offer::Messages { stream, filter }.name());
    previous_grant.is_some_and(|grant| !grant.statement().admission.is_kept_by(&publication.access_list.allowed()))
}

/// The known peers that may read the publication.
pub(super) fn subscribers(cx: &Context, publication: &Publication) -> impl Iterator<Item = PublicKey> {
    let peers = cx.replication.links.configured_peers();
    peers.into_iter().filter(|peer| *peer != cx.me && publication.access_list.admits(peer))
}

/// Requests from every subscriber the operations that this node has signed and lost, and appends them again. Returns
/// whether every subscriber has responded.
pub(super) async fn reclaim(cx: &Context, publication: &Publication, log: &mut KnownLog) -> Result<bool, PublishError> {
    let subscribers: Vec<PublicKey> = subscribers(cx, publication).collect();
    // Unlisted and removed subscribers cannot be queried, and may have operations that were lost here.
    let mut all_responded = !publication.access_list.is_open() && !has_revoked_access(cx, publication).await;
    let links: Vec<_> = futures_util::future::join_all(subscribers.iter().map(|peer| async move {
        (*peer, tokio::time::timeout(CONNECT_TIMEOUT, cx.replication.links.connect(peer)).await.ok())
    }))
    .await;
    let started = Instant::now();
    // Each subscriber pauses its replication until its stream is dropped.
    let mut paused = Vec::new();
    for (peer, connection) in links {
        let responded = match connection {
            Some(connection) => {
                let mut reader = RecoverySource::new(connection);
                let responded = reclaim_from(cx, log, peer, &mut reader).await?;
                paused.push(reader);
                responded
            }
            None => false,
        };
        if !responded {
            info!(
                parent: publication.status.span(),
                code = "recovery_peer_unreachable",
                peer = %peer,
                "subscriber did not report its log position during recovery; continuing without it"
            );
        }
        all_responded &= responded;
    }
    Ok(all_responded && started.elapsed() < reclaim::MAX_RECLAIM_PAUSE)
}

/// Reclaims from one subscriber. Returns `false` if its response was incomplete, or conflicts with this node's log.
async fn reclaim_from(
    cx: &Context,
    log: &mut KnownLog,
    peer: PublicKey,
    reader: &mut RecoverySource,
) -> Result<bool, PublishError> {
    let subject = cx.state.own_subject(log.descriptor.id());
    let mut appender = LogAppender { cx, subject: &subject, last: &mut log.state_seq, appended: 0 };
    let outcome = reclaim::take_back(&log.descriptor, &mut log.tail, reader, &mut appender).await?;
    let appended = appender.appended;
    match outcome {
        ReclaimOutcome::Foreign => warn!(
            code = "recovery_data_rejected",
            peer = %peer,
            "rejected log entries from a subscriber that this node did not sign; check that peer's version and \
             log"
        ),
        ReclaimOutcome::Astray => warn!(
            code = "recovery_log_diverged",
            peer = %peer,
            "subscriber has log entries that conflict with this node's log; check that no other rhio uses this \
             private key"
        ),
        ReclaimOutcome::Whole | ReclaimOutcome::Silent => {}
    }
    if appended > 0 {
        warn!(
            code = "log_entries_recovered",
            peer = %peer,
            operations = appended,
            "recovered log entries from a subscriber after the state stream lost them; no action needed"
        );
    }
    Ok(outcome.is_conclusive())
}

/// Appends reclaimed operations to this node's log, and counts them.
struct LogAppender<'a> {
    cx: &'a Context,
    subject: &'a LogSubject,
    last: &'a mut u64,
    appended: u64,
}

impl OwnLog for LogAppender<'_> {
    type Error = StateError;

    /// Appends with compare-and-set on `last`, the state stream sequence of the log's previous commit.
    async fn append(&mut self, commit: Commit) -> Result<(), StateError> {
        *self.last = self.cx.state.append(self.subject, &commit, *self.last).await?;
        failpoint::hit("operation-taken-back");
        self.appended += 1;
        Ok(())
    }
}

/// Checks the end of a log against the source stream.
pub struct SourceStreamEnd<'a>(pub &'a SourceStream);

impl SourceEnd for SourceStreamEnd<'_> {
    type Error = SourceError;

    /// The first message stored after `time`, in Unix nanoseconds. `None` also if the stream has no lookup by time.
    async fn first_after(&self, time: u64) -> Result<Option<SourceSeq>, SourceError> {
        self.0.first_after(time).await
    }

    async fn last(&self) -> Result<SourceSeq, SourceError> {
        self.0.bounds().await.map(|bounds| bounds.last)
    }

    /// Like `last`, the stream's last sequence, but with evidence that the response is not from a deposed leader.
    async fn confirmed_last(&self) -> Result<SourceSeq, SourceError> {
        self.0.confirmed_last().await
    }

    async fn time_of(&self, seq: SourceSeq) -> Result<Option<u64>, SourceError> {
        self.0.time_of(seq).await
    }
}
