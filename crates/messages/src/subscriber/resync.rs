//! `rhio resync`: appends the messages that the source holds and the destination stream has lost, up to the checkpoint.
//!
//! A resync reads the manifests of the author's log, looks the messages up in the destination, and pulls payloads only
//! where some are missing. It deletes nothing and moves no checkpoint, so it can be interrupted anywhere and writes no
//! message twice.

use std::collections::HashSet;

use futures_util::future::BoxFuture;
use rhio_core::headers::markers::is_server_marker;
use rhio_core::id::{LocalSeq, OpSeq, SourceSeq};
use rhio_core::log::operation::{Head, Operation};
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::{LogState, Watermark};
use rhio_messages_proto::identity::index::DestinationIndex;
use rhio_messages_proto::identity::source::precedes;
use rhio_messages_proto::subscriber::applier::{Applier, Cursor, FoundRecords, Write};
use rhio_messages_proto::subscriber::backfill::{BackfillBudget, DestinationUsage, Usage};
use rhio_nats::jetstream::facts::StreamFacts;
use rhio_nats::sink::{Server, Sink, SinkError};
use rhio_net::connection::Connection;
use rhio_replication::client;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::Count;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::access;
use super::error::ApplyError;
use super::manifests::{ManifestReader, next_batch};
use super::recovery::identity::DestinationIdentity;
use super::recovery::original::{self, OriginalDeliveries};
use super::recovery::retry::RetryState;
use super::session;
use super::stores::keys::KeyPolicy;
use super::superseded::is_lost;
use super::writer::exclusive::Exclusive;
use super::writer::{Purpose, StreamWriter};
use crate::context::Context;
use crate::provenance::{find_by_position, source_position};
use crate::subscription::{ResyncReport, Subscription};

/// After this many payload bytes without a missing message, the resync goes back to reading the log without payloads.
const MAX_UNNEEDED_BYTES: u64 = 8 << 20;

pub struct Target<'a> {
    pub log: &'a LogState,
    /// The connection to its author.
    pub connection: &'a Connection,
    pub destination: DestinationIdentity,
    /// The subscription's `start` skips the messages up to here.
    pub start: Option<Position>,
}

struct Resync<'a> {
    cx: &'a Context,
    subscription: &'a Subscription,
    target: Target<'a>,
    /// The last operation to compare.
    end: OpSeq,
    writer: StreamWriter<'a>,
    /// The destination's messages when the resync started.
    index: DestinationIndex,
    /// What still fits into the destination without evicting newer messages.
    budget: BackfillBudget,
    /// The source positions up to which `start` and the destination's `max_age` exclude messages.
    watermarks: Vec<Watermark>,
    /// Recognises the messages that the earlier rhio implementation has delivered. They are not in the index.
    delivered: OriginalDeliveries,
    original: original::Target<'a>,
    /// Cancelled when another subscription needs exclusive access to the destination.
    preempted: CancellationToken,
    report: ResyncReport,
    over_budget: u64,
}

/// A work-queue or interest source (`consumed`) has deleted what this node has checkpointed. A subscription that
/// `is_covered` writes nothing, because overlapping ones write all its messages.
pub fn can_fetch(subscription: &Subscription, log: &LogState) -> bool {
    !log.consumed && !subscription.scope.is_covered()
}

/// Returns `report` with this log's counts added.
pub fn run<'a>(
    cx: &'a Context,
    subscription: &'a Subscription,
    target: Target<'a>,
    retry: &'a mut RetryState,
    report: ResyncReport,
) -> BoxFuture<'a, Result<ResyncReport, ApplyError>> {
    Box::pin(async move {
        let log = target.log;
        // `replica` is the subscription's copy of the log.
        let has_any = can_fetch(subscription, log);
        let Some(replica) = subscription.replicas.find(log.descriptor.id()).filter(|_| has_any) else {
            return Ok(report);
        };
        let committed = replica.end().borrow().head;
        let Some(end) = committed.zip(log.head).map(|(committed, listed)| committed.seq.min(listed.seq)) else {
            return Ok(report);
        };
        let (preempted, _access) = access::wait(subscription, cx.writers.read(subscription.stream.clone())).await;
        let is_metered = target.connection.is_metered();
        let mut sink =
            session::connect(cx, subscription, &log.descriptor, target.destination, retry, is_metered, Server::Any)
                .await?;
        // A destination queue removes consumed messages, and restoring those would deliver them again.
        if sink.capabilities().is_queue {
            return Ok(report);
        }
        // Waits until this log's other writers are gone and NATS has stored their writes, so that the index is complete.
        session::claim(cx, &mut sink, &replica.subject).await?;
        let exclusive =
            Box::pin(Exclusive::open(cx, subscription, &log.descriptor, target.destination.id, &mut sink)).await?;
        sink.drain_ingest_queue(&subscription.local_filter).await?;
        let (index, retained) = index_destination(&sink, &subscription.local_filter).await?;
        let budget = BackfillBudget::new(retained, now_nanos());
        let expired = budget.not_before.checked_sub(1).map(|time| Position { seq: SourceSeq(u64::MAX), time });
        let watermark = |through| Watermark { filter: subscription.filter.clone(), through };
        let watermarks = target.start.into_iter().chain(expired).map(watermark).collect();
        let writer = StreamWriter::new(cx, subscription, log, sink, exclusive, retry, Purpose::Resync);
        let original = original::Target {
            cx,
            subscription,
            log: &log.descriptor,
            is_from_queue: false,
            connection: target.connection,
            destination: target.destination.id,
            watermarks: target.start.into_iter().map(watermark).chain(subscription.scope.watermarks()).collect(),
            is_resync: true,
        };
        let mut resync = Resync {
            cx,
            subscription,
            target,
            end,
            writer,
            index,
            budget,
            watermarks,
            delivered: OriginalDeliveries::default(),
            original,
            preempted,
            report,
            over_budget: 0,
        };
        let outcome = resync.complete().await;
        subscription.journal.request_audit();
        if let Err(error) = outcome {
            resync.writer.record_failure(&error);
            return Err(error);
        }
        if resync.over_budget > 0 {
            warn!(
                parent: subscription.status.span(),
                code = "resync_limited",
                messages = resync.over_budget,
                "resync left out old messages that would evict newer ones; raise the destination stream's limits and resync again"
            );
        }
        let through = replica.end().borrow().through;
        subscription.history.on_resync(&cx.state, &log.descriptor, through).await?;
        resync.report.over_limit += resync.over_budget;
        Ok(ResyncReport { has_compared: true, ..resync.report })
    })
}

async fn index_destination(sink: &Sink, filter: &Filter) -> Result<(DestinationIndex, DestinationUsage), SinkError> {
    let mut index = DestinationIndex::default();
    let mut oldest = None;
    let mut walk = sink.read_headers(filter, LocalSeq(1), sink.last_seq().await?);
    while let Some(message) = walk.next().await? {
        let position = source_position(&message);
        index.add_to_zone_map(LocalSeq(message.seq), position);
        oldest = Some(position.time.min(oldest.unwrap_or(u64::MAX)));
    }
    Ok((index, retained(&sink.info(), oldest)))
}

/// A destination's limits and usage. `oldest` is the oldest source timestamp in it.
pub fn retained(stream: &StreamFacts, oldest: Option<u64>) -> DestinationUsage {
    DestinationUsage {
        messages: Usage { used: stream.messages, max: stream.max_messages },
        bytes: Usage { used: stream.bytes, max: stream.max_bytes },
        max_age: stream.max_age.map(|age| u64::try_from(age.as_nanos()).unwrap_or(u64::MAX)),
        oldest,
    }
}

impl Resync<'_> {
    async fn complete(&mut self) -> Result<(), ApplyError> {
        let mut head = None;
        while let Some(gap) = self.next_gap(head).await? {
            head = Some(self.fill(&gap).await?);
        }
        Ok(())
    }

    fn check_interrupted(&self) -> Result<(), ApplyError> {
        match (self.subscription.control.is_paused(), self.preempted.is_cancelled()) {
            (true, _) => Err(ApplyError::ControlChanged),
            (_, true) => Err(ApplyError::Halted),
            _ => Ok(()),
        }
    }

    /// The first operation after `head` that lists a missing message.
    async fn next_gap(&mut self, mut head: Option<Head>) -> Result<Option<Operation>, ApplyError> {
        let Target { log, connection, .. } = self.target;
        let mut manifests = ManifestReader::new(connection, &log.descriptor, &self.subscription.filter, head);
        while head.is_none_or(|head| head.seq < self.end) {
            self.check_interrupted()?;
            let Some(operation) = manifests.next(None).await?.filter(|next| next.seq() <= self.end) else { break };
            if !self.missing(&operation).await?.is_empty() {
                return Ok(Some(operation));
            }
            head = Some(operation.head());
        }
        Ok(None)
    }

    /// The indexes of the operation's records that the destination lacks, in order. The lookup's tag (0) is unused.
    async fn missing(&mut self, operation: &Operation) -> Result<Vec<usize>, SinkError> {
        let mut missing = Vec::new();
        let sink = self.writer.sink();
        let filter = &self.subscription.local_filter;
        let read = |first: LocalSeq, last: LocalSeq| sink.read_headers(filter, first, last);
        for (index, record) in operation.records().iter().enumerate() {
            let is_excluded = self.watermarks.iter().any(|watermark| precedes(record.position, watermark.through));
            if !is_excluded && find_by_position(&mut self.index, record.position, &read, |_| 0).await?.is_none() {
                missing.push(index);
            }
        }
        Ok(missing)
    }

    /// Pulls payloads from `gap` on while messages are missing. Returns the last operation that it has handled.
    async fn fill(&mut self, gap: &Operation) -> Result<Head, ApplyError> {
        let Target { log, connection, .. } = &self.target;
        let subscription = self.subscription;
        let connection = *connection;
        let filter = log.descriptor.filter().unwrap_or(&subscription.filter).clone();
        let head = gap.seq().0.checked_sub(1).zip(gap.backlink()).map(|(seq, hash)| Head { seq: OpSeq(seq), hash });
        let cursor = Cursor { head, total: gap.before(), ..Cursor::default() };
        let chain = (subscription.author, gap.log(), filter);
        // `watermarks` exclude the messages that overlapping subscriptions write. The applier verifies each batch
        // against the log. Its commits below only advance it in memory, and are never stored.
        let watermarks = self.watermarks.iter().cloned().chain(subscription.scope.watermarks()).collect();
        let mut applier = Applier::new(chain, subscription.filter.clone(), watermarks, cursor, FoundRecords::default());
        let (mut acks, mut reader) = client::pull::<ApplyError>(connection, applier.pull(), None).await?;
        let mut needed_at = 0;
        loop {
            self.check_interrupted()?;
            let batch = next_batch(&mut reader, connection, None).await?.ok_or(ApplyError::Stalled)?;
            let next = Operation::read_stored(batch.operation.clone()).ok().map(|operation| operation.seq());
            // The author may have pruned operations since it sent their manifests.
            if let Some(next) = next.filter(|next| *next > applier.durable().next()) {
                applier.pruned(next)?;
            }
            let mut write = applier.accept(batch)?;
            let head = write.operation.head();
            let missing = if head.seq <= self.end { self.missing(&write.operation).await? } else { Vec::new() };
            subscription.map_records(&mut write.records);
            self.delivered.remove_from(&mut write, &self.original, self.writer.sink()).await?;
            write.records.retain(|record| missing.binary_search(&record.index).is_ok());
            self.write(write).await?;
            applier.written(None);
            applier.commit();
            applier.committed();
            if !missing.is_empty() {
                needed_at = reader.received();
            }
            if head.seq >= self.end || reader.received() - needed_at > MAX_UNNEEDED_BYTES {
                return Ok(head);
            }
            // Only for flow control: the source is no queue.
            client::acknowledge::<ApplyError>(&mut acks, head).await?;
        }
    }

    /// Removes the records whose subject has a newer message at the destination. They count as `outdated` unless the
    /// stream's retention would have removed them anyway. `keys` selects the records that are compared.
    async fn skip_superseded(&mut self, write: &mut Write, keys: KeyPolicy) -> Result<(), ApplyError> {
        let mut newest_first = Vec::new();
        for record in write.records.iter().rev() {
            if keys.is_conditional(record) && !is_server_marker(&record.parts.headers) {
                newest_first.push((record.index, record.parts.subject.to_vec(), record.position));
            }
        }
        self.writer.skip_superseded(&mut write.records, keys).await?;
        let kept: HashSet<usize> = write.records.iter().map(|record| record.index).collect();
        let stream = self.writer.sink().info();
        let author = self.subscription.author.to_string();
        // If retention has removed a message, it has also removed the older ones of its subject.
        let mut explained: HashSet<Vec<u8>> = HashSet::new();
        for (index, subject, position) in newest_first {
            if kept.contains(&index) || explained.contains(&subject) {
                continue;
            }
            if is_lost(self.cx, &stream, &author, &subject, position).await? {
                self.report.outdated += 1;
            } else {
                explained.insert(subject);
            }
        }
        Ok(())
    }

    async fn write(&mut self, mut write: Write) -> Result<(), ApplyError> {
        let keys = self.writer.backfill_policy();
        Box::pin(self.skip_superseded(&mut write, keys)).await?;
        self.writer.prepare(&write, &self.cx.state).await?;
        let wanted = write.records.len();
        // An oversized record is skipped at once, without a grace period in which to raise the limit.
        let is_passed = |_| true;
        self.writer.skip_oversized(&mut write, keys, is_passed);
        self.report.over_limit += wanted.saturating_sub(write.records.len()) as u64;
        let mut count = Count::default();
        write.records.retain(|record| {
            let len = (record.parts.subject.len() + record.parts.headers.len() + record.parts.payload.len()) as u64;
            let fits = self.budget.admit(len);
            match fits {
                true => count += Count { messages: 1, bytes: len },
                false => self.over_budget += 1,
            }
            fits
        });
        if count.messages > 0 {
            self.writer.write(&write, keys).await?;
            self.writer.drain().await?;
            self.writer.pop_stored();
            self.report.restored += count.messages;
            self.subscription.status.count_done(count);
            failpoint::hit("resync-written");
        }
        Ok(())
    }
}
