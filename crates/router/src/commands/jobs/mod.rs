//! The table of jobs: [long commands](crate::long_command) that the client polls by id. It is kept only in memory,
//! because each job is safe to repeat.
//!
//! `promote` and `demote` move mirrored streams and JetStream consumers between sites in a failover. `verify` and
//! `resync --prune` are scans, which read a whole destination.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_api::CommandError;
use rhio_api::model::{Job, JobProgress};
use rhio_core::id::PublicKey;
pub use rhio_objects_ops::restore::Request as RestoreRequest;
use rhio_replication::runtime::progress::Progress;
use rhio_replication::status::Diagnostic;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::replies::MAX_LISTED;
use crate::long_command::{LongCommand, PollTimeout};

mod mirrored;
mod readiness;
mod refresh;
mod report;
pub mod runner;
mod scope;

/// The maximum number of unfinished scans, and of other jobs. They count separately, so that scans never block a
/// failover.
const MAX_UNFINISHED: usize = 8;
const MAX_RESULTS: usize = 32;
const RESULT_TTL: Duration = Duration::from_secs(600);
/// The longest wait of one request.
const MAX_WAIT: Duration = Duration::from_secs(15);
/// A verification or a restore is cancelled if it is not polled for this long.
const POLL_TIMEOUT: PollTimeout = PollTimeout::FromStart(Duration::from_secs(60));
const SUPERSEDED: &str = "cancelled by a later demote";

/// The outcome of requesting a current listing from each author.
type Refreshed = BTreeMap<PublicKey, Result<(), Diagnostic>>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Resumes the paused consumers that track those of the source site, for this site's applications.
    Promote {
        /// Moves only this consumer.
        consumer: Option<String>,
        dry_run: bool,
        /// Does not wait for the source.
        force: bool,
        /// How long the source may take to drain.
        timeout: Duration,
    },
    /// Pauses the consumers, and lets them track those of the source site.
    Demote {
        /// Moves only this consumer.
        consumer: Option<String>,
    },
    /// Compares the destination with the source.
    Verify {
        /// Also rehashes the content.
        deep: bool,
    },
    /// Resyncs a KV bucket, and removes the keys that the source no longer has.
    Prune,
    /// Writes a bucket's objects as they were at a time.
    Restore(RestoreRequest),
}

impl JobKind {
    fn is_scan(&self) -> bool {
        matches!(self, Self::Verify { .. } | Self::Prune | Self::Restore(_))
    }

    fn needs_source(&self) -> bool {
        !matches!(self, Self::Promote { force: true, .. } | Self::Demote { .. } | Self::Restore(_))
    }

    fn consumer(&self) -> Option<&str> {
        match self {
            Self::Promote { consumer, .. } | Self::Demote { consumer } => consumer.as_deref(),
            Self::Verify { .. } | Self::Prune | Self::Restore(_) => None,
        }
    }

    /// Whether this job cancels an earlier one on the same subscription. A demotion cancels a promotion of the same
    /// consumers, which could otherwise finish later and undo it.
    fn supersedes(&self, earlier: &Self) -> bool {
        let overlaps = self.consumer().zip(earlier.consumer()).is_none_or(|(own, other)| own == other);
        matches!(self, Self::Demote { .. }) && matches!(earlier, Self::Promote { .. }) && overlaps
    }
}

/// A job's work on one subscription.
pub struct JobPart {
    pub id: String,
    /// The subscription as `rhio status` names it.
    pub title: String,
    /// Its phase is empty once the work has ended.
    pub progress: Progress,
}

pub struct JobEntry {
    pub id: String,
    pub kind: JobKind,
    pub parts: Vec<JobPart>,
    /// What the selected patterns lack. A command with other gaps has another result, so it cannot join this job.
    gaps: Vec<String>,
    /// When the latest of the commands that share it arrived.
    requested: Mutex<Instant>,
    superseded: CancellationToken,
    command: LongCommand<Option<Finished>>,
}

#[derive(Clone)]
struct Finished {
    at: Instant,
    job: Job,
}

impl JobEntry {
    pub fn finish(&self, job: Job) {
        let finished = Finished { at: Instant::now(), job: Job { id: self.id.clone(), ..job } };
        self.command.update(|state| *state = Some(finished));
    }

    /// Returns the reason once the job is no longer wanted.
    pub async fn cancelled(&self) -> &'static str {
        if !matches!(self.kind, JobKind::Verify { .. } | JobKind::Restore(_)) {
            self.superseded.cancelled().await;
            return SUPERSEDED;
        }
        self.command.abandoned(POLL_TIMEOUT).await;
        "cancelled because nobody polled the job for a minute"
    }

    fn finished_at(&self) -> Option<Instant> {
        self.command.state().as_ref().map(|finished| finished.at)
    }

    fn is_running(&self) -> bool {
        self.finished_at().is_none() && !self.superseded.is_cancelled()
    }

    fn includes(&self, part: &JobPart) -> bool {
        self.parts.iter().any(|own| own.id == part.id)
    }

    fn describe_running(&self) -> Job {
        let mut unfinished = self.parts.iter().filter_map(|part| {
            let JobProgress { phase, done, total } = part.progress.get();
            (!phase.is_empty()).then(|| JobProgress { phase: format!("{}: {phase}", part.title), done, total })
        });
        let mut progress = unfinished.next();
        if let Some(progress) = progress.as_mut().filter(|_| self.parts.len() > MAX_LISTED) {
            progress.phase = format!("{} of {} left; {}", unfinished.count() + 1, self.parts.len(), progress.phase);
        }
        let message = format!("job {} is running", self.id);
        Job { id: self.id.clone(), message, progress: progress.unwrap_or_default(), ..Job::default() }
    }
}

pub enum Admission {
    /// The caller has to run it.
    New(Arc<JobEntry>),
    /// The id of an identical job that is running.
    Joined(String),
}

#[derive(Default)]
pub struct Jobs {
    entries: Mutex<Vec<Arc<JobEntry>>>,
    /// Lets one scan run at a time, which bounds memory.
    scan_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Jobs {
    /// `requested` is when the command arrived. Others may have overtaken it while it waited for listings.
    pub fn admit(
        &self,
        kind: JobKind,
        parts: Vec<JobPart>,
        gaps: Vec<String>,
        requested: Instant,
    ) -> Result<Admission, CommandError> {
        let mut entries = self.entries.lock();
        expire(&mut entries);
        let mut later = entries.iter().filter(|entry| *entry.requested.lock() > requested);
        if later.any(|entry| entry.kind.supersedes(&kind) && parts.iter().any(|part| entry.includes(part))) {
            return Err(CommandError::conflict(SUPERSEDED));
        }
        let mut unfinished = 0;
        for entry in entries.iter().filter(|entry| entry.is_running()) {
            let shared = parts.iter().filter(|part| entry.includes(part)).count();
            if entry.kind == kind && entry.gaps == gaps && shared == parts.len() && shared == entry.parts.len() {
                *entry.requested.lock() = requested;
                return Ok(Admission::Joined(entry.id.clone()));
            }
            if kind.supersedes(&entry.kind) && shared > 0 {
                entry.superseded.cancel();
            } else if entry.kind.is_scan() == kind.is_scan() {
                unfinished += 1;
            }
        }
        if unfinished >= MAX_UNFINISHED {
            return Err(CommandError::unavailable(format!(
                "{MAX_UNFINISHED} such jobs are already running; try again later"
            )));
        }
        let entry = Arc::new(JobEntry {
            id: format!("{:016x}", fastrand::u64(..)),
            kind,
            parts,
            gaps,
            requested: Mutex::new(requested),
            superseded: CancellationToken::new(),
            command: LongCommand::new(None),
        });
        entries.push(Arc::clone(&entry));
        Ok(Admission::New(entry))
    }

    /// Returns the job once it has ended, or after `wait`.
    pub async fn poll(&self, id: &str, wait: Duration) -> Result<Job, CommandError> {
        let unknown = "no such job: it has expired, or the node restarted or failed over; repeat the command";
        let entry = self.find(id).ok_or_else(|| CommandError::not_found(unknown))?;
        let polled = entry.command.poll().wait(wait.min(MAX_WAIT)).await;
        Ok(polled.state.map_or_else(|| entry.describe_running(), |finished| finished.job))
    }

    fn find(&self, id: &str) -> Option<Arc<JobEntry>> {
        let mut entries = self.entries.lock();
        expire(&mut entries);
        entries.iter().find(|entry| entry.id == id).cloned()
    }
}

/// Drops expired results, and the oldest beyond the limit.
fn expire(entries: &mut Vec<Arc<JobEntry>>) {
    entries.sort_by_cached_key(|entry| entry.finished_at().map(std::cmp::Reverse));
    let mut results = 0;
    entries.retain(|entry| {
        entry.finished_at().is_none_or(|at| {
            results += 1;
            results <= MAX_RESULTS && at.elapsed() < RESULT_TTL
        })
    });
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    const VERIFY: JobKind = JobKind::Verify { deep: false };

    fn promote(consumer: Option<&str>) -> JobKind {
        let consumer = consumer.map(str::to_owned);
        JobKind::Promote { consumer, dry_run: false, force: false, timeout: Duration::ZERO }
    }

    fn demote(consumer: Option<&str>) -> JobKind {
        JobKind::Demote { consumer: consumer.map(str::to_owned) }
    }

    fn parts(id: usize) -> Vec<JobPart> {
        vec![JobPart { id: id.to_string(), title: id.to_string(), progress: Progress::default() }]
    }

    fn admit(jobs: &Jobs, kind: JobKind, id: usize) -> Result<Admission, CommandError> {
        jobs.admit(kind, parts(id), Vec::new(), Instant::now())
    }

    fn start(jobs: &Jobs, kind: JobKind, id: usize) -> Arc<JobEntry> {
        let Ok(Admission::New(entry)) = admit(jobs, kind, id) else { panic!("expected a new job") };
        entry
    }

    #[test]
    fn scans_are_bounded_and_do_not_block_a_promotion() {
        let jobs = Jobs::default();
        let scans: Vec<_> = (0..MAX_UNFINISHED).map(|id| start(&jobs, VERIFY, id)).collect();
        assert!(matches!(admit(&jobs, VERIFY, 0), Ok(Admission::Joined(id)) if id == scans[0].id));
        assert!(admit(&jobs, JobKind::Prune, 0).is_err());
        assert!(admit(&jobs, promote(None), 0).is_ok());
    }

    #[test]
    fn a_demotion_cancels_the_waiting_promotion_of_its_subscription() {
        let jobs = Jobs::default();
        let same = start(&jobs, promote(None), 0);
        let other = start(&jobs, promote(None), 1);
        start(&jobs, demote(None), 0);
        assert!(same.cancelled().now_or_never().is_some());
        assert!(other.cancelled().now_or_never().is_none());
        assert_ne!(start(&jobs, promote(None), 0).id, same.id);
    }

    #[test]
    fn a_demotion_cancels_a_promotion_that_it_has_overtaken() {
        let jobs = Jobs::default();
        let earlier = Instant::now() - Duration::from_secs(1);
        start(&jobs, demote(None), 0).finish(Job::default());
        assert_eq!([0, 1].map(|id| jobs.admit(promote(None), parts(id), Vec::new(), earlier).is_ok()), [false, true]);
    }

    #[test]
    fn only_jobs_for_the_same_consumer_are_joined() {
        for kind in [promote, demote] {
            let jobs = Jobs::default();
            let first = start(&jobs, kind(Some("billing")), 0);
            start(&jobs, kind(Some("audit")), 0);
            start(&jobs, kind(None), 0);
            assert!(matches!(admit(&jobs, kind(Some("billing")), 0), Ok(Admission::Joined(id)) if id == first.id));
        }
    }

    #[test]
    fn a_demotion_cancels_only_a_promotion_whose_consumers_overlap() {
        for (promoted, demoted, is_cancelled) in [
            (Some("billing"), Some("audit"), false),
            (Some("billing"), Some("billing"), true),
            (Some("billing"), None, true),
            (None, Some("billing"), true),
        ] {
            let jobs = Jobs::default();
            let promotion = start(&jobs, promote(promoted), 0);
            start(&jobs, demote(demoted), 0);
            assert_eq!(promotion.cancelled().now_or_never().is_some(), is_cancelled, "{promoted:?} {demoted:?}");
        }
    }

    #[test]
    fn results_are_bounded_and_running_jobs_stay() {
        let jobs = Jobs::default();
        let running = start(&jobs, VERIFY, 1);
        for _ in 0..2 * MAX_RESULTS {
            start(&jobs, VERIFY, 0).finish(Job::default());
        }
        assert!(jobs.find(&running.id).is_some());
        assert_eq!(jobs.entries.lock().len(), MAX_RESULTS + 1);
    }
}
