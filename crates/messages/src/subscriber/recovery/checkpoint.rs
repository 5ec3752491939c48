//! Finds where a subscription resumes an author's signed log, and prunes the commits that this can no longer need.
//!
//! If the destination has lost messages, recovery rewinds to an earlier commit. [`resume`] decides, and this module does
//! its IO.

use std::cmp::Reverse;
use std::time::Duration;

use rhio_core::id::LocalSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::losses::Lost;
use rhio_core::log::record::Position;
use rhio_core::settings::overlap::SubscriptionScope;
use rhio_core::subject::Filter;
use rhio_core::wire::{LogState, Watermark};
use rhio_messages_proto::subscriber::applier::{Cursor, EarlyRecords, FoundRecords};
use rhio_messages_proto::subscriber::dedup::other_logs::OtherLog;
use rhio_messages_proto::subscriber::dedup::{CopiesEnd, Scopes, StoredScope};
use rhio_messages_proto::subscriber::resume;
use rhio_messages_proto::subscriber::resume::{Committed, Copies, EarlierSubscription, LocalStream, ResumePoint};
use rhio_nats::sink::{PolledState, Presence, Sink, SinkError};
use rhio_nats::state::{LogSubject, StateStore, StoredCommit};
use rhio_replication::runtime::clock::now_millis;
use tracing::{info, warn};

use super::early;
use super::identity::DestinationIdentity;
use super::retry::RetryState;
use crate::records::{self, StoredPosition};
use crate::subscriber::error::{ApplyError, SETTLE_DELAY};
use crate::subscriber::found::find_records;
use crate::{Context, Subscription};

/// The longest range of other writers' messages that recovery scans for a removed one.
const MAX_CONTIGUITY_SCAN: u64 = 65_536;
/// A commit of this age survives a power cut: NATS syncs every two minutes.
const DURABLE_AFTER: Duration = Duration::from_secs(600);

pub struct Recovery<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    /// The subscription's id in the state stream.
    pub id: &'a str,
    pub scopes: &'a Scopes,
    /// The checkpoints of the subscriptions from which its subjects may have moved. Empty once it has passed them all.
    pub predecessors: &'a [OtherLog<LogSubject>],
    /// Another node's checkpoint, which is read in place of those under `id` and never changed.
    pub inherited: Option<&'a OtherLog<LogSubject>>,
    /// The destination has lost these.
    pub lost_copies: Option<CopiesEnd>,
    pub descriptor: &'a LogDescriptor,
    pub sink: &'a Sink,
    pub destination: DestinationIdentity,
    pub retry: &'a RetryState,
    /// The write-ahead records of an `exclusive` stream show exactly which uncommitted messages were stored.
    pub has_intents: bool,
}

impl<'a> Recovery<'a> {
    fn subject(&self, log: &LogDescriptor) -> LogSubject {
        self.cx.state.copy_subject(self.subscription.author, log.id(), self.id)
    }

    /// Other nodes' checkpoints in the same author's logs of the same source stream.
    fn inherited_logs(&self) -> impl Iterator<Item = &'a OtherLog<LogSubject>> {
        self.predecessors.iter().filter(|other| other.descriptor.same_origin(self.descriptor))
    }

    /// The same messages' checkpoints under the subscription's previous ids, and under other node keys.
    fn earlier_subscriptions(&self) -> Vec<EarlierSubscription<Self>> {
        let wanted = &self.subscription.filter;
        let own = self.scopes.earlier.iter().map(|StoredScope { id, scope }| (scope, Recovery { id, ..*self }));
        let inherited = self.inherited_logs().map(|log| (&log.scope, Recovery { inherited: Some(log), ..*self }));
        let earlier = own.chain(inherited).filter_map(|(SubscriptionScope { filter, primaries }, copies)| {
            // The earlier scope is wider if it wrote subjects that this one does not, and narrower in the reverse case.
            // Subjects that are left to primaries count, because another scope may need their checkpoint later.
            let is_wider = !wanted.covers(filter) || !self.subscription.scope.primaries.is_empty();
            let is_narrower = !filter.covers(wanted) || !primaries.is_empty();
            let filter = filter.intersection(wanted)?;
            Some(EarlierSubscription { filter, is_wider, is_narrower, copies })
        });
        earlier.collect()
    }
}

impl Copies for Recovery<'_> {
    type Error = ApplyError;

    /// The author's logs that this node knows of, oldest first.
    async fn known(&self) -> Result<Vec<LogDescriptor>, ApplyError> {
        let is_read = |log: &LogDescriptor| log.source().is_none_or(|source| self.subscription.reads(&source.stream));
        let mut known = self.cx.state.select_descriptors(self.subscription.author, is_read).await?;
        for OtherLog { descriptor, .. } in self.inherited_logs() {
            if !known.contains(descriptor) {
                known.insert(known.partition_point(|log| log.epoch <= descriptor.epoch), descriptor.clone());
            }
        }
        Ok(known)
    }

    async fn last(&self, log: &LogDescriptor) -> Result<Option<Committed>, ApplyError> {
        let last = match self.inherited {
            None => self.cx.state.last(&self.subject(log)).await?,
            Some(other) if other.descriptor == *log => self.cx.state.last(&other.subject).await?,
            Some(_) => None,
        };
        last.map(|stored| read_commit(&self.cx.state, &stored)).transpose()
    }

    /// Every commit. It is called only once the destination has refuted the last one, so it reports that loss.
    async fn all(&self, log: &LogDescriptor) -> Result<Vec<Committed>, ApplyError> {
        let state = &self.cx.state;
        let mut commits = Vec::new();
        // Another node's checkpoint cannot be rolled back. The scan of the destination finds what is left.
        if self.inherited.is_some() {
            return Ok(commits);
        }
        let mut reader = state.read(&self.subject(log), 1).await?;
        while let Some(stored) = reader.next().await? {
            commits.push(read_commit(state, &stored)?);
        }
        if commits.last().is_some_and(|last| last.cursor.local > LocalSeq(0)) {
            warn!(
                parent: self.subscription.status.span(),
                code = "destination_lost_messages",
                log = %log.id().short(),
                "destination stream lost acknowledged messages; replicating them again"
            );
        }
        Ok(commits)
    }

    /// Rolls back by appending a copy of the commit at state sequence `commit`. `end` is the last commit's sequence.
    async fn repeat(&self, log: &LogDescriptor, commit: u64, end: u64) -> Result<Option<u64>, ApplyError> {
        let state = &self.cx.state;
        let subject = self.subject(log);
        let stored = state.first(&subject, commit).await?;
        let Some(stored) = stored.filter(|stored| stored.seq == commit) else { return Ok(None) };
        let seq = state.append(&subject, &stored.commit, end).await?;
        failpoint::hit("cursor-recommitted");
        Ok(Some(seq))
    }

    /// Deletes the commits up to state sequence `end`, none of which the destination confirms.
    async fn forget(&self, log: &LogDescriptor, end: u64) -> Result<(), ApplyError> {
        if self.inherited.is_none() {
            self.cx.state.prune(&self.subject(log), end + 1).await?;
            failpoint::hit("cursor-forgotten");
        }
        Ok(())
    }

    /// Deletes a previous scope's superseded commits up to `end`, once the last one would survive a power cut.
    async fn retire(&self, log: &LogDescriptor, end: u64) -> Result<(), ApplyError> {
        let state = &self.cx.state;
        let subject = self.subject(log);
        if self.inherited.is_none()
            && state.last(&subject).await?.is_some_and(|last| is_durable(&last))
            && state.first(&subject, 1).await?.is_some_and(|first| first.seq <= end)
        {
            state.prune(&subject, end + 1).await?;
        }
        Ok(())
    }
}

impl LocalStream for Recovery<'_> {
    type Error = ApplyError;

    /// Whether the destination confirms a commit: its sequence `local` holds a message of this log's source stream,
    /// from position `through` or earlier. `committed` is when the commit was stored, in Unix nanoseconds.
    async fn holds(
        &self,
        log: &LogDescriptor,
        local: LocalSeq,
        through: Position,
        committed: u64,
    ) -> Result<bool, ApplyError> {
        if log.same_origin(self.descriptor)
            && self.lost_copies.is_some_and(|existing_copies| existing_copies.supports(local))
        {
            return Ok(false);
        }
        // Sequence 0 means that nothing was written. Such a commit may rely on messages that came from a backup, so it
        // counts only if it is newer than the destination's last known restore (`since`). Repeating it is safe.
        if local == LocalSeq(0) && log.same_origin(self.descriptor) {
            return Ok(committed > self.destination.since);
        }
        // A restore has replaced the message at `overwritten`. Later commits look intact, but would hide that gap.
        if self.retry.overwritten.is_some_and(|(of, overwritten)| of == log.id() && local > overwritten) {
            return Ok(false);
        }
        Ok(self.sink.check_presence(local, &log.incarnation(), through, committed).await? == Presence::Present)
    }

    /// Scans the destination after `after` for this log's messages. Those that a watermark covers are skipped.
    async fn find(
        &self,
        log: &LogDescriptor,
        after: LocalSeq,
        watermarks: &[Watermark],
    ) -> Result<(FoundRecords, Option<Position>), ApplyError> {
        let subscription = self.subscription;
        // A subscription whose subjects are all left to overlapping ones writes nothing, so it has nothing to find.
        let covered = log.filter().and_then(|filter| subscription.to_local(filter));
        let Some(covered) = covered.filter(|_| !subscription.scope.is_covered()) else {
            return Ok((FoundRecords::default(), None));
        };
        let watermarks = subscription.local_watermarks(watermarks);
        Ok(find_records(self.sink, &subscription.local_filter, &covered, &log.incarnation(), after, &watermarks)
            .await?)
    }

    /// Waits until the servers have stored the writes that they have received.
    async fn rest(&self) -> Result<(), ApplyError> {
        tokio::time::sleep(SETTLE_DELAY).await;
        Ok(self.sink.drain_ingest_queue(&self.subscription.local_filter).await?)
    }

    /// Whether messages after `after` may have been stored and removed again, so that their absence proves nothing.
    async fn drops_soon(&self, after: LocalSeq) -> Result<bool, ApplyError> {
        let capabilities = self.sink.capabilities();
        if self.has_intents {
            return Ok(false);
        }
        let writes = self.subscription.writes;
        let is_ordered = self.sink.allows_batches() || writes.strict_order;
        if capabilities.is_queue && !is_ordered && (capabilities.may_reject || capabilities.may_drop) {
            // In a queue, a write that was rejected or dropped while later ones were stored looks like a consumed
            // message. Only the acks distinguish the two, and a crash forgets those.
            return Ok(false);
        }
        // Limits explain an absence only if no write can have been dropped silently, or denied for lack of permission.
        let is_lossless = !capabilities.may_drop && !self.retry.is_denied();
        let keeps_few = is_lossless && capabilities.is_short_lived;
        Ok(capabilities.is_queue || keeps_few && self.sink.first_seq().await? > after.next())
    }

    /// The message at `at` may have expired since it was found, so the next one answers for it.
    async fn predates_state(&self, at: LocalSeq) -> Result<bool, ApplyError> {
        let Self { cx, subscription, sink, destination, .. } = *self;
        let subscribed_at = cx.state.first_filter_time(&subscription.stream, destination.id).await?;
        let mut walk = sink.read_headers(&subscription.local_filter, at, sink.last_seq().await?);
        let next = Box::pin(walk.next()).await.map_err(SinkError::from)?;
        Ok(next.zip(subscribed_at).is_some_and(|(message, subscribed_at)| message.time < subscribed_at))
    }

    fn max_overtaking_jobs(&self) -> usize {
        self.sink.capabilities().max_overtaking_jobs(self.subscription.writes, self.sink.allows_batches())
    }

    /// If the message at `found` may have overtaken a rejected write, returns the last position acknowledged before.
    async fn gap_before(&self, found: Position) -> Result<Option<Position>, ApplyError> {
        Ok(Box::pin(self.retry.rejections.gap_before(&self.cx.state, self.descriptor, self.id, found)).await?)
    }

    /// Where uncommitted messages lie before the checkpoint, because missing ones were appended after them.
    async fn early_records(&self, log: &LogDescriptor) -> Result<Vec<EarlyRecords>, ApplyError> {
        let mut ranges = Vec::from_iter(Box::pin(early::load(&self.cx.state, log, self.id)).await?);
        for StoredScope { id, .. } in &self.scopes.earlier {
            ranges.extend(Box::pin(early::load(&self.cx.state, log, id)).await?);
        }
        Ok(ranges)
    }

    /// Whether the destination has never removed a message.
    async fn is_whole(&self) -> Result<bool, ApplyError> {
        Ok(self.sink.has_all_messages().await?)
    }

    /// Whether the destination is known to hold a message at every sequence between these two, both exclusive.
    async fn is_contiguous(&self, after: LocalSeq, before: LocalSeq) -> Result<bool, ApplyError> {
        let first = after.next().max(self.sink.configured_first_seq());
        let last = LocalSeq(before.0.saturating_sub(1));
        if last.0.saturating_sub(first.0) >= MAX_CONTIGUITY_SCAN {
            return Ok(false);
        }
        let mut walk = self.sink.read_headers(&Filter::all(), first, last);
        for seq in first.0..=last.0 {
            if Box::pin(walk.next()).await.map_err(SinkError::from)?.is_none_or(|message| message.seq != seq) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Takes over from earlier logs of the same messages, which have a lower `epoch`. Waits until the last one's writes in
/// flight are stored, because they may be sent again, and returns whether there were any. Deletes the local copy of
/// a log that the author has dropped from `listed`, once the copy of a later log has durably passed it.
pub async fn take_over(
    cx: &Context,
    subscription: &Subscription,
    descriptor: &LogDescriptor,
    id: &str,
    listed: &[LogState],
    sink: &mut Sink,
) -> Result<bool, ApplyError> {
    let mut replicas = subscription.replicas.all();
    replicas
        .retain(|replica| replica.descriptor.about == descriptor.about && replica.descriptor.epoch < descriptor.epoch);
    replicas.sort_by_key(|replica| Reverse(replica.descriptor.epoch));
    let Some(latest) = replicas.first() else { return Ok(false) };
    let has_waited = sink.wait_for_release(latest.subject.as_str()).await?;
    let mut durable: Option<Position> = None;
    for replica in replicas {
        let through = replica.end().borrow().through;
        let is_passed = |durable: Position| through.seq <= durable.seq && through.time <= durable.time;
        if durable.is_some_and(is_passed) {
            if !listed.iter().any(|log| log.descriptor == replica.descriptor) {
                subscription.replicas.remove(replica.log);
                let (peaks, _) = cx.state.record::<Vec<StoredPosition>>(&records::peaks(replica.log, id)).await?;
                cx.state.delete_log(&replica.descriptor, &replica.subject, Some(&peaks)).await?;
            }
        } else if cx.state.last(&replica.subject).await?.is_some_and(|last| is_durable(&last)) {
            durable = Some(through);
        }
    }
    Ok(has_waited)
}

/// The log's checkpoint, if the log is closed and fully applied.
pub async fn completed(recovery: &Recovery<'_>, state: &LogState) -> Result<Option<Cursor>, ApplyError> {
    if !state.closed {
        return Ok(None);
    }
    let end = resume::end(recovery, &recovery.earlier_subscriptions(), recovery, recovery.descriptor).await?;
    Ok(resume::is_done(state, &end).then_some(end))
}

/// Finds the checkpoint, and the messages written after it. `is_interrupted` means that writes may still be in flight.
pub async fn load(recovery: &Recovery<'_>, is_interrupted: bool) -> Result<ResumePoint, ApplyError> {
    // A growing stream may still be storing messages from an earlier connection.
    let is_interrupted = is_interrupted || recovery.sink.last_seq().await? > recovery.sink.last_seq_at_open();
    let earlier = recovery.earlier_subscriptions();
    let point = resume::load(recovery, &earlier, recovery, recovery.descriptor, is_interrupted).await?;
    Box::pin(drop_passed_unsigned(recovery)).await?;
    if !point.found.is_empty() {
        info!(
            parent: recovery.subscription.status.span(),
            code = "uncommitted_messages_found",
            messages = point.found.len(),
            "found messages in the destination stream that were written after the last checkpoint; no action needed"
        );
    }
    if let Some(first) = point.found.presumed_start().filter(|first| first.seq.0 > 1) {
        info!(
            parent: recovery.subscription.status.span(),
            code = "history_presumed_expired",
            before = first.seq.0,
            "no checkpoint is left, so messages older than the destination stream's first replicated one are presumed \
             delivered and expired; run 'rhio resync' if you need them"
        );
    }
    if point.bygone > 0 {
        let count = point.bygone;
        warn!(
            parent: recovery.subscription.status.span(),
            code = "destination_loss_unrecoverable",
            at_most = count,
            "destination stream lost messages that cannot be replicated again, because the author no longer has \
             their source stream; restore the destination from a backup if you need them"
        );
        recovery.subscription.status.count_possibly_lost(Lost { unfetched: count, ..Lost::default() });
    }
    Ok(point)
}

/// Deletes each unsigned copy that the log covers, once a durable commit of the log has reached its source position.
/// [`take_over`] deletes only replicas.
async fn drop_passed_unsigned(recovery: &Recovery<'_>) -> Result<(), ApplyError> {
    let Recovery { cx, subscription, descriptor, .. } = *recovery;
    let state = &cx.state;
    let is_covered = |old: &LogDescriptor| {
        old.same_origin(descriptor) && descriptor.filter().zip(old.filter()).is_some_and(|(new, old)| new.covers(old))
    };
    for old in subscription.replicas.unsigned().into_iter().filter(is_covered) {
        let subject = recovery.subject(&old);
        let Some(last) = state.last(&subject).await? else { continue };
        let end = last.last_operation(state)?.through();
        let passing = state.find_by(&recovery.subject(descriptor), |last| last.through().seq >= end.seq).await?;
        if let Some(passing) = passing.filter(is_durable)
            && passing.last_operation(state)?.through().time >= end.time
        {
            state.delete_log(&old, &subject, None).await?;
            subscription.replicas.remove(old.id());
            info!(code = "state_checkpoint_purged", log = %old.id().short(), "purged a superseded checkpoint");
        }
    }
    Ok(())
}

fn read_commit(state: &StateStore, stored: &StoredCommit) -> Result<Committed, ApplyError> {
    let last = stored.last_operation(state)?;
    let cursor = Cursor {
        head: Some(last.head()),
        through: last.through(),
        total: last.after(),
        local: stored.commit.local,
        gone: stored.commit.gone,
    };
    Ok(Committed { seq: stored.seq, time: stored.time, cursor })
}

/// Whether a commit survives a power cut.
fn is_durable(stored: &StoredCommit) -> bool {
    let min_age = failpoint::setting("RHIO_TEST_CERTAIN_SECONDS").map_or(DURABLE_AFTER, Duration::from_secs);
    Duration::from_millis(now_millis()).saturating_sub(Duration::from_nanos(stored.time)) >= min_age
}

/// Prunes the log replica before the first write when the state stream is full. Otherwise no commit would succeed, and the
/// regular pruning would never run.
pub async fn prune_if_full(recovery: &Recovery<'_>, last: u64, records: u64) -> Result<(), ApplyError> {
    if !recovery.subscription.status.is_state_full() {
        return Ok(());
    }
    match recovery.sink.poll_state().await {
        Ok(stream) => prune(&recovery.cx.state, stream, &recovery.subject(recovery.descriptor), last, records).await,
        // The writer reports the failure.
        Err(_) => Ok(()),
    }
}

/// Prunes commits whose messages have left the destination, since recovery cannot check them. With a
/// per-subject limit its first sequence may never advance, so durable commits are pruned too once the log lists many
/// times more records than the stream holds (`is_outgrown`). The newest prunable commit stays, and so does the
/// checkpoint. `last` is the checkpoint's state sequence, and `records` its record total.
pub async fn prune(
    state: &StateStore,
    stream: PolledState,
    subject: &LogSubject,
    last: u64,
    records: u64,
) -> Result<(), ApplyError> {
    let Some(oldest) = state.first(subject, 1).await? else { return Ok(()) };
    let is_outgrown = match stream.compacted_messages {
        Some(messages) => state.is_outgrown(subject, records, messages).await?,
        None => false,
    };
    let is_prunable = |stored: &StoredCommit| stored.commit.local < stream.first || is_outgrown && is_durable(stored);
    if oldest.seq >= last || !is_prunable(&oldest) {
        return Ok(());
    }
    // Invariant: `keep` and all commits before it are prunable; those from `high` on are not.
    let mut keep = oldest.seq;
    let mut high = last;
    while keep + 1 < high {
        let middle = keep + (high - keep) / 2;
        match state.first(subject, middle).await? {
            Some(stored) if stored.seq < high && is_prunable(&stored) => keep = stored.seq,
            _ => high = middle,
        }
    }
    if keep > oldest.seq {
        state.prune(subject, keep).await?;
        failpoint::hit("copy-pruned");
    }
    Ok(())
}
