//! The publishing node's side of a wait for replication: which of a stream's messages do the given subscribers still lack?
//!
//! It takes a snapshot of the stream's sequences. Each evaluation compares those with the sequences that this node's
//! signed logs list, and with the subscribers' receipts.
//!
//! Each operation has a running count of messages. Where the count grows as fast as the sequences, the range is
//! *dense*, and its operations need not be read.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::BoxFuture;
use rhio_core::headers;
use rhio_core::id::{LogId, PublicKey, SourceSeq};
use rhio_core::log::operation::Operation;
use rhio_core::log::tail::Tail;
use rhio_core::ranges::Ranges;
use rhio_core::receipts::format::Receipt;
use rhio_core::receipts::missing::{MissingItems, Reason};
use rhio_core::subject::Filter;
use rhio_messages_proto::barrier::{MessageBarrier, UnlistedMessage};
use rhio_nats::read::Content;
use rhio_nats::source::SourceStream;
use rhio_nats::state::StateStore;
use rhio_replication::receipts::audit::Audits;
use rhio_replication::receipts::chain::{ChainCheck, LogState};
use rhio_replication::runtime::clock::now_nanos;

use crate::publisher::stamps::CopiedHeaderDetector;
use crate::{Context, Publication};

/// With more deleted sequences (holes) than this, the stream's headers are read instead of a list of the holes.
const MAX_LISTED_HOLES: u64 = 20_000;

/// The bounds of a stream at one moment. With them, another process can resume a wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Snapshot {
    first: u64,
    last: u64,
    pub messages: u64,
    /// No message was later than this, in nanoseconds since the Unix epoch.
    horizon: u64,
}

pub struct StreamWait {
    stream: String,
    pub snapshot: Snapshot,
    /// The snapshot's sequences (`present`), and the rule that decides when they count as replicated.
    pub barrier: MessageBarrier,
    /// The number of messages that left the stream before their sequences were read.
    vanished: u64,
    logs: BTreeMap<LogId, ListedSequences>,
    /// Checks that a receipt refers to this node's own version of the log, which is either live or closed (replaced).
    chain: ChainCheck,
    copied_headers: CopiedHeaderDetector,
}

async fn open(cx: &Context, stream: &str) -> Result<SourceStream> {
    Ok(SourceStream::open(&cx.client, stream, &Filter::parse(">")?).await?)
}

impl StreamWait {
    /// Takes a snapshot, or resumes from one, and finds which of its sequences still hold a message.
    pub fn begin<'a>(
        cx: &'a Context,
        stream: &'a str,
        nodes: usize,
        resumed: Option<Snapshot>,
    ) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            let source = open(cx, stream).await?;
            let mut extent = source.extent();
            let mut holes = Vec::new();
            if (1..=MAX_LISTED_HOLES).contains(&extent.holes()) && source.can_list_holes() {
                (extent, holes) = source.holes().await?;
            }
            let first = extent.first;
            let last = extent.last;
            let messages = extent.messages;
            let snapshot =
                resumed.unwrap_or(Snapshot { first, last, messages, horizon: extent.last_time.max(now_nanos()) });
            let whole = snapshot.first..snapshot.last.saturating_add(1);
            let mut present = Ranges::from(whole.clone());
            if snapshot.messages == 0 {
                present = Ranges::default();
            } else if present.count() != snapshot.messages {
                present = if extent.holes() == holes.len() as u64 {
                    present.within(first..last + 1).minus(&holes.into_iter().map(|seq| seq..seq + 1).collect())
                } else {
                    let mut found = Ranges::default();
                    let mut walk =
                        source.read_range(&Filter::parse(">")?, whole.start..=snapshot.last, Content::HeadersOnly);
                    while let Some(message) = walk.next().await? {
                        found.insert_one(message.seq);
                    }
                    found
                };
            }
            let vanished = snapshot.messages.saturating_sub(present.count());
            let barrier = MessageBarrier::new(present, source.is_queue(), nodes);
            let (logs, chain, copied_headers) = Default::default();
            Ok(Self { stream: stream.to_owned(), snapshot, barrier, vanished, logs, chain, copied_headers })
        })
    }

    /// What `nodes` lack of the whole stream. `audits` excludes receipts that predate a requested check of the
    /// destination. If no log lists a message, only its headers are read to find out why: it was replicated
    /// from another node (`Foreign`; it has that node's header, and no application has merely copied that), is not
    /// signed yet (`Own`), or matches no publication.
    pub fn evaluate<'a>(
        &'a mut self,
        cx: &'a Context,
        nodes: &'a [PublicKey],
        audits: &'a Audits,
    ) -> BoxFuture<'a, Result<MissingItems>> {
        Box::pin(async move {
            let mut publications = cx.registry.publications();
            publications.retain(|publication| publication.stream == self.stream);
            let any = publications.first().context("the stream is not published any more")?;
            let source = open(cx, &self.stream).await?;
            let (mut listed, mut signed) = self.compare(cx, &source, &publications, nodes, audits).await?;
            let unclassified =
                self.barrier.unclassified(&listed, publications.iter().map(|of| read_through(of)).min().unwrap_or(0));
            if let Some((first, last)) = unclassified.bounds() {
                let mut walk = source.read_range(&Filter::parse(">")?, first..=last, Content::HeadersOnly);
                while let Some(message) = walk.next().await? {
                    if !unclassified.contains(message.seq) {
                        continue;
                    }
                    let author = headers::get(&message.headers, headers::PUBLIC_KEY);
                    let is_stamped = author.is_some_and(|author| author != cx.me.to_string().as_bytes());
                    let kind = if is_stamped && !self.copied_headers.is_copied(cx, any, &source, &message).await? {
                        UnlistedMessage::Foreign
                    } else if publications.iter().any(|publication| publication.filter.matches(&message.subject)) {
                        UnlistedMessage::Own
                    } else {
                        UnlistedMessage::Unpublished
                    };
                    self.barrier.classify(message.seq, kind);
                }
                self.barrier.set_classified(&unclassified);
                // A receipt may have been corrected meanwhile.
                (listed, signed) = self.compare(cx, &source, &publications, nodes, audits).await?;
            }
            let mut tally = self.barrier.evaluate(&listed, &signed, source.extent().first);
            if self.vanished > 0 {
                // The first `None` counts them as missing on every node, and the closure names no example of them.
                tally.add(None, Reason::Deleted, self.vanished, || None);
            }
            Ok(tally)
        })
    }

    /// What `nodes` lack of the messages that one publication has signed.
    pub fn lacking<'a>(
        &'a mut self,
        cx: &'a Context,
        of: &'a Arc<Publication>,
        nodes: &'a [PublicKey],
    ) -> BoxFuture<'a, Result<MissingItems>> {
        Box::pin(async move {
            let source = open(cx, &self.stream).await?;
            let (listed, signed) =
                self.compare(cx, &source, std::slice::from_ref(of), nodes, &Audits::default()).await?;
            let mut tally = MissingItems::default();
            for (node, signed) in signed.iter().enumerate() {
                tally.add_sequences(Some(node), Reason::NoReceipt, &listed.minus(signed));
            }
            let unsigned = of.logs().borrow().live.as_ref().and_then(|live| live.progress().borrow().unsigned());
            if let Some(count) = unsigned.filter(|count| *count > 0) {
                tally.add(None, Reason::Unsigned, count, || None);
            }
            Ok(tally)
        })
    }

    /// The sequences that the publications' logs list, and those of them that each node has signed for.
    async fn compare(
        &mut self,
        cx: &Context,
        source: &SourceStream,
        publications: &[Arc<Publication>],
        nodes: &[PublicKey],
        audits: &Audits,
    ) -> Result<(Ranges, Vec<Ranges>)> {
        let mut listed = Ranges::default();
        let mut signed = vec![Ranges::default(); nodes.len()];
        for publication in publications {
            let logs = publication.logs().borrow().clone();
            let Some(live) = logs.live else {
                ensure!(self.barrier.present().is_empty(), "the publication of '{}' is not active", publication.filter);
                continue;
            };
            let closed = logs.closed.iter().rev().filter(|log| log.descriptor.same_origin(&live.descriptor));
            let closed = closed
                .map(|log| (log.descriptor.id(), Tail { head: log.head, through: log.through, total: log.total }));
            let tail = live.progress().borrow().tail;
            let newest_first: Vec<_> = [(live.log, tail)].into_iter().chain(closed).collect();
            // If a later log lists a sequence again, the earlier log may mean another message.
            let mut end = u64::MAX;
            for (log, tail) in newest_first {
                let read = self.logs.entry(log).or_insert_with(|| ListedSequences::new(log));
                read.advance(&cx.state, source, tail, self.barrier.present(), self.snapshot.horizon).await?;
                let sequences = read.sequences.within(0..end);
                end = sequences.bounds().map_or(end, |(first, _)| first);
                let is_wanted = |of: &Receipt| {
                    nodes.contains(&of.signer()) && publication.access_list.admits(&of.signer()) && audits.admits(of)
                };
                let state = if log == live.log { LogState::Live } else { LogState::Closed };
                for receipt in self.chain.receipts(&cx.replication, log, tail.head, state, is_wanted).await? {
                    // A narrower filter's receipt has exactly the sequences that it stores, so subjects need no check.
                    let covered = sequences.intersection(&receipt.numbers().ranges().collect());
                    for (_, signed) in nodes.iter().zip(&mut signed).filter(|(node, _)| **node == receipt.signer()) {
                        *signed = signed.union(&covered);
                    }
                }
                listed = listed.union(&sequences);
            }
        }
        Ok((listed, signed))
    }
}

/// The sequence up to which a publication has probably read its stream. It only saves reading a backlog twice.
fn read_through(publication: &Publication) -> u64 {
    let Some(live) = publication.logs().borrow().live.clone() else { return 0 };
    let progress = *live.progress().borrow();
    if progress.unsigned().unwrap_or(0) == 0 { u64::MAX } else { progress.tail.through.seq.0 }
}

/// The incremental reader of one log.
struct ListedSequences {
    log: LogId,
    /// The last sequence that was read, and the log's message count up to it.
    cursor: Option<(u64, u64)>,
    /// The listed sequences. Where the log's counts prove a range to be dense, this includes reported losses, which no
    /// receipt covers.
    read: Ranges,
    /// The part of `read` that belongs to the stream's current history.
    sequences: Ranges,
}

impl ListedSequences {
    fn new(log: LogId) -> Self {
        Self { log, cursor: None, read: Ranges::default(), sequences: Ranges::default() }
    }

    /// Reads up to `tail` which of the `present` sequences the log lists. None of their messages is later than
    /// `horizon`.
    async fn advance(
        &mut self,
        state: &StateStore,
        source: &SourceStream,
        tail: Tail,
        present: &Ranges,
        horizon: u64,
    ) -> Result<()> {
        let Some((first, last)) = present.bounds() else { return Ok(()) };
        if self.cursor.is_some_and(|(seq, _)| seq >= last.min(tail.through.seq.0)) {
            return Ok(());
        }
        let (read, cursor) = self.read_to(state, tail, first, last).await?;
        let read = self.read.union(&read).intersection(present);
        if let Some((_, newest)) = read.bounds().filter(|_| read != self.read) {
            let end = self.common_end(state, source, newest, horizon).await?;
            self.sequences = self.sequences.union(&read.within(0..end));
        }
        (self.read, self.cursor) = (read, Some(cursor));
        Ok(())
    }

    /// Reads the log until it has passed `last` or its rest is dense. Returns the listed sequences and the new cursor.
    async fn read_to(&self, state: &StateStore, tail: Tail, first: u64, last: u64) -> Result<(Ranges, (u64, u64))> {
        let subject = state.own_subject(self.log);
        let end = (tail.through.seq.0, tail.total.items);
        let is_dense =
            |(seq, items): (u64, u64)| end.0.checked_sub(seq).is_some_and(|n| end.1.checked_sub(items) == Some(n));
        let is_open = |at: (u64, u64)| at.0 < last.min(end.0) && !is_dense(at);
        let mut read = Ranges::default();
        let mut cursor = self.cursor;
        if cursor.is_none_or(is_open) {
            let next = SourceSeq(cursor.map_or(first, |(seq, _)| first.max(seq + 1)));
            let mut commit = state.find_by(&subject, |operation| operation.through().seq >= next).await?;
            let mut reader = None;
            while let Some(stored) = commit.take() {
                for operation in stored.operations(state)? {
                    operation.records().iter().for_each(|record| read.insert_one(record.position.seq.0));
                    cursor = Some((operation.through().seq.0, operation.after().items));
                }
                if cursor.is_some_and(is_open) {
                    let reader = match &mut reader {
                        Some(reader) => reader,
                        None => reader.insert(state.read(&subject, stored.seq + 1).await?),
                    };
                    commit = reader.next().await?;
                }
            }
        }
        if let Some((seq, _)) = cursor.filter(|at| is_dense(*at)) {
            read.insert(seq + 1..end.0 + 1);
            return Ok((read, end));
        }
        Ok((read, cursor.unwrap_or(end)))
    }

    /// The sequence before which the log and the stream agree. A rolled-back or re-created stream reuses sequences, so
    /// the timestamp that the log lists at or before `newest` is compared with the stream's. Returns 0, which means
    /// that they agree nowhere, if that timestamp is later than the snapshot.
    async fn common_end(&self, state: &StateStore, source: &SourceStream, newest: u64, horizon: u64) -> Result<u64> {
        let seq = SourceSeq(newest);
        let commit = state.find_by(&state.own_subject(self.log), |operation| operation.through().seq >= seq).await?;
        let operations = commit.map(|commit| commit.operations(state)).transpose()?.unwrap_or_default();
        let mut positions = operations.iter().flat_map(Operation::records).map(|record| record.position);
        let Some(signed) = positions.rfind(|position| position.seq <= seq) else { return Ok(newest + 1) };
        if signed.time > horizon {
            return Ok(0);
        }
        if source.time_of(signed.seq).await?.is_none_or(|time| time == signed.time) {
            return Ok(newest + 1);
        }
        Ok(source.first_after(signed.time).await?.map_or(0, |reused| reused.0.min(newest)))
    }
}
