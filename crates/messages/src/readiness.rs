//! Gathers the evidence that a subscription's destination can stand in for its source in a planned move. The rules are
//! in [`rhio_core::readiness`]. Each function fails with the gap that it finds.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::future::BoxFuture;
use rhio_api::model::{Comparison as Outcome, Verification};
use rhio_core::readiness::contents::{Imbalance, Pair, Side, max_age_of};
use rhio_core::readiness::settings::{Comparison, CopyAt, Coverage};
use rhio_core::shell;
use rhio_core::subject::Filter;
use rhio_messages_proto::verify::content::expires_by;
use rhio_nats::listing;
use rhio_nats::read::Content;
use rhio_nats::source::SourceStream;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::verify::{Depth, Empty};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::description::{DescribedStream, Summary};
use super::provenance::source_position;
use super::summary::{self, origin_time};
use super::verify::own_messages;
use super::{Context, Subscription, describe, verify};

/// How often the sizes are compared before a difference counts. Writes and expiries can be in flight.
const ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// While producers may run, this site's messages may take this long to reach the source.
const IN_FLIGHT_NANOS: u64 = 10_000_000_000;
const NO_SUMMARY: &str = "the author's response lacks the stream's summary";

/// The producers at the source, during a comparison.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Producers {
    MayRun,
    MustBeStopped,
}

/// Waits for the messages that the source holds now, and returns its streams as they were then.
pub fn catch_up<'a>(cx: &'a Context, subscription: &'a Subscription) -> BoxFuture<'a, Result<Vec<DescribedStream>>> {
    Box::pin(async move {
        let deadline = Instant::now() + REPLICATION_TIMEOUT;
        loop {
            let description = Box::pin(describe::fetch_summaries(cx, subscription)).await?;
            if describe::wait_until_applied(subscription, &description, deadline).await {
                return Ok(description.streams);
            }
            ensure!(!subscription.control.is_paused(), "the subscription is paused and lacks messages");
            ensure!(Instant::now() < deadline, "the subscription is still replicating; repeat the command");
            sleep(RETRY_DELAY).await;
        }
    })
}

/// For a subscription by subject. A pattern compares the settings of whole streams itself.
pub fn compare_settings<'a>(cx: &'a Context, subscription: &'a Subscription) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let description = Box::pin(describe::fetch_summaries(cx, subscription)).await?;
        let mut local = listing::settings(&cx.client, &subscription.stream).await?;
        let create = subscription.create();
        create.iter().for_each(|create| local.mark_overridden(create));
        let coverage = if create.is_some() { Coverage::CreatedForSubjects } else { Coverage::Subjects };
        for stream in &description.streams {
            let source = &stream.summary.as_ref().context(NO_SUMMARY)?.settings;
            let differences = Comparison { source, local: &local, copy_at: CopyAt::Unknown, coverage }.differences();
            ensure!(differences.is_empty(), "stream '{}' differs from its source: {differences}", subscription.stream);
        }
        Ok(())
    })
}

/// For a whole stream. `scans` admits one comparison of all messages at a time, which bounds their memory.
pub fn compare_contents<'a>(
    cx: &'a Context,
    subscription: &'a Subscription,
    producers: Producers,
    scans: &'a Mutex<()>,
    progress: &'a Progress,
) -> BoxFuture<'a, Result<()>> {
    Box::pin(async move {
        let name = &subscription.stream;
        let sizes = compare_sizes(cx, subscription, producers).await?;
        let mut imbalance = sizes.imbalance;
        if !sizes.do_ends_prove {
            let _scan = scans.lock().await;
            require_equal(&verify::run(cx, subscription, Depth::Shallow, Empty::IsEqual, progress).await)?;
            let pair = pair(subscription, &sizes.source, &sizes.local)?;
            let stored_before = match producers {
                Producers::MayRun => now_nanos().saturating_sub(IN_FLIGHT_NANOS),
                Producers::MustBeStopped => u64::MAX,
            };
            let trimmed = Box::pin(own_messages::check(cx, subscription, &pair, stored_before)).await?;
            if trimmed > 0 && sizes.is_settled {
                imbalance = pair.hidden_deficit(trimmed, now_nanos()).or(imbalance);
            }
        }
        imbalance.map_or(Ok(()), |imbalance| bail!("the messages of stream '{name}' differ: {imbalance}"))
    })
}

/// The last of up to [`ATTEMPTS`] comparisons of a stream's size with its source's.
struct Sizes {
    source: Summary,
    local: Summary,
    imbalance: Option<Imbalance>,
    /// The source was not seen to change meanwhile.
    is_settled: bool,
    /// The streams' first and last messages show that all between them are here.
    do_ends_prove: bool,
}

async fn compare_sizes(cx: &Context, subscription: &Subscription, producers: Producers) -> Result<Sizes> {
    let mut sizes = measure(cx, subscription).await?;
    for _ in 1..ATTEMPTS {
        if sizes.imbalance.is_none() {
            break;
        }
        if sizes.is_settled {
            sleep(RETRY_DELAY).await;
        }
        sizes = measure(cx, subscription).await?;
    }
    if !sizes.is_settled {
        let name = &subscription.stream;
        ensure!(
            producers == Producers::MayRun,
            "the source of stream '{name}' still changes; stop the remaining producers"
        );
        // The sizes of a stream that is being written say nothing.
        sizes.imbalance = None;
    }
    Ok(sizes)
}

async fn measure(cx: &Context, subscription: &Subscription) -> Result<Sizes> {
    let name = &subscription.stream;
    let source = summary_in(catch_up(cx, subscription).await?)?;
    let local = Box::pin(local_summary(cx, name)).await?;
    let pair = pair(subscription, &source, &local)?;
    let do_ends_prove = match pair.expected_start() {
        Some(seq) => origin_time(cx, name, seq).await? == pair.source.contents.first_time,
        None => false,
    };
    let purged = if pair.has_expiring_surplus() { Box::pin(count_purged(cx, name, &pair)).await? } else { 0 };
    let imbalance = pair.imbalance(purged, now_nanos());
    let is_settled = imbalance.is_none()
        || summary_in(Box::pin(describe::fetch_summaries(cx, subscription)).await?.streams)?.contents
            == source.contents;
    Ok(Sizes { source, local, imbalance, is_settled, do_ends_prove })
}

/// Leaves out the messages that wait for a promotion. Their places count as holes.
async fn local_summary(cx: &Context, name: &str) -> Result<Summary> {
    let mut local = Box::pin(summary::of_whole_stream(cx, name)).await?;
    if let Some(contents) = local.contents.as_mut().filter(|_| own_messages::withholds_writes(cx, name)) {
        let withheld = Box::pin(own_messages::count_local_writes(cx, name, contents.last_seq)).await?;
        contents.messages = contents.messages.saturating_sub(withheld);
        contents.has_holes |= withheld > 0;
    }
    Ok(local)
}

fn pair<'a>(subscription: &Subscription, source: &'a Summary, local: &'a Summary) -> Result<Pair<'a>> {
    let name = &subscription.stream;
    Ok(Pair {
        source: side(source)?,
        local: side(local)?,
        copy_at: if subscription.create().is_some() { CopyAt::Here } else { CopyAt::Source },
        is_store: name.starts_with("KV_") || name.starts_with("OBJ_"),
    })
}

/// Counts the local messages from before the source's first that neither `max_age` nor a TTL has removed there.
async fn count_purged(cx: &Context, name: &str, pair: &Pair<'_>) -> Result<u64> {
    let stream = SourceStream::open(&cx.client, name, &Filter::all()).await?;
    let mut walk = stream.read_range(&Filter::all(), 1..=pair.local.contents.last_seq, Content::HeadersOnly);
    let withholds = own_messages::withholds_writes(cx, name);
    let mut count = 0;
    while let Some(message) = walk.next().await?.filter(|it| pair.precedes_source(source_position(it).time)) {
        let time = source_position(&message).time;
        let now = now_nanos();
        let has_expired = expires_by(&message.headers, max_age_of(time, now)) || pair.has_expired(time, now);
        let is_withheld = withholds && own_messages::is_local_write(&message);
        count += u64::from(!has_expired && !is_withheld);
    }
    Ok(count)
}

/// Fails unless a comparison has found a stream or bucket equal to its source.
pub fn require_equal(found: &Verification) -> Result<()> {
    let example = found.differences.first().and_then(|difference| difference.name.as_ref());
    match found.result {
        Outcome::Equal => Ok(()),
        Outcome::Unknown => {
            bail!("it cannot be compared with its source: {}", found.reason.as_deref().unwrap_or_default())
        }
        Outcome::Different => bail!(
            "it differs from its source ({} missing, {} extra, {} altered, {} out of order){}; for the list, run: rhio \
             verify {}",
            found.missing,
            found.extra,
            found.altered,
            found.out_of_order,
            example.map(|name| format!(", first at '{name}'")).unwrap_or_default(),
            shell::operand(&found.subscription)
        ),
    }
}

fn summary_in(mut streams: Vec<DescribedStream>) -> Result<Summary> {
    streams.pop().and_then(|stream| stream.summary).context(NO_SUMMARY)
}

fn side(summary: &Summary) -> Result<Side<'_>> {
    let contents = summary.contents.context("the author does not publish it whole")?;
    Ok(Side { contents, settings: &summary.settings })
}
