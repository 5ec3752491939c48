//! An entry's index on this process's disk, and the reads of the state stream that confirm it.

use std::cell::Cell;

use rhio_core::id::{LogId, PublicKey};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Head;
use rhio_objects_proto::index::{Index, StoreError};

use super::commits::CommitReader;
use crate::broken::Broken;
use crate::exec::Cx;
use crate::model::disk::{Disks, Origin, Path, Role};
use crate::nats::{Lost, Nats, Request, Which};
use crate::node::store::{Stored, catalog_copy_subject, ops_subject};

/// One load's access to an index.
pub struct IndexAccess<'a> {
    cx: &'a Cx,
    nats: &'a Nats,
    author: PublicKey,
    disks: Disks,
    path: Path,
    /// Who commits to the file.
    writer: Origin,
    /// The origin of the saved index, until that is replaced.
    opened: Cell<Option<Origin>>,
}

impl<'a> IndexAccess<'a> {
    pub fn leader(cx: &'a Cx, nats: &'a Nats, author: PublicKey, volume: bool) -> Self {
        let role = if cx.with(|w| w.public_key(cx.node)) == author { Role::Author } else { Role::Subscriber };
        let path = Path { node: cx.node, volume, role };
        let disks = cx.with(|w| w.disks.clone());
        Self { cx, nats, author, disks, path, writer: Origin::Leader, opened: Cell::new(None) }
    }

    pub fn standby(cx: &'a Cx, nats: &'a Nats, author: PublicKey, volume: bool) -> Self {
        Self { writer: Origin::Standby, ..Self::leader(cx, nats, author, volume) }
    }

    fn subject(&self, log: LogId) -> String {
        match self.path.role {
            Role::Author => ops_subject(self.author, log),
            Role::Subscriber => catalog_copy_subject(self.author, log),
        }
    }

    fn note(&self, event: impl FnOnce() -> String) {
        self.cx.note(|| format!("{:?} index of the {:?}: {}", self.path.role, self.writer, event()));
    }

    pub fn open(&self) -> Option<Index> {
        let (index, origin) = self.disks.open(self.path, self.writer).unzip();
        self.note(|| format!("opened from {origin:?}"));
        self.opened.set(origin);
        index
    }

    pub fn create(&self) -> Index {
        self.note(|| "created".to_owned());
        if self.opened.take().is_some() {
            self.disks.with_counts(|counts| counts.rejected += 1);
        }
        self.disks.create(self.path, self.writer)
    }

    pub fn scratch(&self) -> Index {
        self.disks.scratch()
    }

    /// A load whose index fails is retried like one whose connection does.
    pub fn error(&self, error: &StoreError) -> Lost {
        self.note(|| error.to_string());
        Lost
    }

    /// Counts a leader's load that has succeeded.
    pub fn loaded(&self) {
        let Some(origin) = self.opened.get() else { return };
        self.disks.with_counts(|counts| {
            counts.reused_by_author += u64::from(self.path.role == Role::Author);
            counts.reused_by_subscriber += u64::from(self.path.role == Role::Subscriber);
            counts.reused_from_standby += u64::from(origin == Origin::Standby);
            counts.reused_after_rollback += u64::from(origin == Origin::Rollback);
        });
    }

    pub async fn head_at(&self, log: LogId, seq: u64) -> Result<Option<Head>, Lost> {
        if self.cx.breaks(Broken::SkipHeadCheck) {
            return Ok(self.cx.with(|w| w.objects.catalogs.first_head(self.cx.node, log, seq)));
        }
        let message = self.nats.messages(Request::Get(Which::State, seq)).await?.pop();
        let commit = message.filter(|message| *message.subject == *self.subject(log));
        Ok(commit.map(|commit| Stored::read(&commit).last().head()))
    }

    pub async fn read_after(&self, log: &LogDescriptor, seq: u64) -> Result<CommitReader, Lost> {
        CommitReader::after(self.nats, self.subject(log.id()), seq).await
    }

    pub async fn count_commits(&self, log: LogId) -> Result<u64, Lost> {
        Ok(self.nats.state(Some(self.subject(log))).await?.len() as u64)
    }
}

/// Limits how often an index is saved.
pub struct SaveTimer {
    cx: Cx,
    due: u64,
}

impl SaveTimer {
    pub fn new(cx: &Cx) -> Self {
        Self { cx: cx.clone(), due: 0 }
    }

    /// Whether a save is due. If so, the next interval begins.
    pub fn take_due(&mut self) -> bool {
        let now = self.cx.now();
        let is_due = now >= self.due;
        if is_due {
            self.due = now + self.cx.with(|w| w.config.indexes.save_interval);
        }
        is_due
    }
}
