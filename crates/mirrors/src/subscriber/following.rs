//! The half of a session that makes everything but new messages follow: removals, settings and consumers. It also notices
//! a mirror that lacks messages.

use std::time::Duration;

use rhio_core::mirrors::StreamState;
use rhio_core::ranges::Ranges;
use rhio_nats::mirror::stream::Description;
use rhio_replication::status::text::counted;
use rhio_replication::status::{Diagnostic, ErrorCode};
use tokio::time::{Instant, sleep, timeout};

use super::receipts::Receipts;
use super::session::Session;
use super::{consumers, local, removals, source_config};
use crate::error::Error;
use crate::mirror::Topic;
use crate::settings::{self, Stage};
use crate::wire::Report;

/// How long a round waits for the messages in a report.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The check intervals between two rounds while nothing changes at the source.
const IDLE_CHECKS: u32 = 6;
/// The least pause between two rounds. It grows with the cost of a round, up to the maximum.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(30);
/// How long the same message must be missing. With a TTL, it may just have expired here first.
const MISSING_GRACE: Duration = Duration::from_secs(8);

/// Whether a mirror that lacks messages is replaced without an operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    Automatic,
    OnRequest,
}

pub struct Following<'a> {
    session: &'a Session<'a>,
    repair: Repair,
    /// The [`Report::round`] in which this session last compared the sequences. Each `rhio wait` starts a new one.
    compared_round: Option<u64>,
    /// What has been missing since that time.
    missing: Option<(Ranges, Instant)>,
    /// The source's and the mirror's state at the last comparison that found only held removals.
    held_at: Option<[StreamState; 2]>,
}

/// What a comparison has shown.
#[derive(Clone, Copy, Debug, Default)]
struct Verdict {
    /// The mirror has every message of the report.
    is_complete: bool,
    /// It has none that the source has removed.
    is_pruned: bool,
}

impl<'a> Following<'a> {
    pub fn new(session: &'a Session<'a>, repair: Repair) -> Self {
        Self { session, repair, compared_round: None, missing: None, held_at: None }
    }

    pub async fn run(&mut self) -> Result<!, Error> {
        let Session { cx, mirror, report, .. } = self.session;
        let mut reports = report.subscribe();
        let mut receipts = Receipts::new(self.session);
        loop {
            let report = reports.borrow_and_update().clone();
            let has_arrived = self.session.reaches(ARRIVAL_TIMEOUT, |it| it.through >= report.state.last).await;
            let started = Instant::now();
            let is_settled = self.round(&report, has_arrived, &mut receipts).await?;
            sleep(started.elapsed().clamp(MIN_PAUSE, MAX_PAUSE)).await;
            let checks = if is_settled && !mirror.has_new_finding() { IDLE_CHECKS } else { 1 };
            let changed = async {
                tokio::select! {
                    _ = reports.changed() => {}
                    () = mirror.recheck.notified() => {}
                }
            };
            let _ = timeout(cx.check_interval() * checks, changed).await;
        }
    }

    /// Returns whether nothing is left to do until the source changes.
    async fn round(&mut self, report: &Report, has_arrived: bool, receipts: &mut Receipts<'_>) -> Result<bool, Error> {
        let session = self.session;
        let Session { cx, mirror, .. } = session;
        let source = report.description();
        let local = local::describe(cx, &mirror.stream).await?;
        // During a backlog, the mirror's own limits have yet to remove what the source's have.
        let verdict = if has_arrived || source.is_queue() {
            let compared = receipts.during(report, Box::pin(self.compare(&source, &local, report.round))).await?;
            session.attempted(Topic::Removals, compared)?.unwrap_or_default()
        } else {
            Verdict::default()
        };
        let stage = if verdict.is_pruned { Stage::Exact } else { Stage::Loosen };
        let wanted = settings::updated(&local, &source, &mirror.overrides, stage);
        let updating = match settings::difference(&local.config, &wanted) {
            Some(_) => session.follow_settings(verdict.is_pruned.then_some(report)).await,
            None => Ok(()),
        };
        let updating = updating.and(source_config::store(cx, mirror, &report.config).await);
        let has_settings = session.attempted(Topic::Settings, updating)?.is_some();
        let following = consumers::follow(cx, mirror, &session.report().consumers, &local).await;
        let has_consumers = session.attempted(Topic::Consumers, following)?.is_some();
        if has_arrived && verdict.is_complete {
            receipts.confirm(report).await?;
        }
        if self.lost().is_some() {
            receipts.withdraw().await?;
        }
        let is_pruned = verdict.is_pruned || mirror.held().is_some();
        Ok(has_arrived && verdict.is_complete && is_pruned && has_settings && has_consumers)
    }

    async fn compare(&mut self, source: &Description, local: &Description, round: u64) -> Result<Verdict, Error> {
        let Session { cx, mirror, .. } = self.session;
        let states = [source.state, local.state];
        let has_compared = self.compared_round == Some(round);
        // With holes, one missing and one extra message would leave the same shape.
        if local.state.has_same_shape(&source.state) && (has_compared || source.state.holes() == 0) {
            self.track_missing(Ranges::default(), source, local)?;
            removals::release(cx, mirror).await?;
            return Ok(Verdict { is_complete: true, is_pruned: true });
        }
        if has_compared && self.held_at == Some(states) && mirror.held().is_some() && !mirror.has_new_finding() {
            return Ok(Verdict { is_complete: true, is_pruned: false });
        }
        let found = removals::compare(cx, mirror, source.state, local.state.last).await?;
        let missing = removals::unexplained_missing(&found, local);
        let is_complete = missing.is_empty();
        // Until a difference is gone, an equal shape proves nothing.
        self.compared_round = is_complete.then_some(round);
        self.track_missing(missing, source, local)?;
        let is_pruned = removals::apply(self.session, &found).await?;
        self.held_at = (is_complete && !is_pruned).then_some(states);
        Ok(Verdict { is_complete, is_pruned })
    }

    /// The messages that have been missing for longer than an expiry explains.
    fn lost(&self) -> Option<&Ranges> {
        self.missing.as_ref().filter(|(_, since)| since.elapsed() >= MISSING_GRACE).map(|(missing, _)| missing)
    }

    /// A mirror cannot store a message before its last one, so one that lacks a message has to be replaced.
    fn track_missing(&mut self, missing: Ranges, source: &Description, local: &Description) -> Result<(), Error> {
        let mirror = self.session.mirror;
        let before = self.missing.take().map(|(before, since)| (before.intersection(&missing), since));
        self.missing = before.filter(|(still, _)| !still.is_empty());
        if self.missing.is_none() {
            self.missing = (!missing.is_empty()).then(|| (missing, Instant::now()));
            mirror.find(Topic::Incomplete, None);
            return Ok(());
        }
        let Some(lost) = self.lost() else { return Ok(()) };
        let Some((first, last)) = lost.bounds() else { return Ok(()) };
        let reason =
            format!("the mirror lacks {} that the source has, from sequence {first}", counted(lost.count(), "message"));
        // After a raised `max_age`, they are too few and too old to copy a large stream for.
        let are_oldest = source.limit("max_age").is_some() && local.state.messages > 0 && last < local.state.first;
        if self.repair == Repair::Automatic && !are_oldest {
            return Err(Error::Rebuild(reason));
        }
        let message = format!("{reason}; to fill it again, run: {}", mirror.command("rhio resync"));
        mirror.find(Topic::Incomplete, Some(Diagnostic::new(ErrorCode::MirrorIncomplete, message)));
        Ok(())
    }
}
