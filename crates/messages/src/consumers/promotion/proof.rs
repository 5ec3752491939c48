//! Compares a consumer's backlog at the source site with that of its paused local copy, for `rhio promote`.
//!
//! It scans the local stream from the copy's position, and compares a checksum of the messages' source sequences with the
//! source's. If they differ, or the source has not counted, a second scan has the source locate each message. The result (a
//! *proof*) counts the messages that a promotion would skip or replay.

use std::collections::HashMap;

use anyhow::{Result, anyhow};
use rhio_messages_proto::consumers::cursor::ConsumerCursor;
use rhio_messages_proto::consumers::promotion::BacklogDifference;
use rhio_messages_proto::consumers::tally::{Backlog, BacklogScan};
use rhio_replication::consumer_config as config;
use tokio::time::Instant;

use crate::consumer_state::{BackwardScan, RoundCache};
use crate::consumers::backlog;
use crate::consumers::destination::Destination;
use crate::consumers::outcome::{Outcome, SourceConsumer, effective_floor};
use crate::consumers::scan::Scanner;
use crate::description::DescribedStream;

/// Where the size of the source's backlog comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BacklogSource {
    /// The counts in the last snapshot of the source's consumers, because the source is unreachable.
    Reported,
    /// A `consumer-backlog` request to the source, with the snapshot as a fallback.
    PreferCounted,
    /// The source must count it.
    Counted,
}

/// One consumer's backlog at the source, and the local scan for it.
struct Comparison<'a> {
    name: &'a str,
    backlog: Backlog,
    scan: BacklogScan,
}

/// A proof for each of these consumers whose scan is complete by the `deadline`. The source gets half of the time to
/// count. Without the source, the scan relies on message headers, and gives no proof where those leave a doubt.
pub async fn measure(
    destination: &Destination<'_>,
    cache: &RoundCache,
    outcomes: &[&Outcome],
    origin: BacklogSource,
    deadline: Instant,
) -> Result<HashMap<String, BacklogDifference>> {
    let mut proofs = HashMap::new();
    let source_replied = origin != BacklogSource::Reported;
    let count_by = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
    for (index, stream) in cache.streams().iter().enumerate() {
        let mut comparisons = Vec::new();
        for outcome in outcomes {
            let Some(source) = outcome.source.as_ref().filter(|source| source.stream == index) else { continue };
            let Some(local) = destination.consumers.get(&outcome.name) else { continue };
            let counted = Box::pin(counted(destination, stream, source, origin, count_by)).await?;
            let filters = config::filters(&local.config)?;
            // Start after the copy's last delivery, not at its ack floor: it may have acknowledged messages above that.
            let next = local.delivered.saturating_add(1);
            let mut scan = BacklogScan::new(filters, effective_floor(stream, &source.consumer), next, stream.last_seq);
            // If the consumer has run here before, `base` is the local sequence up to which it has acknowledged. After
            // a drill (a forced promotion that was only a test), the scan also covers what the drill consumed.
            if let Some(entry) = destination.ownership.entries.get(&outcome.name) {
                scan.base = entry.base;
                scan.include_drill(entry.drill_start());
            }
            // The snapshot's count omits messages acknowledged above the floor, so the scan must omit them too.
            if counted.is_none() {
                scan.limit_in_flight(source.consumer.delivered, source.consumer.ack_pending);
            }
            let backlog = counted.unwrap_or(Backlog { count: source.consumer.backlog(), checksum: None });
            comparisons.push(Comparison { name: &outcome.name, backlog, scan });
        }
        let scanner = Scanner::new(destination, stream, source_replied);
        if source_replied {
            Box::pin(scan_by_identity(scanner, &mut comparisons, deadline)).await?;
        } else {
            let scans = comparisons.iter_mut().map(|it| &mut it.scan).collect();
            Box::pin(scanner.advance(scans, deadline.saturating_duration_since(Instant::now()))).await?;
        }
        for Comparison { name, backlog, scan } in comparisons {
            let is_known = |proof: &BacklogDifference| source_replied || proof.skipped > 0 || scan.covers(backlog);
            proofs.extend(BacklogDifference::of(&scan, backlog).filter(is_known).map(|proof| (name.to_owned(), proof)));
        }
    }
    Ok(proofs)
}

/// Runs each scan by the headers, and again with the source's confirmation unless that has found the same messages.
async fn scan_by_identity(scanner: Scanner<'_>, comparisons: &mut [Comparison<'_>], deadline: Instant) -> Result<()> {
    let unstarted: Vec<BacklogScan> = comparisons.iter().map(|it| it.scan.clone()).collect();
    let scans = comparisons.iter_mut().filter(|it| it.backlog.checksum.is_some()).map(|it| &mut it.scan).collect();
    Box::pin(scanner.advance(scans, deadline.saturating_duration_since(Instant::now()))).await?;
    let mut scans = Vec::new();
    for (comparison, unstarted) in comparisons.iter_mut().zip(unstarted) {
        if !comparison.scan.is_identical(comparison.backlog) {
            comparison.scan = unstarted;
            scans.push(&mut comparison.scan);
        }
    }
    Box::pin(scanner.confirming().advance(scans, deadline.saturating_duration_since(Instant::now()))).await
}

/// Has the source count the consumer's backlog. `None` if the snapshot's count is to be used.
async fn counted(
    destination: &Destination<'_>,
    stream: &DescribedStream,
    SourceConsumer { consumer, .. }: &SourceConsumer,
    origin: BacklogSource,
    deadline: Instant,
) -> Result<Option<Backlog>> {
    if origin == BacklogSource::Reported {
        return Ok(None);
    }
    match backlog::count(destination.cx, &destination.subscription.author, stream, consumer, deadline).await {
        Err(_) if origin == BacklogSource::PreferCounted => Ok(None),
        counted => counted.map(Some).map_err(|error| anyhow!("failed to count the source's backlog: {error}")),
    }
}

/// Called when a promotion would skip messages. Extends the backward scan, which looks before the copy's position for
/// messages that are unacknowledged at the source, to the whole stream. Returns whether that scan is unfinished.
pub fn search_whole_stream(cache: &mut RoundCache, outcome: &Outcome) -> bool {
    let Some((backward, cursor)) = cache.backward_scans.get_mut(&outcome.name).zip(outcome.cursor.as_ref()) else {
        return false;
    };
    if !backward.is_exhaustive {
        *backward = BackwardScan { checked: cursor.next, is_exhaustive: true, is_done: false, ..backward.clone() };
    }
    !backward.is_done
}

/// The local sequence at which the backlog of a consumer without a copy starts, and its size here; `None` if unknown.
pub async fn find_backlog(
    destination: &Destination<'_>,
    cache: &RoundCache,
    source: &SourceConsumer,
    source_replied: bool,
    deadline: Instant,
) -> Result<Option<(u64, u64)>> {
    let scanner = Scanner::new(destination, source.stream(cache)?, source_replied);
    let filters = config::filters(&destination.wanted_config(&source.consumer)?)?;
    let end = destination.stream.extent().last + 1;
    let mut start = ConsumerCursor::new(filters, source.consumer.floor(), end);
    let mut backward = BackwardScan { checked: end, ..BackwardScan::default() };
    Box::pin(scanner.scan_backward(&mut backward, &mut start, deadline)).await?;
    // Count from the start that the backward scan has found, without an upper bound on the source sequence.
    let mut scan = BacklogScan::new(start.filters, start.floor, start.next, u64::MAX);
    Box::pin(scanner.advance(vec![&mut scan], deadline.saturating_duration_since(Instant::now()))).await?;
    Ok((backward.is_done && scan.is_complete()).then_some((start.next, scan.stored)))
}
