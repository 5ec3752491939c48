//! A background task that measures peers' wall clocks, and reports those that differ from this node's.
//!
//! A node asks when a connection opens, and when either clock steps. To follow drift, it also asks after the connection
//! has carried so much that a request adds next to nothing. A timer causes requests only while there is skew, which a
//! gradual correction may end, and never on a metered link.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_net::connection::Connection;
use rhio_net::links::report::traffic;
use rhio_net::protocol::service::CLOCK;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};
use tokio_util::task::AbortOnDropHandle;
use tracing::{debug, warn};

use super::context::Context;
use super::peer_clocks::{Offset, PeerClock};
use super::services::{CallError, Codec, Route, Service};
use crate::runtime::clock::{MAX_SKEW, StepDetector, compared_micros, describe_span};
use crate::runtime::supervisor::BoxedTask;
use crate::runtime::supervisor::backoff;
use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// How often the local clock is checked for a step. Also the shortest time between two requests on a connection.
const STEP_INTERVAL: Duration = Duration::from_secs(1);
/// A measurement is repeated once this time has passed and the connection has carried [`REFRESH_BYTES`].
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
const REFRESH_BYTES: u64 = 128 << 10;
/// How often a failed or vague measurement is repeated before it waits for the next refresh.
const MAX_RETRIES: u32 = 4;
/// The body of a request whose sender's clock has stepped.
const STEPPED: &[u8] = &[1];

struct Clock;

impl Service for Clock {
    const NAME: &'static str = CLOCK;
    type Request = Request;
    type Response = Micros;
    type Codec = Self;
}

struct Request {
    /// Whether the sender's clock has stepped since its last measurement.
    has_stepped: bool,
}

/// A wall clock's time since the Unix epoch.
struct Micros(u64);

impl Codec<Request> for Clock {
    fn encode(request: &Request) -> Result<Bytes> {
        Ok(Bytes::from_static(if request.has_stepped { STEPPED } else { &[] }))
    }

    fn decode(body: Bytes) -> Result<Request> {
        Ok(Request { has_stepped: body.starts_with(STEPPED) })
    }
}

impl Codec<Micros> for Clock {
    fn encode(time: &Micros) -> Result<Bytes> {
        Ok(Bytes::copy_from_slice(&time.0.to_be_bytes()))
    }

    fn decode(body: Bytes) -> Result<Micros> {
        Ok(Micros(u64::from_be_bytes(*body.first_chunk().context("the time is truncated")?)))
    }
}

/// Monitors all connections: a peer that this node does not know may know this node, and must learn of its steps.
pub fn run(cx: Arc<Context>) -> BoxedTask {
    Box::pin(async move {
        let mut changes = cx.links.changes();
        changes.mark_changed();
        let mut monitors = HashMap::new();
        let mut steps = StepDetector::default();
        let mut ticks = interval(STEP_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() {
                    return;
                },
                _ = ticks.tick() => {
                    if steps.check().is_some() {
                        cx.clocks.on_local_step();
                    }
                    continue;
                }
            }
            let mut previous = std::mem::take(&mut monitors);
            for (peer, connection) in cx.links.connections() {
                let id = connection.id();
                let spawn = || {
                    let clock = cx.clocks.add(id, peer);
                    AbortOnDropHandle::new(tokio::spawn(monitor(Arc::clone(&cx), clock, connection.clone())))
                };
                let task = previous.remove(&id).map_or_else(spawn, |(_, task)| task);
                // An id can be reused once its connection is freed.
                monitors.insert(id, (connection, task));
            }
            cx.clocks.retain(|id| monitors.contains_key(id));
        }
    })
}

pub fn route(cx: Arc<Context>) -> Route {
    Clock::route(cx, serve)
}

async fn serve(cx: Arc<Context>, peer: PublicKey, request: Request) -> Option<Micros> {
    if request.has_stepped {
        cx.clocks.on_remote_step(peer);
    }
    Some(Micros(compared_micros()))
}

async fn monitor(cx: Arc<Context>, clock: Arc<PeerClock>, connection: Connection) {
    let mut must_report_step = false;
    let mut is_outdated = false;
    let mut retries = 0;
    let mut delays = backoff();
    loop {
        let measured = measure(clock.peer, &connection, Request { has_stepped: must_report_step }).await;
        if let Some(newer) = measured {
            let older = clock.offset.lock().filter(|_| !is_outdated);
            let offset = older.map_or(newer, |older| older.updated(newer));
            *clock.offset.lock() = Some(offset);
            must_report_step = false;
            is_outdated = false;
            if older.and_then(Offset::skew).and_then(diagnose).is_none() {
                log(&cx, clock.peer, offset);
            }
        }
        let is_settled = measured.is_some() && clock.offset.lock().is_some_and(|offset| !offset.is_vague());
        let is_retry = !is_settled && retries < MAX_RETRIES;
        let is_skewed = clock.offset.lock().and_then(Offset::skew).and_then(diagnose).is_some();
        if is_retry {
            retries += 1;
        }
        sleep(STEP_INTERVAL).await;
        tokio::select! {
            biased;
            () = clock.local_step.notified() => must_report_step = true,
            () = clock.remote_step.notified() => {}
            () = sleep(delays.next_delay()), if is_retry => continue,
            () = sleep(REFRESH_INTERVAL), if is_skewed && !connection.is_metered() => continue,
            () = until_refresh(&connection) => continue,
        }
        is_outdated = true;
        retries = 0;
        delays.reset();
    }
}

async fn measure(peer: PublicKey, connection: &Connection, request: Request) -> Option<Offset> {
    let started = Instant::now();
    let sent = compared_micros();
    match Clock::call_on(connection, &request).await {
        Ok(Micros(time)) => Some(Offset::measured(sent, time, started.elapsed())),
        Err(CallError::Malformed(_)) => None,
        Err(CallError::NoResponse(error)) => {
            debug!(%peer, %error, "failed to request a peer's clock");
            None
        }
    }
}

async fn until_refresh(connection: &Connection) {
    let carried = || {
        let (received, sent) = traffic(connection);
        received + sent
    };
    let due = carried() + REFRESH_BYTES;
    while carried() < due {
        sleep(REFRESH_INTERVAL).await;
    }
}

fn log(cx: &Context, peer: PublicKey, offset: Offset) {
    let Some(diagnostic) = offset.skew().and_then(diagnose) else { return };
    if cx.links.configured_peers().contains(&peer) && cx.log_throttle.should_log(peer, CLOCK) {
        let peer_name = cx.links.name(&peer);
        warn!(code = diagnostic.code(), %peer, peer_name, remedy = diagnostic.remedy(), "{diagnostic}");
    }
}

/// A connected peer's clock minus this node's, in seconds; `None` while it is unknown.
pub fn of(cx: &Context, peer: &PublicKey) -> Option<f64> {
    cx.clocks.skew(cx.links.get(peer)?.id())
}

/// The problem with a peer whose clock is `skew` seconds ahead, if that is too much.
pub fn diagnose(skew: f64) -> Option<Diagnostic> {
    let span = Duration::try_from_secs_f64(skew.abs()).ok().filter(|span| *span > MAX_SKEW)?;
    let direction = if skew > 0.0 { "ahead of" } else { "behind" };
    let message = format!("the peer's clock is {} {direction} this node's", describe_span(span));
    Some(Diagnostic::new(ErrorCode::ClockSkew, message))
}
