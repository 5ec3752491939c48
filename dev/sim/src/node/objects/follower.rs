//! Follows an author's catalog: receives its operations, transfers the objects, and checkpoints the settled entries.

use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::log::append::to_copy;
use rhio_core::log::catalog::progress::Progress;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::object::ObjectKey;
use rhio_core::wire::{Frame, Interest, LogState, Pull};
use rhio_objects_proto::subscriber::replica::{Append, CatalogAction, CatalogReplica};
use rhio_objects_proto::subscriber::transfer_plan::{Outcome, PriorState, Task, TransferPlan};

use super::BUCKET;
use super::commits::{CatalogCommit, Unappended};
use super::fetcher::Fetcher;
use super::held::{Copied, Unread, recover, rule};
use super::index::{IndexAccess, SaveTimer};
use super::journal::Journal;
use crate::base::{MS, NodeId, SECOND};
use crate::broken::Broken;
use crate::bucket::client::Failed;
use crate::exec::{Cx, Job, ended};
use crate::invariant::Invariant;
use crate::nats::{Lost, Nats, Request, Response, Ticket};
use crate::network::{Closed, Connection, SILENCE, Wire};
use crate::node::store::{catalog_copy_subject, descriptor_subject, settled_subject};

/// How often progress is checked.
const TICK: u64 = SECOND / 2;
/// How long the operator takes to confirm deletes that are held.
const CONFIRM: u64 = 3 * SECOND;

/// Why a session ended. Whatever it was, the next one begins with a check of what is stored.
#[derive(Debug)]
enum End {
    Nats,
    Network,
    Stalled,
    /// The author begins a new epoch, or does not serve.
    Unavailable,
    /// Another process with this key is at work.
    StandBack,
    /// Another process with this key has written the journal.
    Fenced,
    /// The index has failed.
    Index,
}

impl From<Lost> for End {
    fn from(_: Lost) -> Self {
        Self::Nats
    }
}

impl From<Unread> for End {
    fn from(_: Unread) -> Self {
        Self::Nats
    }
}

impl From<Closed> for End {
    fn from(_: Closed) -> Self {
        Self::Network
    }
}

impl From<Unappended> for End {
    fn from(error: Unappended) -> Self {
        match error {
            Unappended::Lost => Self::Nats,
            Unappended::Refused => Self::StandBack,
        }
    }
}

pub async fn run(cx: Cx, author: NodeId, volume: bool) {
    let mut kept = None;
    loop {
        let nats = Nats::connect(&cx).await;
        let end = session(&cx, &nats, author, volume, &mut kept).await.err();
        nats.close();
        cx.note(|| format!("catalog's follower ends: {end:?}"));
        let rest = if matches!(end, Some(End::StandBack)) { 2 * SECOND } else { 0 };
        cx.sleep(rest + cx.between(20 * MS, 300 * MS)).await;
    }
}

fn copied<'a>(cx: &'a Cx, nats: &'a Nats, author: PublicKey, volume: bool) -> Copied<'a> {
    Copied {
        nats,
        author,
        newest: cx.breaks(Broken::SkipSucceed),
        index: IndexAccess::leader(cx, nats, author, volume),
    }
}

/// `kept` passes the replica from one session to the next.
async fn session(
    cx: &Cx,
    nats: &Nats,
    author: NodeId,
    volume: bool,
    kept: &mut Option<CatalogReplica<u64>>,
) -> Result<(), End> {
    let (key, broken) = cx.with(|w| (w.public_key(author), w.config.broken));
    let parallel = cx.with(|w| w.config.buckets.as_ref().map_or(1, |buckets| buckets.parallel));
    let journal = Rc::new(Journal::open(cx, author));
    let replica = recover(cx, &copied(cx, nats, key, volume), kept).await?;
    let provider = cx.with(|w| w.config.catalog_provider(cx.node, author));
    let conn = match Connection::dial(cx, provider).await {
        Ok(conn) => conn,
        Err(closed) => {
            *kept = Some(replica);
            return Err(closed.into());
        }
    };
    let fetcher = Fetcher { cx: cx.clone(), conn: conn.clone(), author: key, author_node: author, broken, journal };
    let mut run = FollowRun {
        cx: cx.clone(),
        nats: nats.clone(),
        author: key,
        broken,
        parallel,
        volume,
        saves: SaveTimer::new(cx),
        fetcher,
        replica,
        pulled: None,
        storing: None,
        noting: None,
        in_flight: BTreeMap::new(),
        moved: cx.now(),
        holding: None,
        alarm: 0,
    };
    let result = run.follow(&conn).await;
    conn.close();
    *kept = Some(run.replica);
    result
}

/// A task that is out.
struct Flight {
    task: Task,
    job: Option<Job<Result<Outcome, Failed>>>,
}

struct FollowRun {
    cx: Cx,
    nats: Nats,
    author: PublicKey,
    broken: Option<Broken>,
    parallel: usize,
    volume: bool,
    saves: SaveTimer,
    fetcher: Fetcher,
    replica: CatalogReplica<u64>,
    pulled: Option<Wire>,
    storing: Option<Job<Result<u64, Unappended>>>,
    noting: Option<Ticket>,
    in_flight: BTreeMap<ObjectKey, Flight>,
    moved: u64,
    /// Since when deletes are held.
    holding: Option<u64>,
    /// When it looks again whether anything is due.
    alarm: u64,
}

impl FollowRun {
    async fn follow(&mut self, conn: &Connection) -> Result<(), End> {
        let watch = conn.open();
        let interest = Interest::Bucket(BUCKET.to_owned());
        watch.send(&match self.fetcher.is_held() {
            true => Frame::Seek { author: self.author, interest },
            false => Frame::Watch(interest),
        });
        let mut tick = 0;
        loop {
            self.nats.check()?;
            conn.check()?;
            if self.fetcher.journal.is_fenced() {
                return Err(End::Fenced);
            }
            if self.cx.with(|w| w.forgetful.remove(&self.cx.node)) && self.replica.copy().is_some() {
                return Err(End::Nats);
            }
            if self.cx.now() >= tick {
                tick = self.cx.now() + TICK;
                self.cx.wake_in(TICK);
                self.check()?;
                self.save();
                self.give_up().await?;
            }
            self.fill()?;
            self.store();
            self.note();
            let mut moved = self.stored()?;
            moved |= self.noted().await?;
            moved |= self.finished();
            while let Some(frame) = watch.receive()? {
                let Frame::Logs(logs) = frame else { return Err(End::Unavailable) };
                self.on_logs(conn, logs).await?;
                moved = true;
            }
            while !self.replica.is_full()
                && let Some(wire) = &self.pulled
                && let Some(frame) = wire.receive()?
            {
                let Frame::Batch(batch) = frame else { return Err(End::Unavailable) };
                self.receive(batch.operation);
                moved = true;
            }
            self.replica.plan.trim();
            self.check_index()?;
            if !moved {
                self.cx.changed().await;
            }
        }
    }

    fn now_ms(&self) -> u64 {
        self.cx.now() / MS
    }

    /// Fails once the index has. Nothing that was computed since may leave the process.
    fn check_index(&self) -> Result<(), End> {
        let is_failed = self.replica.plan.failure().is_some() && self.broken != Some(Broken::IgnoreIndexFailure);
        if is_failed { Err(End::Index) } else { Ok(()) }
    }

    fn save(&mut self) {
        if self.saves.take_due() && self.replica.save() {
            self.cx.note(|| format!("the follower saves its index at {:?}", self.replica.plan.progress()));
        }
    }

    /// The provider says how far the log is; the first time also which one it is.
    async fn on_logs(&mut self, conn: &Connection, logs: Vec<LogState>) -> Result<(), End> {
        let before = self.replica.copy().map(|copy| copy.log());
        let copies = copied(&self.cx, &self.nats, self.author, self.volume);
        match self.replica.on_log_state(&copies, logs.into_iter().next(), self.fetcher.is_held()).await? {
            CatalogAction::Nothing => return Ok(()),
            CatalogAction::More => {}
            CatalogAction::Anew => return Err(End::Unavailable),
            // Of two processes with the author's key this may be the one that lags behind.
            CatalogAction::Older => {
                self.present_epoch(conn).await;
                return Err(End::Unavailable);
            }
        }
        let Some(copy) = self.replica.copy() else { return Ok(()) };
        if self.pulled.is_none() {
            let wire = conn.open();
            wire.send(&Frame::Pull(copy.pull()));
            if let Some(head) = copy.chain.head() {
                wire.send(&Frame::Applied(head));
            }
            self.pulled = Some(wire);
        }
        if before != Some(copy.log()) {
            self.cx.note(|| format!("a new epoch of the catalog: {:?}", copy.log()));
            if self.broken == Some(Broken::SkipSucceed) {
                self.replica.plan = TransferPlan::new(rule(&self.cx));
            }
        }
        Ok(())
    }

    /// Pulls its own epoch, as the daemon does to look for a fork. That shows the author that it has an older one.
    async fn present_epoch(&self, conn: &Connection) {
        let Some((copy, head)) = self.replica.copy().zip(self.replica.stored_head()) else { return };
        let wire = conn.open();
        wire.send(&Frame::Pull(Pull { next: head.seq, previous: None, ..copy.pull() }));
        let _ = wire.next(self.cx.now() + SILENCE).await;
    }

    fn receive(&mut self, raw: Bytes) {
        let accepted =
            Operation::verify(raw).and_then(|operation| self.replica.receive(operation.clone()).map(|()| operation));
        match accepted {
            Ok(operation) => {
                if self.broken == Some(Broken::ActBeforeStored) {
                    self.replica.plan.receive(operation.before().items, operation.entries(), self.now_ms());
                }
                if self.broken == Some(Broken::AcknowledgeBeforeCommit) {
                    self.acknowledge(operation.head());
                }
                self.moved = self.cx.now();
            }
            Err(error) => {
                let node = self.cx.node;
                let text = format!("node {node} holds an honest author's catalog against it: {error}");
                self.cx.with(|w| w.history.fail(Invariant::ValidFrames, text));
            }
        }
    }

    /// Appends what waits to the copy.
    fn store(&mut self) {
        if self.storing.is_none()
            && let Some(Append { log, commit, expected }) = self.replica.store()
            && let Some(copy) = self.replica.copy()
        {
            let (nats, subject) = (self.nats.clone(), catalog_copy_subject(self.author, log));
            let commit = CatalogCommit { nats, log: copy.descriptor.clone(), subject, commit, broken: self.broken };
            self.storing = Some(Box::pin(async move { to_copy(&commit, expected).await }));
        }
    }

    fn append(&self, subject: String, payload: Bytes, expected: u64) -> Ticket {
        let expected = (self.broken != Some(Broken::NoCompareAndSet)).then_some(expected);
        self.nats.send(Request::Append { subject, payload, expected })
    }

    /// The copy has what was being stored.
    fn stored(&mut self) -> Result<bool, End> {
        let Some(answer) = ended(&mut self.storing) else { return Ok(false) };
        let seq = answer?;
        let now = self.now_ms();
        let stored = self.replica.stored(seq, now);
        if let Some(last) = stored.last() {
            self.acknowledge(last.head());
        }
        let plan = &self.replica.plan;
        let unwanted = self.in_flight.iter().filter(|(key, flight)| !plan.is_current(key, flight.task.entry()));
        for (key, entry) in unwanted.map(|(key, flight)| (key.clone(), flight.task.entry())).collect::<Vec<_>>() {
            self.in_flight.remove(&key);
            self.replica.plan.fail(&key, entry, now);
        }
        Ok(true)
    }

    fn acknowledge(&self, head: Head) {
        let (Some(wire), Some(log)) = (&self.pulled, self.replica.copy().map(|copy| copy.log())) else { return };
        let node = self.cx.node;
        self.cx.with(|w| w.history.acknowledged(node, log, head, w.now, &w.sites));
        wire.send(&Frame::Applied(head));
    }

    /// Notes which entries are settled.
    fn note(&mut self) {
        if self.noting.is_none()
            && let Some(log) = self.replica.copy().map(|copy| copy.log())
            && let Some((note, settled)) = self.replica.begin_checkpoint()
        {
            let progress = Progress::decode(settled.clone()).expect("a checkpoint of ours");
            self.cx.with(|w| w.objects.check(|catalogs| catalogs.check_checkpoint(self.cx.node, log, &progress)));
            self.noting = Some(self.append(settled_subject(log), settled, note));
            self.save();
        }
    }

    async fn noted(&mut self) -> Result<bool, End> {
        let Some(answer) = self.noting.and_then(|ticket| self.nats.poll(ticket)) else { return Ok(false) };
        self.noting = None;
        let Response::Stored(seq) = answer? else { return Err(End::StandBack) };
        self.replica.end_checkpoint(seq);
        self.give_up().await?;
        Ok(true)
    }

    /// Drops older epochs that are of no use any more.
    async fn give_up(&mut self) -> Result<(), End> {
        for old in self.replica.retire_old_epochs(|_| false) {
            let log = old.id();
            let subjects = [catalog_copy_subject(self.author, log), settled_subject(log)];
            for subject in subjects.into_iter().chain([descriptor_subject(self.author, log)]) {
                self.nats.purge(&subject, u64::MAX).await?;
            }
        }
        Ok(())
    }

    /// Lets as much be done at once as may be.
    fn fill(&mut self) -> Result<(), End> {
        while self.in_flight.len() < self.parallel {
            let Some(task) = self.replica.plan.next(self.now_ms()) else { break };
            let here = match &task {
                Task::Store { put, .. } => self.replica.plan.find(&put.hash).cloned(),
                Task::Remove { .. } => None,
            };
            let is_omitted = self.replica.plan.is_omitted(task.key());
            self.check_index()?;
            if let Some(log) = self.replica.copy().map(|copy| copy.log()) {
                let received = self.replica.plan.received();
                self.cx.with(|w| w.objects.check(|catalogs| catalogs.check_task(self.cx.node, log, received, &task)));
            }
            if self.broken == Some(Broken::SettleEarly) {
                self.replica.settle(&task, Outcome::Done, self.now_ms());
            }
            if self.broken == Some(Broken::SkipAgain) && matches!(task, Task::Store { before: PriorState::Same, .. }) {
                self.replica.settle(&task, Outcome::Done, self.now_ms());
                continue;
            }
            let (fetcher, todo) = (self.fetcher.clone(), task.clone());
            let job: Job<_> = Box::pin(async move {
                if is_omitted {
                    fetcher.confirm_omitted(todo.key()).await?;
                }
                fetcher.work(&todo, here).await
            });
            self.in_flight.insert(task.key().clone(), Flight { task, job: Some(job) });
        }
        let now = self.cx.now();
        if let Some(due) = self.replica.plan.next_due() {
            let due = (due * MS).clamp(now + MS, now + TICK);
            if self.alarm <= now || due < self.alarm {
                self.alarm = due;
                self.cx.wake_in(due - now);
            }
        }
        Ok(())
    }

    /// Takes note of what has ended. Returns whether anything has.
    fn finished(&mut self) -> bool {
        let mut all = Vec::new();
        for (key, flight) in &mut self.in_flight {
            all.extend(ended(&mut flight.job).map(|outcome| (key.clone(), flight.task.clone(), outcome)));
        }
        let now = self.now_ms();
        let any = !all.is_empty();
        for (key, task, outcome) in all {
            self.in_flight.remove(&key);
            self.cx.note(|| format!("task {} for {key} ends: {outcome:?}", task.entry()));
            match outcome {
                Ok(outcome) => self.replica.settle(&task, outcome, now),
                Err(_) => self.replica.plan.fail(&key, task.entry(), now),
            }
            self.moved = self.cx.now();
        }
        any
    }

    fn check(&mut self) -> Result<(), End> {
        let now = self.cx.now();
        // Stands in for the operator who confirms held deletes.
        self.holding = self.replica.plan.deletes_held().map(|_| self.holding.unwrap_or(now));
        if self.holding.is_some_and(|since| now > since + CONFIRM) {
            self.replica.plan.confirm_deletes();
        }
        if self.replica.listed().is_some() && !self.replica.lacks_operations() {
            self.moved = now;
        } else if now > self.moved + SILENCE {
            return Err(End::Stalled);
        }
        Ok(())
    }
}
