//! The [claim](crate::sink), a lock between NATS connections. Holding it means being the only member of a queue group
//! on its subject, so it lasts until the server has read its owner's connection to the end. A flood of filler on that
//! subject makes the server close an owner that no longer reads.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use crate::connection::protocol::reply::is_no_responders;
use crate::connection::{AskError, Exchange, Publish};

/// How long a probe waits for "no responders". Owners never respond.
const PROBE_TIMEOUT: Duration = Duration::from_millis(50);
/// Maximum delay between two probes.
const MAX_JITTER_MILLIS: u64 = 20;
/// Bytes of one message of a flood.
const CHUNK: usize = 64 * 1024;
/// Messages of a flood between two round trips, so that a live subscriber keeps up.
const BURST: usize = 4;
/// A flood of this size blocks the server's writes to an unresponsive connection, even through most proxies.
pub(crate) const LARGE_FLOOD: usize = 8 << 20;

/// The subject that represents the write claim `name`.
pub(crate) fn write_subject(inbox_prefix: &str, name: &str) -> String {
    format!("{inbox_prefix}.rhio-writes.{}", &blake3::hash(name.as_bytes()).to_hex()[..32])
}

/// What to do with a claim once it is vacant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnVacancy {
    Acquire,
    Leave,
}

/// Waits until a claim is vacant. An owner that remains at `flood_at` is flooded. Returns whether there was an owner,
/// or `None` if one remains `timeout` after the flood.
pub(crate) async fn wait_for_vacancy(
    exchange: &mut Exchange,
    subject: &str,
    on_vacancy: OnVacancy,
    flood_at: Instant,
    timeout: Duration,
) -> Result<Option<bool>, AskError> {
    let mut waited = false;
    let mut flooded: Option<Instant> = None;
    loop {
        if is_vacant(exchange, subject).await?
            && (on_vacancy == OnVacancy::Leave || try_acquire(exchange, subject).await?)
        {
            return Ok(Some(waited));
        }
        waited = true;
        if flooded.is_some_and(|at| at.elapsed() > timeout) {
            return Ok(None);
        }
        // A connection that went silent without closing, as when a firewall drops its state, would stay for minutes.
        if flooded.is_none() && Instant::now() > flood_at {
            flood(exchange, subject, LARGE_FLOOD).await?;
            flooded = Some(Instant::now());
        }
        pause().await;
    }
}

pub(crate) async fn is_vacant(exchange: &mut Exchange, subject: &str) -> Result<bool, AskError> {
    if !has_subscribers(exchange, subject).await? {
        return Ok(true);
    }
    // The missing "no responders" proves nothing if a subject that nobody uses lacks it too: a wildcard subscriber
    // suppresses it, and a distant server sends it too late. Then the claim is tested by briefly taking it.
    if !has_subscribers(exchange, &format!("{subject}-unused")).await? || !try_acquire(exchange, subject).await? {
        return Ok(false);
    }
    exchange.unsubscribe_last();
    Ok(true)
}

/// Takes the claim unless another connection has it. Joining comes before checking, so of two that race, at least one sees the
/// other, however long either is suspended in between.
pub(crate) async fn try_acquire(exchange: &mut Exchange, subject: &str) -> Result<bool, AskError> {
    let sid = exchange.join_group(subject).await?;
    let is_alone = exchange.is_alone(subject, sid).await?;
    if !is_alone {
        exchange.unsubscribe_last();
    }
    Ok(is_alone)
}

/// Waits before the next probe. The jitter separates connections that saw each other.
pub(crate) async fn pause() {
    sleep(Duration::from_millis(fastrand::u64(1..=MAX_JITTER_MILLIS))).await;
}

/// Publishes zeros. NATS closes a subscriber that does not read them within its write deadline, 10 s by default; its pings
/// would take minutes.
pub(crate) async fn flood(exchange: &mut Exchange, subject: &str, bytes: usize) -> Result<(), AskError> {
    let max = usize::try_from(exchange.writer.info().max_payload).ok().filter(|max| *max > 0);
    let payload = Bytes::from(vec![0; max.unwrap_or(CHUNK).min(CHUNK)]);
    let message = Publish::new(subject, &payload);
    for sent in 1..=bytes.div_ceil(payload.len()) {
        exchange.writer.publish(&message).await?;
        if sent % BURST == 0 {
            exchange.writer.round_trip().await?;
        }
    }
    Ok(())
}

async fn has_subscribers(exchange: &mut Exchange, subject: &str) -> Result<bool, AskError> {
    match exchange.request(subject, Bytes::new(), PROBE_TIMEOUT).await {
        Ok(response) => Ok(!is_no_responders(&response)),
        Err(AskError::TimedOut(_)) => Ok(true),
        Err(error) => Err(error),
    }
}
