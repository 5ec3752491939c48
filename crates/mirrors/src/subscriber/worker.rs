//! The task of one mirror. Each attempt opens a session with the author, makes sure that the local stream is a mirror
//! that the source continues, and feeds it until something fails.

use std::sync::Arc;
use std::time::Duration;

use rhio_core::mirrors::history::History;
use rhio_nats::mirror::stream::Description;
use rhio_replication::control::{DRAIN_TIMEOUT, Requests};
use rhio_replication::runtime::supervisor::{self, BoxedTask, RetryAction, Supervised, Worker};
use rhio_replication::status::{Diagnostic, ErrorCode, Lag};
use tokio::time::{Instant, timeout};
use tracing::info;

use super::author::{self, Update, Updates};
use super::feeder::{self, Feeder};
use super::feeding::{Feeding, report_position};
use super::following::{Following, Repair};
use super::session::Session;
use super::{comparison, consumers, demotion, local, refill, removals, replace, source_config};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::{Mirror, Resynced};
use crate::origin::Attachment;
use crate::roles::{Phase, Record};
use crate::settings::{self, Stage};
use crate::wire::{Report, Role};

/// The least time between two automatic repairs, each of which copies the stream twice.
const REPAIR_INTERVAL: Duration = Duration::from_secs(3600);
/// After this many rewinds to one position, the mirror counts as stalled.
const MAX_REWINDS: u32 = 3;
/// A failure after an attempt that has lasted this long is retried once before it is reported.
const HEALTHY_DURATION: Duration = Duration::from_secs(10);

pub fn run(cx: Arc<Context>, mirror: Arc<Mirror>) -> BoxedTask {
    Box::pin(supervisor::run(MirrorWorker {
        cx,
        mirror,
        attachment: None,
        is_loaded: false,
        damage: None,
        repaired_at: None,
        rewinds: (0, 0),
        fed_since: None,
    }))
}

struct MirrorWorker {
    cx: Arc<Context>,
    mirror: Arc<Mirror>,
    /// It outlives the attempts, so that the server keeps its consumer.
    attachment: Option<Attachment>,
    /// The records of an earlier process were read.
    is_loaded: bool,
    /// Why the next attempt replaces the mirror.
    damage: Option<String>,
    repaired_at: Option<Instant>,
    /// The position of the last rewind, and the number of consecutive ones to it.
    rewinds: (u64, u32),
    /// When the current attempt began to feed.
    fed_since: Option<Instant>,
}

impl Worker for MirrorWorker {
    type Failure = Error;

    fn entry(&self) -> &dyn Supervised {
        &*self.mirror
    }

    async fn attempt(&mut self) -> Result<!, Error> {
        let mirror = Arc::clone(&self.mirror);
        let _turn = mirror.turn.lock().await;
        tokio::select! {
            biased;
            () = mirror.interrupt.notified() => Err(Error::Restart("a command changes the stream")),
            outcome = Box::pin(self.start()) => outcome,
        }
    }

    fn suspend(&self) {
        self.mirror.status.set_lag(Lag::default());
        self.mirror.freshness.end_session();
    }

    fn classify_error(&mut self, failure: &Error) -> RetryAction {
        let was_healthy = self.fed_since.take().is_some_and(|since| since.elapsed() >= HEALTHY_DURATION);
        match failure {
            Error::Failed(_) if was_healthy => RetryAction::Soon,
            Error::Failed(diagnostic) => RetryAction::Backoff(diagnostic.clone()),
            Error::Restart(_) => RetryAction::Soon,
            Error::Rebuild(reason) => {
                self.damage = Some(reason.clone());
                self.repaired_at = Some(Instant::now());
                RetryAction::Soon
            }
            Error::Rewind(rewind) => {
                let (position, count) = self.rewinds;
                let is_repeated = position == rewind.position && !was_healthy;
                self.rewinds = (rewind.position, if is_repeated { count + 1 } else { 1 });
                match feeder::not_storing(&self.mirror.stream, rewind.position) {
                    Error::Failed(diagnostic) if self.rewinds.1 > MAX_REWINDS => RetryAction::Backoff(diagnostic),
                    _ => RetryAction::Soon,
                }
            }
        }
    }
}

impl MirrorWorker {
    async fn start(&mut self) -> Result<!, Error> {
        let cx = Arc::clone(&self.cx);
        let mirror = Arc::clone(&self.mirror);
        let starting = cx.starts.acquire(&mirror.status).await;
        mirror.control.load(&cx.replication.state).await?;
        if !self.is_loaded {
            removals::load_hold(&cx, &mirror).await?;
            source_config::load(&cx, &mirror).await?;
            self.is_loaded = true;
        }
        let local = local::find(&cx, &mirror.stream).await?;
        self.attach(local.as_ref());
        drop(starting);
        if let Some(local) = &local {
            demotion::check_role(&cx, &mirror, local).await?;
        }
        let requests = mirror.control.requests();
        let Some(_permit) = mirror.control.permit() else {
            return tokio::select! {
                () = mirror.control.changed(requests) => Err(Error::Restart("the subscription is resumed")),
                outcome = Box::pin(observe(&cx, &mirror, local)) => outcome,
            };
        };
        Box::pin(self.replicate(local, requests)).await
    }

    /// Answers the requests of this stream, or of the mirror that will be created.
    fn attach(&mut self, local: Option<&Description>) -> &Attachment {
        let subjects = local::subjects(&self.cx, local, self.mirror.author);
        let domain = local.and_then(|local| local.domain.clone());
        self.attachment.take_if(|attachment| attachment.subjects != subjects);
        if let Some(attachment) = &self.attachment {
            attachment.set_domain(domain.clone());
        }
        self.attachment.get_or_insert_with(|| self.cx.origin.attach(subjects, &self.mirror.stream, domain))
    }

    async fn replicate(&mut self, local: Option<Description>, requests: Requests) -> Result<!, Error> {
        let cx = &*Arc::clone(&self.cx);
        let mirror = &*Arc::clone(&self.mirror);
        let changed = || async {
            mirror.control.changed(requests).await;
            Error::Restart("an operator has sent a request")
        };
        let opening = async {
            feeder::connected(self.attach(local.as_ref())).await?;
            let (report, mut updates, writer) = author::open(cx, mirror).await?;
            Box::pin(self.settle_roles(local.as_ref(), &report, &mut updates)).await?;
            Box::pin(self.prepare(local.as_ref(), &report.description(), requests.resync)).await?;
            Ok::<_, Error>((report, updates, writer))
        };
        let (report, updates, mut writer) = tokio::select! {
            opened = opening => opened?,
            error = changed() => return Err(error),
        };
        let recently_repaired = self.repaired_at.is_some_and(|at| at.elapsed() < REPAIR_INTERVAL);
        let repair = if recently_repaired { Repair::OnRequest } else { Repair::Automatic };
        let Some(attachment) = &self.attachment else { return Err(Error::Restart("the mirror was replaced")) };
        let mut feeder = tokio::select! {
            opened = Feeder::open(cx, attachment) => opened?,
            error = changed() => return Err(error),
        };
        // Messages that were in flight at the check may be of the source's lost history.
        if feeder.sent() != local.map_or(0, |local| local.state.last) {
            return Err(Error::Restart("the mirror has changed since it was checked"));
        }
        tokio::select! {
            outcome = Box::pin(register(cx, mirror, &report, &mut feeder)) => outcome?,
            error = changed() => return Err(error),
        }
        writer.read_after(feeder.sent()).await?;
        self.fed_since = Some(Instant::now());
        let session = Session::new(cx, mirror, writer, report, feeder.sent());
        let mut feeding = Feeding::new(&session, feeder, updates);
        let mut following = Following::new(&session, repair);
        let Err(error) = tokio::select! {
            outcome = Box::pin(feeding.run(attachment, changed())) => outcome,
            outcome = Box::pin(following.run()) => outcome,
        };
        if mirror.control.is_paused() {
            let _ = timeout(DRAIN_TIMEOUT, feeding.drain()).await;
        }
        Err(error)
    }

    /// Returns unless a move, or a drill, decides what happens to the local stream.
    async fn settle_roles(
        &mut self,
        local: Option<&Description>,
        report: &Report,
        updates: &mut Updates,
    ) -> Result<(), Error> {
        let Self { cx, mirror, .. } = self;
        match local {
            None if report.role == Role::Provisional => return Err(demotion::idle(mirror, report, updates).await),
            Some(local) if local::author(local).is_none() => demotion::run(cx, mirror, local, report, updates).await?,
            _ => {}
        }
        mirror.set_idle(false);
        Ok(())
    }

    /// Returns once the local stream is a mirror that this source continues.
    async fn prepare(
        &mut self,
        local: Option<&Description>,
        source: &Description,
        resync: Option<u64>,
    ) -> Result<(), Error> {
        let cx = &*Arc::clone(&self.cx);
        let mirror = &*Arc::clone(&self.mirror);
        let Some(local) = local else {
            self.damage = None;
            mirror.clear_findings();
            removals::release(cx, mirror).await?;
            let _starting = cx.starts.acquire(&mirror.status).await;
            // A forced promotion needs them as soon as the mirror exists, and may find it paused or its author lost.
            source_config::store(cx, mirror, &source.config).await?;
            local::create(cx, mirror, source).await?;
            return finish_resync(cx, mirror, resync, Resynced::Replaced { kept: None }).await;
        };
        let reason = self.reason_to_replace(local, source, resync.is_some()).await;
        // A request that is refused must not replace the stream at some later time.
        if let Err(Error::Failed(refusal)) = &reason
            && refusal.error_code() == ErrorCode::StreamNotMirror
        {
            finish_resync(cx, mirror, resync, Resynced::Refused(refusal.clone())).await?;
        }
        let Some(reason) = reason? else {
            // A failure is reported by the session, which tries again.
            let _ = local::follow_settings(cx, mirror, source, Stage::Loosen).await;
            return finish_resync(cx, mirror, resync, Resynced::Unchanged).await;
        };
        mirror
            .status
            .set_waiting(Diagnostic::new(ErrorCode::MirrorReplacing, format!("replacing the stream: {reason}")));
        let kept = replace::run(cx, mirror, &[]).await?;
        info!(
            parent: mirror.status.span(),
            code = "mirror_replaced",
            reason,
            kept,
            "deleted the stream for a new mirror; its messages are kept in another stream until you delete that"
        );
        self.attachment = None;
        finish_resync(cx, mirror, resync, Resynced::Replaced { kept }).await?;
        Err(Error::Restart("the mirror was replaced"))
    }

    /// Fails if the stream cannot be fed, and only an operator may replace it.
    async fn reason_to_replace(
        &self,
        local: &Description,
        source: &Description,
        is_requested: bool,
    ) -> Result<Option<String>, Error> {
        let Self { cx, mirror, .. } = self;
        let name = &mirror.stream;
        let refuse = |message: String| Err(Error::failed(ErrorCode::StreamNotMirror, message));
        let replacing = format!("to keep its messages aside and replace it, run: {}", mirror.command("rhio resync"));
        let Some(fed_by) = local::author(local) else {
            if !mirror.has_copy() {
                return refuse(format!("stream '{name}' exists here, and is not a mirror that rhio feeds"));
            }
            return match consumers::first_active(cx, name).await? {
                Some(consumer) => refuse(format!(
                    "stream '{name}' is a copy whose consumer '{consumer}' is in use; a mirror cannot keep its position, \
                     so delete it first"
                )),
                None if is_requested => Ok(Some("it was a copy".to_owned())),
                None => refuse(format!("stream '{name}' is a copy, not a mirror; {replacing}")),
            };
        };
        let history = comparison::judge_history(cx, mirror, local, source).await?;
        // After the author has changed its key, the shared history shows that it still is the same stream.
        if fed_by != mirror.author && history != History::Shared && local.state.messages > 0 {
            let reason = format!("stream '{name}' mirrors another node, {fed_by}");
            return if is_requested { Ok(Some(reason)) } else { refuse(format!("{reason}; {replacing}")) };
        }
        if let History::Diverged(divergence) = history {
            return Ok(Some(divergence.to_string()));
        }
        if let Some(setting) = settings::fixed_difference(local, source) {
            return Ok(Some(format!("the source has another '{setting}'")));
        }
        if is_requested && self.damage.is_none() {
            return Box::pin(comparison::find_damage(cx, mirror, local.state.last)).await;
        }
        Ok(self.damage.clone())
    }
}

/// Records that the stream is a mirror, and what a promotion needs. One that has replaced a demoted stream is first
/// filled from the copy of that.
async fn register(cx: &Context, mirror: &Mirror, report: &Report, feeder: &mut Feeder<'_>) -> Result<(), Error> {
    if mirror.source_config().is_none() {
        source_config::store(cx, mirror, &report.config).await?;
    }
    let before = cx.roles.named(&mirror.stream).await?;
    let sent = feeder.sent();
    if let Some(Phase::Refilling(kept)) = before.as_deref().map(|record| &record.phase) {
        refill::run(cx, mirror, kept, &report.state, feeder).await?;
        cx.streams_changed.notify_one();
    }
    let stream = mirror.stream.clone();
    let created = feeder.local.state.created;
    cx.roles.set(Record { stream, created, peer: Some(mirror.author), phase: Phase::Standby }).await?;
    if feeder.sent() == sent { Ok(()) } else { Err(Error::Restart("the mirror was filled from a local copy")) }
}

async fn finish_resync(cx: &Context, mirror: &Mirror, resync: Option<u64>, outcome: Resynced) -> Result<(), Error> {
    let Some(id) = resync else { return Ok(()) };
    mirror.resynced.send_replace(Some((id, outcome)));
    let clear = |requests: &mut Requests| requests.resync = requests.resync.filter(|pending| *pending != id);
    mirror.control.update(&cx.replication.state, clear).await?;
    Err(Error::Restart("the resync has ended"))
}

/// Reports the lag of a paused mirror.
async fn observe(cx: &Context, mirror: &Mirror, local: Option<Description>) -> Result<!, Error> {
    let local = local.unwrap_or_default().state;
    let (mut report, mut updates, _requests) = author::open(cx, mirror).await?;
    loop {
        report_position(mirror, &report.state, &local, report.state.messages_after(local.last), None);
        match updates.next().await? {
            Update::Report(next) => report = *next,
            Update::Span(_) => return Err(Error::violation("messages that were not requested")),
        }
    }
}
