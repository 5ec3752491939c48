//! Runs a bucket subscription's transfers concurrently, records their results, and drains them for a pause.
//!
//! The [`TransferPlan`] turns the author's catalog (the log of the bucket's changes) into tasks: `Store` stores an
//! object, and `Remove` deletes one. Live objects were written just now and may overtake the backlog, or history. A
//! commit marker, such as `_SUCCESS`, may be downloaded early but is written only after its data.

use std::cmp::Ordering;
use std::collections::{HashMap, HashSet};
use std::future::{pending, ready};
use std::sync::Arc;

use live::LiveQueue;
use repair::{RepairResult, Repairs};
use rhio_blobs::bucket::BucketError;
use rhio_core::object::ObjectKey;
use rhio_core::object::sizes::LARGE_CONTENT;
use rhio_core::object::sizes::MAX_SMALL_OBJECT_SIZE;
use rhio_core::settings::router::Deletes;
use rhio_core::sources::balancer::WantedContent;
use rhio_net::connection::Connection;
use rhio_net::priority::Priority;
use rhio_objects_proto::subscriber::churn::{ReplacementTracker, VersionAttempt};
use rhio_objects_proto::subscriber::concurrency::ConcurrencyLimit;
use rhio_objects_proto::subscriber::replica::CatalogCopy;
use rhio_objects_proto::subscriber::transfer_plan::{
    Backlog, MAX_TINY_OBJECT_SIZE, Outcome, Refusal, Task, TransferPlan,
};
use rhio_replication::control::{DRAIN_TIMEOUT, Permit, Requests};
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::debug;
use transfer::{Completed, Transfer};

use super::checkpoint::LocalCatalog;
use super::error::{SubscribeError, check_index};
use super::missing::{self, Notices};
use crate::transfer::checkpoint::{self, MultipartCheckpoint};
use crate::transfer::error::TransferError;
use crate::writer::destination::Destination;
use crate::writer::only_copies::{Expendable, MoveRecord};
use crate::writer::tables::{Additions, TableChanges};

mod live;
mod repair;
mod transfer;

/// Live objects that may be in flight beyond the concurrency limit.
const MAX_EXPEDITED: usize = 4;
/// The same with tiny objects, which wait for no larger one, live or not.
const MAX_EXPEDITED_WITH_TINY: usize = 2 * MAX_EXPEDITED;
/// Completed transfers that may wait for the bucket's stamp beyond the limit.
const MAX_UNSTAMPED: usize = 1024;

/// Whether the subscription writes. It follows the catalog in every state.
enum State {
    /// Transfers start as the plan releases them. A pause leads to `Draining`, and waits until the permit is dropped.
    Running(Permit),
    /// None starts. Those in flight are aborted at the deadline; once none is left, it is `Paused`.
    Draining { _permit: Permit, deadline: Instant },
    /// Nothing is in flight.
    Paused,
}

/// Whether an author has ever moved objects to the destination.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Moves {
    /// The record is not read yet, so no transfer starts.
    Unknown,
    Never,
    Unrecorded,
    Recorded,
}

pub enum Event {
    /// The record of moves has to be read or written.
    Moves,
    Completed(Box<Completed>),
    Repaired(Box<RepairResult>),
    /// The operator has paused or resumed the subscription.
    Command,
    DrainTimeout,
}

struct InFlight {
    entry: u64,
    /// 0 for a delete.
    size: u64,
    /// `None` for a delete.
    attempt: Option<VersionAttempt>,
    superseded: CancellationToken,
    stop: CancellationToken,
}

pub struct Scheduler<'a> {
    destination: &'a Arc<Destination>,
    /// The connection to the catalog's provider.
    connection: &'a Connection,
    state: State,
    moves: Moves,
    additions: Additions,
    in_flight: HashMap<ObjectKey, InFlight>,
    /// The commit markers among them that wait for their data. They do not count against the limit.
    gated: HashMap<ObjectKey, oneshot::Sender<()>>,
    pub live: LiveQueue,
    /// The live and tiny objects in flight that have overtaken the queue. They do not count against the limit either.
    expedited: HashSet<ObjectKey>,
    /// The transfers in flight that only wait for the bucket's stamp.
    unstamped: HashSet<ObjectKey>,
    /// How many catalog entries must arrive before the first transfer, once the provider has announced its catalog.
    history: Option<u64>,
    /// Tracks the objects that the source replaces faster than they can be transferred.
    churn: ReplacementTracker,
    notices: Notices,
    transfers: JoinSet<Completed>,
    repairs: Repairs<'a>,
    concurrency: ConcurrencyLimit,
    started: Instant,
}

impl<'a> Scheduler<'a> {
    pub fn new(destination: &'a Arc<Destination>, connection: &'a Connection) -> Self {
        let state = destination.subscription.control.permit().map_or(State::Paused, State::Running);
        Self {
            destination,
            connection,
            state,
            moves: if destination.subscription.has_bucket() { Moves::Unknown } else { Moves::Recorded },
            additions: Additions::default(),
            in_flight: Default::default(),
            gated: Default::default(),
            live: LiveQueue::default(),
            expedited: HashSet::new(),
            unstamped: HashSet::new(),
            history: None,
            churn: Default::default(),
            notices: Default::default(),
            transfers: Default::default(),
            repairs: Repairs::new(destination),
            concurrency: Default::default(),
            started: Instant::now(),
        }
    }

    pub fn is_paused(&self) -> bool {
        !matches!(self.state, State::Running(_))
    }

    pub fn is_idle(&self) -> bool {
        !self.is_paused() && self.in_flight.is_empty() && self.moves != Moves::Unknown
    }

    pub fn is_transferring(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Starts the transfers that are due, up to the concurrency limit.
    pub fn dispatch(&mut self, catalog: &mut LocalCatalog) {
        let subscription = &self.destination.subscription;
        catalog.plan.set_backlog(self.backlog(catalog));
        self.notices.update(subscription, &mut catalog.plan);
        if self.moves == Moves::Never && catalog.plan.has_moves() {
            self.moves = Moves::Unrecorded;
        }
        let Some(log) = catalog.copy().map(CatalogCopy::log).filter(|_| self.moves != Moves::Unknown) else { return };
        if self.is_paused() || subscription.control.is_paused() {
            return self.gated.clear();
        }
        if self.awaits_history(catalog) {
            return;
        }
        let oldest_epoch = catalog.copies().next().map_or(0, |copy| copy.descriptor.epoch);
        let plan = &mut catalog.plan;
        self.release_markers(plan);
        self.expedited.retain(|key| self.in_flight.contains_key(key) && !self.unstamped.contains(key));
        let has_moves = self.moves != Moves::Never;
        // Backups and a mirror's refill already keep what a source loses by going back in time.
        let keeps_newer = subscription.keys.backup_prefix.is_none() && subscription.mirror.is_none();
        let mut due = Vec::new();
        while let Some((task, priority)) = self.next_task(plan) {
            let key = task.key();
            let entry = task.entry();
            let put = match &task {
                Task::Store { put, .. } => Some(put),
                Task::Remove { .. } => None,
            };
            let is_nested = put.is_some() && plan.is_nested(key);
            // Keys such as `d` and `d/e` are nested. A bucket can detect their clash only once the first is stored.
            if is_nested && self.in_flight.keys().any(|other| other.is_below(key) || key.is_below(other)) {
                plan.postpone(key, entry, now_millis());
                continue;
            }
            let completes = plan.completed_folder(key).filter(|_| subscription.has_bucket());
            let is_old_part =
                |folder: &str, part: &ObjectKey| part.as_str().starts_with(folder) && !plan.may_list(part);
            if completes.is_some_and(|folder| self.in_flight.keys().any(|part| is_old_part(folder, part)))
                || plan.awaits_snapshot(key)
            {
                plan.postpone(key, entry, now_millis());
                continue;
            }
            // While the author is busy, a small object waits for a replica to have it. A large one is requested at
            // once, because the author redirects those requests itself.
            let deferral = put.and_then(|put| {
                let until = subscription.sources.defer_deadline(entry, plan.received())?;
                (1..LARGE_CONTENT).contains(&put.size).then_some((put.size, until))
            });
            let superseded = CancellationToken::new();
            let stop = CancellationToken::new();
            let attempt = put.map(|put| self.churn.begin(key, entry, put.size));
            let size = put.map_or(0, |put| put.size);
            let in_flight = InFlight { entry, size, attempt, superseded: superseded.clone(), stop: stop.clone() };
            self.in_flight.insert(key.clone(), in_flight);
            let release = (plan.is_released(key) == Some(false)).then(|| {
                let (sender, receiver) = oneshot::channel();
                self.gated.insert(key.clone(), sender);
                receiver
            });
            let newer = put.filter(|_| keeps_newer).and_then(|put| plan.newer_content(put));
            let transfer = Transfer {
                destination: Arc::clone(self.destination),
                wanted: WantedContent { log, entry, is_rare: false, spares_author: deferral.is_some() },
                priority,
                deferral,
                copy_from: put.and_then(|put| plan.copy_source(&put.hash).cloned()),
                is_nested,
                // A key is omitted if the author has rebuilt its catalog in a new epoch that lacks it.
                omitted_since: plan.is_omitted(key).then_some(oldest_epoch),
                is_marker: plan.is_marker(key),
                may_overwrite: plan.may_overwrite(key),
                expendable: Expendable::new(has_moves, || plan.tracked(key)).except(newer),
                tables: TableChanges {
                    withdrawn: plan.withdrawn_markers(key),
                    additions: Arc::clone(&self.additions),
                    is_completion: completes.is_some(),
                    has_moves,
                    is_overdue: plan.failures(key) >= missing::QUIET_RETRIES,
                },
                rejection: put.and_then(|put| self.expected_rejection(plan, key, put.size)),
                is_volatile: attempt.is_some_and(VersionAttempt::needs_single_request),
                release,
                // A running recheck of this key is stopped, and the transfer waits until it has ended.
                after: self.repairs.supersede(key),
                superseded,
                stop,
                task,
            };
            // The session ends with that error.
            if plan.failure().is_some() {
                return;
            }
            due.push(transfer);
        }
        self.spawn(due);
    }

    /// A provider serves the requests of one priority in turn. So a tiny object needs a higher one to overtake the
    /// larger objects that are in flight.
    fn spawn(&mut self, due: Vec<Transfer>) {
        let is_tiny = |it: &Transfer| matches!(&it.task, Task::Store { put, .. } if put.size <= MAX_TINY_OBJECT_SIZE);
        let overtakes = due.iter().any(is_tiny) && self.has_larger_than_tiny();
        for mut transfer in due {
            if overtakes && is_tiny(&transfer) {
                transfer.priority = Priority::Live;
            }
            self.transfers.spawn(transfer.run());
        }
    }

    fn has_larger_than_tiny(&self) -> bool {
        self.in_flight.values().any(|transfer| transfer.size > MAX_TINY_OBJECT_SIZE)
    }

    /// Whether transfers must wait until the announced catalog has arrived. They do if the plan knows no stored object:
    /// the checkpoint may be lost, and the bucket may still hold objects whose deletes awaited confirmation as a mass
    /// delete. Transfers during the replay would find only some of those objects, and their deletes would be applied,
    /// because the guard against mass deletes would not count the others.
    fn awaits_history(&mut self, catalog: &LocalCatalog) -> bool {
        let Some(listed) = catalog.listed() else { return false };
        let is_at_risk = self.destination.subscription.deletes == Deletes::Follow && catalog.plan.stored_objects() == 0;
        let history = self.history.get_or_insert(if is_at_risk { listed.total.items } else { 0 });
        catalog.plan.received() < listed.total.items.min(*history)
    }

    /// The plan's next task within the limit, or else one that may exceed it.
    fn next_task(&mut self, plan: &mut TransferPlan) -> Option<(Task, Priority)> {
        let exempt = self.gated.len() + self.expedited.len() + self.unstamped.len().min(MAX_UNSTAMPED);
        if self.in_flight.len() < self.concurrency.limit() + exempt
            && let Some(task) = plan.next(now_millis())
        {
            let priority = if self.live.take(task.entry()) { Priority::Live } else { Priority::History };
            return Some((task, priority));
        }
        let task = self.next_live(plan).or_else(|| self.next_tiny(plan))?;
        self.expedited.insert(task.key().clone());
        Some((task, Priority::Live))
    }

    /// A live object that would wait behind history.
    fn next_live(&mut self, plan: &mut TransferPlan) -> Option<Task> {
        if self.expedited.len() >= MAX_EXPEDITED {
            return None;
        }
        std::iter::from_fn(|| self.live.pop()).find_map(|key| plan.expedite(&key))
    }

    /// A tiny object that would wait for a larger one to finish. On a slow link, those in flight finish together.
    fn next_tiny(&self, plan: &mut TransferPlan) -> Option<Task> {
        if self.expedited.len() >= MAX_EXPEDITED_WITH_TINY || !self.has_larger_than_tiny() {
            return None;
        }
        plan.next_tiny(now_millis())
    }

    /// Starts the due rechecks of the keys on which a former leader's request may have taken effect after a failover.
    pub fn recheck(&mut self, catalog: &LocalCatalog) {
        if !self.is_paused() && !self.destination.subscription.control.is_paused() {
            let has_moves = self.moves != Moves::Never || catalog.plan.has_moves();
            self.repairs.start(catalog, has_moves, |key| self.in_flight.contains_key(key));
        }
    }

    /// What the plan has yet to receive: `Entries` that the provider has announced (`listed`) or may still announce, or
    /// `Changes` that the author has not logged yet (`pending`).
    fn backlog(&self, catalog: &LocalCatalog) -> Backlog {
        let subscription = &self.destination.subscription;
        let Some(listed) = catalog.listed() else { return Backlog::Entries };
        match listed.total.items.cmp(&catalog.plan.received()) {
            Ordering::Greater => Backlog::Entries,
            // A replica does not know what the author has yet to log.
            _ if subscription.provider() != Some(subscription.author) => Backlog::None,
            Ordering::Equal if listed.pending == Some(0) => Backlog::None,
            // An announcement that is older than the last entry does not count.
            Ordering::Equal | Ordering::Less => Backlog::Changes,
        }
    }

    /// Lets each waiting commit marker be written once its data has arrived. If the plan has cancelled that write
    /// (`None`), the sender is dropped, which ends the transfer.
    fn release_markers(&mut self, plan: &mut TransferPlan) {
        for (key, sender) in std::mem::take(&mut self.gated) {
            match plan.is_released(&key) {
                Some(true) if plan.failure().is_none() => drop(sender.send(())),
                Some(_) => drop(self.gated.insert(key, sender)),
                None => {}
            }
        }
    }

    /// Why a download would be wasted: the bucket rejected this object in an earlier session, or had no space for a
    /// smaller one. The plan retries one such object at a time, as a trial.
    fn expected_rejection(&self, plan: &TransferPlan, key: &ObjectKey, size: u64) -> Option<Diagnostic> {
        if plan.failures(key) == 0
            && let Some(diagnostic) = self.destination.subscription.failures.get(key.as_str())
            && matches!(refusal(diagnostic.error_code()), Some(Refusal::Forbidden | Refusal::Retained))
        {
            return Some(diagnostic);
        }
        let error = self.destination.quota.expected_error(size).filter(|_| !plan.is_trial(key))?;
        Some(Diagnostic::new(ErrorCode::BucketFull, format!("failed to replicate '{key}': {error}; retrying")))
    }

    /// Stops the transfers that newer entries have replaced, except those of small objects. One also continues if its
    /// object keeps being replaced and the new version is not much smaller, or else no version might ever arrive.
    pub fn cancel_superseded(&self, plan: &TransferPlan) {
        drop_obsolete_downloads(self.destination, plan, |key| self.in_flight.contains_key(key));
        for (key, transfer) in self.in_flight.iter().filter(|(key, transfer)| !plan.is_current(key, transfer.entry)) {
            let continues = transfer.attempt.zip(plan.wanted(key)).is_some_and(|(old, new)| old.continues(new.size));
            // A superseded transfer aborts its multipart upload.
            if plan.failure().is_some() {
                return;
            }
            transfer.superseded.cancel();
            if !continues {
                transfer.stop.cancel();
            }
        }
    }

    /// Cancel-safe.
    pub async fn next(&mut self) -> Event {
        let control = &self.destination.subscription.control;
        let seen = Requests { paused: self.is_paused(), ..control.requests() };
        let deadline = async {
            match self.state {
                State::Draining { deadline, .. } => tokio::time::sleep_until(deadline).await,
                State::Running(_) | State::Paused => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = ready(()), if matches!(self.moves, Moves::Unknown | Moves::Unrecorded) => Event::Moves,
            () = control.changed(seen) => Event::Command,
            // A panic ends the process, so a task fails to join only while the runtime shuts down.
            Some(Ok(completed)) = self.transfers.join_next() => Event::Completed(Box::new(completed)),
            checked = self.repairs.next() => Event::Repaired(Box::new(checked)),
            () = deadline => Event::DrainTimeout,
        }
    }

    /// Returns whether replication has advanced or resumed.
    pub async fn handle(&mut self, event: Event, catalog: &mut LocalCatalog) -> Result<bool, SubscribeError> {
        let has_advanced = match event {
            Event::Moves => {
                self.moves = Box::pin(record_moves(self.destination, self.moves)).await?;
                false
            }
            Event::Completed(completed) if completed.unstamped.is_some() => {
                self.gated.remove(completed.task.key());
                self.unstamped.insert(completed.task.key().clone());
                self.transfers.spawn(completed.stamp(Arc::clone(self.destination)));
                false
            }
            Event::Completed(completed) => self.complete(*completed, catalog).await?,
            Event::Repaired(checked) => {
                self.repairs.complete(*checked)?;
                self.recheck(catalog);
                false
            }
            Event::Command => self.apply_command(&catalog.plan).await?,
            Event::DrainTimeout => {
                // A multipart upload keeps its checkpoint, as after a crash.
                self.transfers.abort_all();
                while let Some(joined) = self.transfers.join_next().await {
                    if let Ok(completed @ Completed { unstamped: None, .. }) = joined {
                        self.complete(completed, catalog).await?;
                    }
                }
                self.unstamped.clear();
                self.in_flight
                    .drain()
                    .for_each(|(key, transfer)| catalog.plan.postpone(&key, transfer.entry, now_millis()));
                false
            }
        };
        if self.is_paused() && self.in_flight.is_empty() {
            self.state = State::Paused;
        }
        Ok(has_advanced)
    }

    /// Follows a pause or resume command. Returns whether it is running.
    async fn apply_command(&mut self, plan: &TransferPlan) -> Result<bool, SubscribeError> {
        let permit = self.destination.subscription.control.permit();
        self.state = match (std::mem::replace(&mut self.state, State::Paused), permit) {
            (State::Paused, Some(permit)) => {
                // The source may have changed or deleted an object whose upload the pause interrupted.
                abort_obsolete_uploads(self.destination, plan, &permit).await?;
                State::Running(permit)
            }
            (_, Some(permit)) => State::Running(permit),
            (State::Running(_permit), None) => {
                self.repairs.shutdown().await;
                State::Draining { _permit, deadline: Instant::now() + DRAIN_TIMEOUT }
            }
            (state, None) => state,
        };
        Ok(!self.is_paused())
    }

    /// Records a result in the plan and the status. Returns whether it was a success.
    async fn complete(&mut self, completed: Completed, catalog: &mut LocalCatalog) -> Result<bool, SubscribeError> {
        let Completed { task, outcome, has_fetched, has_advanced, .. } = completed;
        let key = task.key();
        let entry = task.entry();
        let subscription = &*self.destination.subscription;
        self.in_flight.remove(key);
        self.gated.remove(key);
        self.unstamped.remove(key);
        match outcome {
            Ok(outcome) => {
                // Otherwise the key's status is about a newer entry.
                let is_current = catalog.plan.is_current(key, entry);
                check_index(&catalog.plan)?;
                if is_current {
                    missing::report_outcome(subscription, &task, outcome);
                    self.churn.end(key);
                } else if outcome == Outcome::Done {
                    missing::report_progress(subscription, &task);
                }
                if has_fetched && matches!(&task, Task::Store { put, .. } if put.size <= MAX_SMALL_OBJECT_SIZE) {
                    self.concurrency.on_stored(self.connection.min_rtt(), self.started.elapsed());
                }
                if let (Task::Store { put, .. }, Outcome::Done) = (&task, outcome) {
                    // Offer the object to content validation, in which nodes vote on its validity.
                    self.destination.cx.validation.report(std::iter::once_with(|| subscription.stored_candidate(put)));
                }
                catalog.settle(&task, outcome, now_millis());
                return Ok(true);
            }
            Err(TransferError::State(error)) => return Err(error.into()),
            Err(TransferError::UncountedOverwrite) => catalog.plan.report_overwrite(key, entry, now_millis()),
            Err(error) if error.is_connection() => {
                self.destination.admission.interrupt();
                return Err(SubscribeError::Write(error));
            }
            // If the whole bucket fails, the session ends.
            Err(TransferError::Bucket(error)) if error.is_general() && subscription.bucket.check().await.is_err() => {
                return Err(error.into());
            }
            Err(error) if error.is_fan_out_limit() => {
                debug!(
                    parent: subscription.status.span(),
                    %key,
                    "author is at its fan-out limit; waiting for a replica to have the object"
                );
                catalog.plan.postpone(key, entry, now_millis());
            }
            Err(error) => {
                missing::report_failure(subscription, &task, &error, catalog.plan.failures(key));
                if let (Task::Store { put, .. }, TransferError::Bucket(BucketError::Full { .. })) = (&task, &error) {
                    self.destination.quota.rejected(put.size, error.to_string());
                    // The spool may be on the same disk.
                    if self.destination.cx.store.buckets().are_folders() {
                        self.destination.resume_states.free_disk_space();
                    }
                }
                // These can last, and their trials are rare.
                if matches!(refusal((&error).into()), Some(Refusal::Forbidden | Refusal::Retained)) {
                    self.destination.resume_states.remove(key);
                }
                let is_interrupted =
                    matches!(error, TransferError::Fetch(_) | TransferError::Stalled | TransferError::NoSource);
                match refusal((&error).into()).filter(|_| matches!(task, Task::Store { .. })) {
                    Some(why) => catalog.plan.refuse(key, entry, why, now_millis()),
                    // A download that advances needs no backoff.
                    None if is_interrupted && has_advanced => catalog.plan.postpone(key, entry, now_millis()),
                    None => catalog.plan.fail(key, entry, now_millis()),
                }
            }
        }
        Ok(false)
    }

    /// Aborts all transfers, and only then releases the permit.
    pub async fn shutdown(&mut self) {
        if self.is_transferring() && self.connection.close_reason().is_some() {
            self.destination.admission.interrupt();
        }
        self.transfers.shutdown().await;
        self.repairs.shutdown().await;
        self.state = State::Paused;
    }
}

/// Reads the record, and writes it again in case one of its two copies was lost.
async fn record_moves(destination: &Destination, known: Moves) -> Result<Moves, SubscribeError> {
    let record = MoveRecord::new(&destination.cx, &destination.subscription);
    if known == Moves::Unknown && !record.exists().await? {
        return Ok(Moves::Never);
    }
    record.write().await?;
    Ok(Moves::Recorded)
}

/// Drops what was downloaded of versions that the plan no longer wants.
fn drop_obsolete_downloads(destination: &Destination, plan: &TransferPlan, is_in_flight: impl Fn(&ObjectKey) -> bool) {
    destination
        .resume_states
        .retain(|key, hash| is_in_flight(key) || plan.wanted(key).is_some_and(|put| put.hash == *hash));
}

/// Aborts the multipart uploads of versions that the plan no longer wants. Those of imports and backups stay.
pub async fn abort_obsolete_uploads(
    destination: &Destination,
    plan: &TransferPlan,
    _: &Permit,
) -> Result<(), SubscribeError> {
    drop_obsolete_downloads(destination, plan, |_| false);
    let keys = &destination.subscription.keys;
    let is_wanted = |upload: &MultipartCheckpoint| {
        upload.bucket != destination.bucket().name()
            || upload.is_import()
            || keys.remote(&upload.key).is_none_or(|key| plan.wanted(&key).is_some_and(|put| upload.is_of(&put)))
            || plan.failure().is_some()
    };
    checkpoint::sweep(&destination.cx, is_wanted).await.map_err(SubscribeError::Write)?;
    check_index(plan)
}

/// The errors that affect many objects alike, and may clear later.
fn refusal(cause: ErrorCode) -> Option<Refusal> {
    match cause {
        ErrorCode::BucketFull => Some(Refusal::Full),
        ErrorCode::S3Permission | ErrorCode::S3Refuses => Some(Refusal::Forbidden),
        ErrorCode::ObjectRetained | ErrorCode::S3Unconditional => Some(Refusal::Retained),
        _ => None,
    }
}
