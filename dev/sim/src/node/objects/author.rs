//! The author of a catalog: lists its bucket, says what changed, and lets others read.

use std::cell::RefCell;
use std::rc::Rc;

use rhio_core::log::append::to_own;
use rhio_core::log::commit::Commit;
use rhio_core::object::ObjectKey;
use rhio_objects_proto::index::StoreError;
use rhio_objects_proto::publisher::reconnect::StoredEnd;

use super::commits::{CatalogCommit, Unappended};
use super::publishing::Publishing;
use super::recover::{begin_next_epoch, record_server, recover, stored_end};
use super::serve::{self, Shared};
use crate::base::{MS, SECOND};
use crate::broken::Broken;
use crate::bucket::client::{self, Failed};
use crate::exec::{Cx, Job, ended, first_ended};
use crate::model::bucket::Object;
use crate::nats::{Lost, Nats};
use crate::node::store::{descriptor_subject, ops_subject, server_subject};

/// How long a process waits that has seen another one at work.
const STAND_BACK: u64 = 2 * SECOND;

/// Why writing stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Nats,
    /// The state stream lacks operations that a reader has, or may have.
    Doubt,
    /// Another process has written to the catalog.
    Superseded,
    /// Another process with this key is at work.
    StandBack,
    /// An index has failed.
    Index,
}

impl From<Lost> for End {
    fn from(_: Lost) -> Self {
        Self::Nats
    }
}

impl From<StoreError> for End {
    fn from(_: StoreError) -> Self {
        Self::Index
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

pub async fn run(cx: Cx, volume: bool) {
    let shared = Rc::new(RefCell::new(Shared::default()));
    cx.spawn(serve::accept(cx.clone(), Rc::clone(&shared)));
    cx.with(|w| {
        let running: Vec<_> = w.procs.iter().filter(|(_, node)| **node == cx.node).map(|(proc, _)| *proc).collect();
        if running.len() > 1 {
            w.history.twins.extend(running);
        }
    });
    let mut doubted = false;
    let mut kept = None;
    loop {
        let nats = Nats::connect(&cx).await;
        let end = publish(&cx, &nats, &shared, volume, &mut kept, &mut doubted).await.err();
        nats.close();
        shared.borrow_mut().hide();
        cx.note(|| format!("catalog's author stops: {end:?}"));
        cx.touch();
        doubted |= end == Some(End::Doubt);
        kept.take_if(|_| matches!(end, Some(End::Doubt | End::Superseded | End::Index)));
        let rest = if end == Some(End::StandBack) { STAND_BACK + cx.between(0, SECOND) } else { 0 };
        cx.sleep(rest + cx.between(5 * MS, 200 * MS)).await;
    }
}

/// Objects by their keys, in order.
type Page = Vec<(ObjectKey, Object)>;

/// A listing in progress.
struct Listing {
    page: Option<Job<Result<Page, Failed>>>,
    /// The last key that it has returned.
    behind: Option<ObjectKey>,
    /// When the next one begins.
    due: u64,
    size: usize,
    poll: u64,
}

impl Listing {
    fn new(cx: &Cx) -> Self {
        let (size, poll) = cx.with(|w| w.config.buckets.as_ref().map_or((1, SECOND), |b| (b.page, b.poll)));
        Self { page: None, behind: None, due: 0, size, poll }
    }

    /// Goes on. Returns whether anything happened.
    fn step(&mut self, cx: &Cx, publishing: &mut Publishing) -> bool {
        if self.page.is_none() && publishing.census.has_capacity() && (self.behind.is_some() || cx.now() >= self.due) {
            if self.behind.is_none() {
                publishing.inventory.begin_listing();
            }
            let (cx, behind, size) = (cx.clone(), self.behind.clone(), self.size);
            self.page = Some(Box::pin(async move { client::list(&cx, behind, size).await }));
        }
        let Some(listed) = ended(&mut self.page) else { return false };
        let before = self.behind.take();
        match listed {
            Ok(page) if page.is_empty() => publishing.end_listing(true),
            Ok(page) => {
                self.behind = page.last().map(|(key, _)| key.clone()).or(before);
                publishing.page(page);
                return true;
            }
            Err(_) => publishing.end_listing(false),
        }
        self.due = cx.now() + self.poll;
        cx.wake_in(self.poll);
        true
    }
}

/// Fails unless the stored log ends where the writer does. Returns the state sequence of the staged operation, if that
/// is stored.
async fn check_stored(cx: &Cx, nats: &Nats, publishing: &mut Publishing) -> Result<Option<u64>, End> {
    match stored_end(nats, publishing).await? {
        StoredEnd::Same => Ok(None),
        StoredEnd::Staged(state_seq) => Ok(Some(state_seq)),
        StoredEnd::Lost if !cx.breaks(Broken::ContinueInDoubt) => Err(End::Doubt),
        StoredEnd::Lost | StoredEnd::Superseded => Err(End::Superseded),
    }
}

/// Continues the catalog in memory on a new connection.
async fn reconnect(cx: &Cx, nats: &Nats, publishing: &mut Publishing) -> Result<(), End> {
    publishing.end_listing(false);
    let stored = check_stored(cx, nats, publishing).await?;
    let log = publishing.writer.log();
    if publishing.server != nats.server {
        // The restart may have lost the other process's operations. The daemon knows of that process from its lease or
        // from a write conflict.
        if cx.with(|w| w.history.twins.contains(&cx.proc)) {
            return Err(End::Doubt);
        }
        record_server(nats, log).await?;
        publishing.server = nats.server;
    }
    cx.note(|| format!("author continues catalog {log:?}"));
    if let Some(state_seq) = stored {
        publishing.appended(state_seq);
    }
    Ok(())
}

/// `kept` is the catalog in memory, if there is one. `doubted`: otherwise a new epoch must start.
async fn publish(
    cx: &Cx,
    nats: &Nats,
    shared: &Rc<RefCell<Shared>>,
    volume: bool,
    kept: &mut Option<Publishing>,
    doubted: &mut bool,
) -> Result<(), End> {
    let publishing = match kept {
        Some(publishing) => {
            reconnect(cx, nats, publishing).await?;
            publishing
        }
        none => none.insert(Publishing::new(cx, recover(cx, nats, volume, *doubted).await?, nats.server)),
    };
    *doubted = false;
    let mut listing = Listing::new(cx);
    let mut appending = None;
    loop {
        nats.check()?;
        if std::mem::take(&mut shared.borrow_mut().doubted) {
            return Err(End::Doubt);
        }
        if std::mem::take(&mut shared.borrow_mut().is_superseded) {
            return Err(End::Superseded);
        }
        if publishing.needs_compaction() {
            check_stored(cx, nats, publishing).await?;
            let descriptor = begin_next_epoch(cx, nats, &publishing.descriptor).await?;
            publishing.start_compaction(descriptor);
        }
        publishing.fill();
        if appending.is_none() {
            publishing.stage()?;
            appending = append(cx, nats, publishing, shared);
        }
        let mut moved = false;
        if let Some(answer) = ended(&mut appending) {
            moved = true;
            publishing.appended(answer?);
        }
        while let Some((look, found, begun)) = first_ended(&mut publishing.running) {
            publishing.found(look, found, begun);
            moved = true;
        }
        moved |= listing.step(cx, publishing);
        publishing.check_index()?;
        show(cx, nats, shared, publishing);
        for old in publishing.take_obsolete_epochs() {
            let log = old.id();
            for subject in [ops_subject(old.author, log), server_subject(log), descriptor_subject(old.author, log)] {
                nats.purge(&subject, u64::MAX).await?;
            }
            moved = true;
        }
        if !moved {
            cx.changed().await;
        }
    }
}

/// Appends what is staged.
fn append(
    cx: &Cx,
    nats: &Nats,
    publishing: &Publishing,
    shared: &Rc<RefCell<Shared>>,
) -> Option<Job<Result<u64, Unappended>>> {
    let operation = publishing.writer.staged()?;
    let broken = cx.with(|w| w.config.broken);
    if broken == Some(Broken::ReleaseEarly) {
        shared.borrow_mut().early.push(operation.clone());
    }
    let (log, expected) = (publishing.descriptor.clone(), publishing.state_seq);
    let (subject, commit) = (ops_subject(log.author, log.id()), Commit::own(operation.raw().clone()));
    let commit = CatalogCommit { nats: nats.clone(), log, subject, commit, broken };
    Some(Box::pin(async move { to_own(&commit, expected).await?.ok_or(Unappended::Refused) }))
}

/// Lets sessions see what is durable.
fn show(cx: &Cx, nats: &Nats, shared: &Rc<RefCell<Shared>>, publishing: &Publishing) {
    let mut view = publishing.view();
    let mut open = shared.borrow_mut();
    if let Some(early) = open.early.iter().rfind(|operation| operation.log() == view.descriptor.id()) {
        view.head = Some(early.head());
    }
    if open.show(nats, view) {
        drop(open);
        cx.touch();
    }
}
