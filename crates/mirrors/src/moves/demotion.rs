//! Stops a site: pauses the consumers, waits for their acks, and then fences the streams. The streams come last, because a
//! worker may publish before it acknowledges.

use std::time::Duration;

use futures_util::future::{BoxFuture, OptionFuture};
use rhio_api::model::{ConsumerRole, Move, MovedConsumer};
use rhio_nats::consumers::{self, Change, MINIMUM_VERSION, Mode};
use rhio_nats::mirror::fence::{self, Fence};
use rhio_nats::mirror::stream::{self, Config, Description};
use rhio_replication::consumer_config::paused_until;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::ErrorCode;
use rhio_replication::status::text::counted;
use tokio::time::{Instant, sleep};
use tracing::info;

use super::selection::{Outcome, Selected, for_each, step};
use super::{order, proof};
use crate::context::Context;
use crate::error::Error;
use crate::roles::{Intent, Phase, Record};
use crate::subscriber::consumers::durable;
use crate::subscriber::local;

/// How long the workers have for their acks, and how long none may arrive.
const ACK_TIMEOUT: Duration = Duration::from_secs(30);
const ACK_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const UNFINISHED: &str = "the demotion is unfinished; repeat the command, or undo it with `rhio promote`";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// It is a mirror, or does not exist.
    Standby,
    Active,
    /// It was created during a drill.
    OfDrill,
    /// It was promoted beside its source, in a drill or by an application.
    Provisional,
}

struct Stream<'a> {
    selected: &'a Selected,
    kind: Kind,
    /// Without a fence.
    config: Config,
}

pub struct Demotion<'a> {
    cx: &'a Context,
    progress: &'a Progress,
    streams: Vec<Stream<'a>>,
}

impl<'a> Demotion<'a> {
    /// Decides for every stream, and changes nothing. During a drill, it selects only the streams of that.
    pub fn check(
        cx: &'a Context,
        selected: &'a [Selected],
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<Self, Vec<String>>> {
        Box::pin(async move {
            let mut steps = Vec::new();
            for stream in selected {
                steps.push(step(stream, classify(cx, stream)));
            }
            let mut streams = for_each(steps).await?;
            if streams.iter().any(|stream| stream.kind == Kind::Provisional) {
                let new = streams.iter().filter(|stream| stream.kind == Kind::OfDrill);
                let advice = "it was created during the drill, and would reach the other site; delete it first";
                let errors: Vec<_> = new.map(|stream| format!("{}: {advice}", stream.selected.title)).collect();
                if !errors.is_empty() {
                    return Err(errors);
                }
                streams.retain(|stream| stream.kind != Kind::Active);
            }
            Ok(Self { cx, progress, streams })
        })
    }

    pub fn run(self) -> BoxFuture<'a, Outcome> {
        Box::pin(async move {
            let _alone = self.cx.moves.lock().await;
            let outcome = self.stop_all().await;
            self.cx.streams_changed.notify_one();
            match outcome {
                Ok(moves) => Outcome { moves, errors: Vec::new() },
                Err(errors) => Outcome { moves: Vec::new(), errors: [errors, vec![UNFINISHED.to_owned()]].concat() },
            }
        })
    }

    fn active(&self) -> impl Iterator<Item = &Stream<'a>> {
        self.streams.iter().filter(|stream| stream.kind != Kind::Standby)
    }

    async fn stop_all(&self) -> Result<Vec<Move>, Vec<String>> {
        let cx = self.cx;
        let mut holds = Vec::new();
        for stream in self.active().collect::<Vec<_>>() {
            holds.extend(OptionFuture::from(stream.selected.mirror.as_ref().map(|mirror| mirror.hold())).await);
        }
        self.progress.phase("pausing the consumers", None);
        let mut steps = Vec::new();
        for Stream { selected, .. } in self.active() {
            steps.push(step(selected, pause(cx, &selected.stream)));
        }
        for_each(steps).await?;
        self.await_acks().await?;
        self.progress.phase("fencing the streams", None);
        let groups = order::upstream_first(self.active().map(|stream| (stream.selected, &stream.config)));
        for group in groups {
            let mut steps = Vec::new();
            for selected in group {
                steps.push(step(selected, set_fence(cx, &selected.stream)));
            }
            for_each(steps).await?;
        }
        let mut steps = Vec::new();
        for stream in &self.streams {
            steps.push(step(stream.selected, conclude(cx, stream)));
        }
        for_each(steps).await
    }

    async fn await_acks(&self) -> Result<(), Vec<String>> {
        let cx = self.cx;
        self.progress.phase("waiting for acks", None);
        let mut busy: Vec<&Selected> =
            self.active().filter(|it| it.kind == Kind::Active).map(|it| it.selected).collect();
        let started = Instant::now();
        let mut fewest = u64::MAX;
        let mut acked_at = started;
        while !busy.is_empty() && started.elapsed() < ACK_TIMEOUT && acked_at.elapsed() < ACK_IDLE_TIMEOUT {
            let mut steps = Vec::new();
            for &selected in &busy {
                steps.push(step(selected, durable(cx, &selected.stream)));
            }
            let listed = for_each(steps).await?;
            let counts: Vec<u64> = listed.iter().map(|all| all.iter().map(|it| it.ack_pending).sum()).collect();
            if counts.iter().sum::<u64>() < fewest {
                fewest = counts.iter().sum();
                acked_at = Instant::now();
            }
            busy = busy.into_iter().zip(counts).filter(|(_, count)| *count > 0).map(|(stream, _)| stream).collect();
            if !busy.is_empty() {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

async fn classify<'a>(cx: &Context, selected: &'a Selected) -> Result<Stream<'a>, Error> {
    let Some(stream) = local::find(cx, &selected.stream).await?.filter(|it| local::author(it).is_none()) else {
        return Ok(Stream { selected, kind: Kind::Standby, config: Config::new() });
    };
    if !durable(cx, &selected.stream).await?.is_empty() && !consumers::is_supported(&cx.client) {
        return Err(Error::failed(
            ErrorCode::StreamFailed,
            format!("pausing its consumers takes NATS {MINIMUM_VERSION}"),
        ));
    }
    let kind = match cx.roles.of(&stream).await?.as_deref().map(|record| &record.phase) {
        Some(Phase::Standby | Phase::Drill { .. }) => Kind::Provisional,
        Some(Phase::Promoting(intent)) if intent.is_drill => Kind::Provisional,
        None if cx.roles.is_of_drill(&stream) => Kind::OfDrill,
        _ => Kind::Active,
    };
    Ok(Stream { selected, kind, config: fence::lifted(&stream.config) })
}

/// An operator's pause stays, and moves with its consumer.
async fn pause(cx: &Context, stream: &str) -> Result<(), Error> {
    for consumer in durable(cx, stream).await? {
        if !consumer.is_standby && paused_until(&consumer).is_none() {
            cx.require_lease()?;
            consumers::apply(&cx.client, stream, &consumer.name, Change::Pause, None).await?;
            failpoint::hit("move-consumer-paused");
        }
    }
    Ok(())
}

async fn set_fence(cx: &Context, name: &str) -> Result<(), Error> {
    let stream = stream::describe(&cx.client, name).await?;
    let record = cx.roles.of(&stream).await?;
    if fence::of(&stream.config).is_none() {
        let fence = new_fence(record.as_deref());
        cx.require_lease()?;
        stream::update(&cx.client, name, &fence::fenced(&stream, fence)).await?;
        info!(code = "stream_demoted", stream = name, "the stream refuses producers");
        failpoint::hit("move-stream-fenced");
    }
    Ok(())
}

/// A stream that was promoted beside its source follows that again.
fn new_fence(record: Option<&Record>) -> Fence {
    let since = now_nanos();
    let returns_to = |peer, shared| Fence { since, successor: peer, shared };
    match record {
        Some(Record { phase: Phase::Drill { last, .. }, peer, .. }) => returns_to(*peer, *last),
        Some(Record { phase: Phase::Promoting(intent), peer, .. }) if intent.is_drill => returns_to(*peer, intent.last),
        Some(Record { phase: Phase::Standby, peer, .. }) => returns_to(*peer, 0),
        _ => Fence { since, ..Fence::default() },
    }
}

/// Keeps the paused consumers from expiring, ends an unfinished promotion, and reports the stream as it now is.
async fn conclude(cx: &Context, stream: &Stream<'_>) -> Result<Move, Error> {
    let name = &stream.selected.stream;
    let mut report = stream.selected.report();
    let found = local::find(cx, name).await?;
    settle_record(cx, name, found.as_ref()).await?;
    let Some(local) = found.filter(|_| stream.kind != Kind::Standby) else {
        report.notes.push("it is not active here".to_owned());
        return Ok(report);
    };
    if fence::of(&stream::describe_confirmed(&cx.client, name).await?.config).is_none() {
        return Err(Error::failed(ErrorCode::StreamChanged, "an application has given the stream its subjects again"));
    }
    report.last_sequence = Some(local.state.last);
    for consumer in durable(cx, name).await? {
        if !consumer.is_standby && paused_until(&consumer).is_none() {
            return Err(Error::failed(ErrorCode::StreamChanged, format!("consumer '{}' is active", consumer.name)));
        }
        if consumer.is_standby && !consumer.is_in(Mode::Demoted) {
            consumers::apply(&cx.client, name, &consumer.name, Change::Update(&consumer.config, Mode::Demoted), None)
                .await?;
        }
        let unacknowledged = counted(consumer.ack_pending, "message");
        report.consumers.push(MovedConsumer {
            role: ConsumerRole::Following,
            reason: (consumer.ack_pending > 0).then(|| format!("{unacknowledged} unacknowledged")),
            ..proof::moved(&consumer)
        });
    }
    Ok(report)
}

/// Records the demotion, or ends a drill or an unfinished promotion, also of a stream that has been deleted since.
async fn settle_record(cx: &Context, name: &str, local: Option<&Description>) -> Result<(), Error> {
    let latest = cx.roles.named(name).await?;
    let record = latest.as_deref().filter(|record| local.is_some_and(|local| local.state.created == record.created));
    let Some(local) = local else {
        let is_kept = latest.is_none_or(|record| matches!(record.phase, Phase::Standby | Phase::Refilling(_)));
        return if is_kept { Ok(()) } else { Ok(cx.roles.remove(name).await?) };
    };
    let phase = match (record.map(|record| &record.phase), local::author(local)) {
        (Some(Phase::Promoting(_)), Some(_)) => Phase::Standby,
        (_, Some(_)) | (Some(Phase::Refilling(_)), None) => return Ok(()),
        (Some(Phase::Standby | Phase::Drill { .. } | Phase::Promoting(Intent { is_drill: true, .. })), None) => {
            return Ok(cx.roles.remove(name).await?);
        }
        (_, None) => Phase::Demoted { since: now_nanos() },
    };
    let peer = record.and_then(|record| record.peer);
    Ok(cx.roles.set(Record { stream: name.to_owned(), created: local.state.created, peer, phase }).await?)
}
