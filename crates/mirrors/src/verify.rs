//! `rhio verify` for a mirror: compares every message, the last sequence and the settings with the source.

use std::time::Duration;

use futures_util::future::BoxFuture;
use rhio_api::model::{Difference, DifferenceKind, Verification};
use rhio_core::ranges::Ranges;
use rhio_nats::mirror::stream::Description;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::State;
use tokio::time::{Instant, sleep};

use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::settings::{self, Stage};
use crate::subscriber::{author, comparison, local, removals};

/// How long a running mirror may take to follow a change, or to advance through a backlog.
const FOLLOW_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// It always rehashes the content.
pub fn run<'a>(cx: &'a Context, mirror: &'a Mirror, progress: &'a Progress) -> BoxFuture<'a, Verification> {
    Box::pin(async move {
        let name = mirror.status.label().unwrap_or_else(|| mirror.status.id().to_owned());
        let mut verification = Verification::new(name, true);
        let outcome = compare(cx, mirror, progress, &mut verification).await;
        verification.finish(outcome.err().map(|error| error.to_string()))
    })
}

async fn compare(cx: &Context, mirror: &Mirror, progress: &Progress, result: &mut Verification) -> Result<(), Error> {
    let anchor = author::anchor(cx, mirror, 0).await?;
    let source = Description { state: anchor.state, config: anchor.config, ..Description::default() };
    progress.phase("waiting for the mirror", None);
    let local = await_arrival(cx, mirror, &source).await?;
    progress.phase("comparing messages", Some(source.state.messages));
    let found = comparison::run(cx, mirror, source.state.last.max(local.state.last), progress).await?;
    progress.phase("waiting for removals", None);
    let extra = await_removal(cx, mirror, &found.extra).await?;
    result.compared = found.compared;
    result.excused = found.expired;
    result.in_flight = found.extra.count() - extra.count();
    for (kind, seqs) in [
        (DifferenceKind::Missing, &found.missing),
        (DifferenceKind::Extra, &extra),
        (DifferenceKind::Altered, &found.altered),
    ] {
        for seq in seqs.iter().flatten() {
            let source_sequence = (kind != DifferenceKind::Extra).then_some(seq);
            let local_sequence = (kind != DifferenceKind::Missing).then_some(seq);
            result.record(Difference { kind, name: None, source_sequence, local_sequence });
        }
    }
    // The source's end is read again, because the mirror may have passed the earlier one.
    let is_ahead = local.state.last > author::anchor(cx, mirror, 0).await?.state.last;
    if (local.state.last < source.state.last || is_ahead) && result.difference_count() == 0 {
        let difference = altered("the last sequence".to_owned());
        result.record(Difference {
            source_sequence: Some(source.state.last),
            local_sequence: Some(local.state.last),
            ..difference
        });
    }
    if let Some(setting) = differing_setting(mirror, &local, &source) {
        result.record(altered(format!("the setting {setting}")));
    }
    result.notes.extend(mirror.conditions().iter().map(ToString::to_string));
    Ok(())
}

fn altered(name: String) -> Difference {
    Difference { kind: DifferenceKind::Altered, name: Some(name), ..Difference::default() }
}

fn differing_setting(mirror: &Mirror, local: &Description, source: &Description) -> Option<&'static str> {
    let wanted = settings::updated(local, source, &mirror.overrides, Stage::Exact);
    settings::fixed_difference(local, source).or_else(|| settings::difference(&local.config, &wanted))
}

/// Whether waiting can make the mirror more like its source.
fn is_following(mirror: &Mirror) -> bool {
    !matches!(mirror.status.report().state, State::Paused | State::Waiting(_))
}

/// Waits while the mirror advances towards this state of its source. Returns the mirror as it then is.
async fn await_arrival(cx: &Context, mirror: &Mirror, source: &Description) -> Result<Description, Error> {
    let mut last = None;
    let mut advanced_at = Instant::now();
    loop {
        let found = local::find(cx, &mirror.stream).await?;
        let Some(local) = found.filter(|local| local::author(local).is_some()) else {
            return Err(Error::Restart("the local stream is missing, or is not a mirror that rhio feeds"));
        };
        if last.replace(local.state.last.min(source.state.last)) < Some(local.state.last.min(source.state.last)) {
            advanced_at = Instant::now();
        }
        let has_settings = differing_setting(mirror, &local, source).is_none() || mirror.held().is_some();
        let has_arrived = local.state.last >= source.state.last && has_settings;
        if has_arrived || !is_following(mirror) || advanced_at.elapsed() >= FOLLOW_TIMEOUT {
            return Ok(local);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits for the removals that are in flight. Returns the messages that stay.
async fn await_removal(cx: &Context, mirror: &Mirror, extra: &Ranges) -> Result<Ranges, Error> {
    let started = Instant::now();
    loop {
        let left = removals::still_present(cx, mirror, extra).await?;
        if left.is_empty() || !is_following(mirror) || mirror.held().is_some() || started.elapsed() >= FOLLOW_TIMEOUT {
            return Ok(left);
        }
        mirror.recheck.notify_one();
        sleep(POLL_INTERVAL).await;
    }
}
