//! Checks that the source still holds the messages that this site has published itself. The source holds those as
//! replicas and does not list them, so a move back would otherwise undo their removal there.

use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rhio_core::headers::HeaderFlags;
use rhio_core::headers::markers::{is_server_marker, is_tombstone};
use rhio_core::readiness::contents::{OwnMessage, Pair, max_age_of};
use rhio_core::shell;
use rhio_core::subject::Filter;
use rhio_messages_proto::consumers::cursor::Location;
use rhio_messages_proto::verify::content::{expires_by, is_versioned};
use rhio_messages_proto::verify::wire::MAX_BATCH;
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::source::SourceStream;
use rhio_replication::runtime::clock::now_nanos;
use tokio::time::{Instant, sleep};

use super::keys;
use super::source::{self, Source};
use crate::consumers::locate::{self, Query};
use crate::provenance::{is_from, source_position};
use crate::subscriber::superseded::literal_filter;
use crate::{Context, Subscription};

/// The source indexes its whole stream before it locates the first message.
const INDEX_TIMEOUT: Duration = Duration::from_secs(300);
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// How many messages an error names.
const MAX_NAMED: usize = 10;

/// Fails if the source lacks one that was stored before `stored_before`, in nanoseconds since the Unix epoch. Returns
/// the number of those that the source has trimmed or replaced.
pub async fn check(cx: &Context, subscription: &Subscription, pair: &Pair<'_>, stored_before: u64) -> Result<u64> {
    let source = source::discover(cx, subscription).await?.pop().context("the author does not publish it")?;
    let stream = SourceStream::open(&cx.client, &subscription.stream, &Filter::all()).await?;
    let mut walk = stream.read_range(&Filter::all(), 1..=pair.local.contents.last_seq, Content::HeadersOnly);
    let me = cx.me.to_string();
    let withholds = withholds_writes(cx, &subscription.stream);
    let mut batch = Vec::new();
    let mut trimmed = 0;
    while let Some(message) = walk.next().await? {
        let time = source_position(&message).time;
        let now = now_nanos();
        if !is_own(&message, &me)
            || (withholds && is_local_write(&message))
            || expires_by(&message.headers, max_age_of(time, now))
            || message.time >= stored_before
        {
            continue;
        }
        match pair.own_message(time, now) {
            OwnMessage::MustBeAtSource => batch.push(message),
            OwnMessage::Trimmed => trimmed += 1,
            OwnMessage::MayHaveExpired => {}
        }
        if batch.len() == MAX_BATCH {
            trimmed += check_batch(&source, pair, std::mem::take(&mut batch)).await?;
        }
    }
    Ok(trimmed + check_batch(&source, pair, batch).await?)
}

/// Whether the messages written into this copy wait for a promotion, so that the source cannot have them.
pub fn withholds_writes(cx: &Context, stream: &str) -> bool {
    cx.registry.publications_of(stream).iter().any(|publication| publication.withholds_writes())
}

pub async fn count_local_writes(cx: &Context, name: &str, last_seq: u64) -> Result<u64> {
    let stream = SourceStream::open(&cx.client, name, &Filter::all()).await?;
    let mut walk = stream.read_range(&Filter::all(), 1..=last_seq, Content::HeadersOnly);
    let mut count = 0;
    while let Some(message) = walk.next().await? {
        count += u64::from(is_local_write(&message));
    }
    Ok(count)
}

pub fn is_local_write(message: &ScannedMessage) -> bool {
    let flags = HeaderFlags::of(&message.headers);
    !flags.came_through_rhio && !flags.is_schedule && !is_server_marker(&message.headers)
}

fn is_own(message: &ScannedMessage, me: &str) -> bool {
    is_local_write(message) || (HeaderFlags::of(&message.headers).came_through_rhio && is_from(message, me))
}

async fn check_batch(source: &Source<'_>, pair: &Pair<'_>, batch: Vec<ScannedMessage>) -> Result<u64> {
    if batch.is_empty() {
        Ok(0)
    } else if pair.is_store {
        check_keys(source, &batch).await.map(|()| 0)
    } else {
        check_messages(source, &batch).await
    }
}

async fn check_keys(source: &Source<'_>, batch: &[ScannedMessage]) -> Result<()> {
    let values = batch.iter().filter(|message| is_versioned(&message.subject) && !is_tombstone(&message.headers));
    let values: Vec<_> = values.filter_map(|message| Some((literal_filter(&message.subject)?, message.seq))).collect();
    let are_present = source.has_keys(values.iter().map(|(key, _)| key.as_str().to_owned()).collect()).await?;
    for ((key, seq), is_present) in values.iter().zip(are_present) {
        ensure!(
            is_present || !keys::is_current(source, key, *seq).await?,
            "the source no longer has '{key}', which this site wrote; remove it here too with `nats stream purge {} \
             --subject {}`, or add the stream to 'exclude'",
            shell::operand(&source.subscription.stream),
            shell::operand(key.as_str())
        );
    }
    Ok(())
}

async fn check_messages(source: &Source<'_>, batch: &[ScannedMessage]) -> Result<u64> {
    let locations = locate_all(source, batch).await?;
    let absent = batch.iter().zip(&locations).filter(|(_, location)| matches!(location, Location::Absent));
    let absent: Vec<_> = absent.take(MAX_NAMED).map(|(message, _)| message.seq.to_string()).collect();
    if let Some(first) = absent.first() {
        bail!(
            "the source lacks messages that this site wrote, such as sequence {}; if they were deleted there, delete them \
             here too, as with `nats stream rmm {} {first}`, or add the stream to 'exclude'",
            absent.join(", "),
            shell::operand(&source.subscription.stream)
        );
    }
    Ok(locations.iter().filter(|location| matches!(location, Location::Dropped)).count() as u64)
}

async fn locate_all(source: &Source<'_>, batch: &[ScannedMessage]) -> Result<Vec<Location>> {
    let live = source.stream.logs.iter().find(|log| !log.closed).context("the author's publication is not running")?;
    let log = live.id.parse().context("the author's log id is invalid")?;
    let query = |message: &ScannedMessage| {
        let position = source_position(message);
        let subject = String::from_utf8_lossy(&message.subject).into_owned();
        Query { seq: position.seq.0, time: position.time, subject, author: source.cx.me.to_string() }
    };
    let deadline = Instant::now() + INDEX_TIMEOUT;
    loop {
        let queries = batch.iter().map(query).collect();
        let locations = locate::request(source.cx, &source.subscription.author, log, queries).await.context(
            "the source does not say which of this site's messages it holds; check the 'consumers' of its publication, \
             and repeat the command",
        )?;
        if !locations.iter().any(|location| matches!(location, Location::Unknown)) {
            return Ok(locations);
        }
        ensure!(Instant::now() < deadline, "the source is still indexing its stream; repeat the command");
        sleep(RETRY_DELAY).await;
    }
}
