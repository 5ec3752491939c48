//! Keeps an unmounted or swapped drive in a published folder from being replicated as a mass delete.
//!
//! [`Volumes`] are the identities of the folder and of each drive that is mounted below it, by key prefix. They are
//! recorded in the state stream (rhio's own JetStream stream), with a copy in `blobs_dir`. While a volume differs,
//! deletes below it are held, until it lacks no published file or the operator confirms it. After a loss of both
//! records, the catalog (the log of published files) starts a new epoch, and only subscribers know the earlier files.
//! They query this node before they delete one, which starts the hold.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use parking_lot::Mutex;
use rhio_blobs::bucket::Bucket as _;
use rhio_blobs::bucket::folder::{FolderBucket, Volumes};
use rhio_core::object::ObjectKey;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::status::EntryStatus;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Record {
    volumes: Volumes,
    /// The catalog of these volumes was lost, so nothing shows which files another one lacks.
    is_catalog_lost: bool,
    /// The volumes of the epochs before this one are unknown. 0 means that no epoch is in doubt.
    #[serde(default)]
    first_epoch: u64,
    /// A file that a subscriber has from such an epoch, and that the folder lacks. While it is set, subscribers may not
    /// delete files that the new epoch does not list.
    #[serde(default)]
    lacking: Option<String>,
}

impl Record {
    /// The prefixes at which a volume has appeared, vanished or changed.
    fn differences(&self, current: &Volumes) -> BTreeSet<String> {
        let prefixes = self.volumes.keys().chain(current.keys());
        prefixes.filter(|prefix| self.volumes.get(*prefix) != current.get(*prefix)).cloned().collect()
    }
}

#[derive(Debug, Default)]
struct State {
    /// `None` before the first listing of the first run.
    accepted: Option<Record>,
    /// The oldest epoch in the state stream when the record was loaded.
    oldest_epoch: u64,
    /// `accepted` has yet to be recorded.
    is_dirty: bool,
    /// The prefixes whose deletes are held, each with the volume that is there now.
    held: BTreeMap<String, Option<String>>,
}

impl State {
    fn accept(&mut self, prefix: String, identity: Option<String>) {
        let Some(accepted) = &mut self.accepted else { return };
        match identity {
            Some(identity) => accepted.volumes.insert(prefix, identity),
            None => accepted.volumes.remove(&prefix),
        };
        self.is_dirty = true;
    }

    fn hold(&mut self, prefix: String, current: &Volumes) {
        let identity = current.get(&prefix).cloned();
        self.held.insert(prefix, identity);
    }
}

#[derive(Debug)]
struct Location {
    folder: FolderBucket,
    subject: StateSubject,
    /// The record's copy.
    copy: PathBuf,
}

/// The identity of a published folder. For an S3 bucket it is never loaded, and holds nothing.
#[derive(Debug, Default)]
pub struct SourceFolder {
    location: OnceLock<Location>,
    state: Mutex<State>,
}

impl SourceFolder {
    /// Reads the record. If the state stream has lost it, this process or the copy may still have it.
    pub async fn load(
        &self,
        store: &StateStore,
        folder: FolderBucket,
        blobs_dir: &Path,
        oldest_epoch: u64,
    ) -> Result<(), StateError> {
        let name = blake3::hash(format!("publication {}", folder.name()).as_bytes()).to_hex().to_string();
        let copy = blobs_dir.join(format!("volumes-{name}.json"));
        let location = self.location.get_or_init(|| Location { folder, subject: StateSubject::Generation(name), copy });
        let (_, recorded) = store.record::<Record>(&location.subject).await?;
        let path = location.copy.clone();
        let copied = spawn_blocking(move || read_copy(&path)).await.ok().flatten();
        let mut state = self.state.lock();
        let mut accepted = state.accepted.take().or_else(|| recorded.clone()).or_else(|| copied.clone());
        if let Some(accepted) = &mut accepted {
            accepted.is_catalog_lost |= recorded.is_none();
        }
        state.is_dirty = accepted != recorded || accepted != copied;
        state.accepted = accepted;
        state.oldest_epoch = oldest_epoch;
        Ok(())
    }

    /// Records the accepted volumes, if they have changed. After a failure, [`Self::load`] schedules that again.
    pub async fn save(&self, store: &StateStore, status: &EntryStatus) -> Result<(), StateError> {
        let changed = {
            let mut state = self.state.lock();
            std::mem::take(&mut state.is_dirty).then(|| state.accepted.clone()).flatten()
        };
        let Some((record, location)) = changed.zip(self.location.get()) else { return Ok(()) };
        store.put_record(&location.subject, &record).await?;
        let path = location.copy.clone();
        let written = spawn_blocking(move || write_copy(&path, &record)).await;
        if let Err(error) = written.unwrap_or_else(|error| Err(io::Error::other(error))) {
            let message = format!("failed to write '{}': {error}", location.copy.display());
            status.report_error(&Diagnostic::new(ErrorCode::BlobsDir, message));
        }
        Ok(())
    }

    /// The volumes that are there now, not only those above one key. `None` on S3, and if the folder cannot be read.
    pub async fn volumes(&self) -> Option<Volumes> {
        self.location.get()?.folder.volumes(None).await.ok()
    }

    /// Whether a listing of these volumes may count as complete. After a loss of the catalog, the first complete
    /// listing makes subscribers delete every file that it lacks. So it is refused then, and deletes are held, if a
    /// recorded volume has vanished or changed.
    pub fn allows_snapshot(&self, listed: Option<&Volumes>) -> bool {
        let state = &mut *self.state.lock();
        let Some(accepted) = state.accepted.as_mut().filter(|accepted| accepted.is_catalog_lost) else { return true };
        let Some(listed) = listed else { return false };
        let mut replaced = accepted.differences(listed);
        replaced.retain(|prefix| accepted.volumes.contains_key(prefix));
        accepted.is_catalog_lost = !replaced.is_empty();
        state.is_dirty |= replaced.is_empty();
        state.held.clear();
        for prefix in replaced {
            state.hold(prefix, listed);
        }
        state.held.is_empty()
    }

    /// A listing of these volumes is complete. `lacks_files` returns whether it lacked a published file below a prefix.
    /// A changed volume that lacks none is accepted. Otherwise its hold continues, if it has one.
    pub fn on_listed(&self, listed: Volumes, lacks_files: impl Fn(&str) -> bool) {
        let mut state = self.state.lock();
        let Some(accepted) = &state.accepted else {
            let first_epoch = state.oldest_epoch;
            state.accepted = Some(Record { volumes: listed, is_catalog_lost: false, first_epoch, lacking: None });
            state.is_dirty = true;
            return;
        };
        let differences = accepted.differences(&listed);
        let held = std::mem::take(&mut state.held);
        for prefix in differences {
            if !lacks_files(&prefix) {
                let identity = listed.get(&prefix).cloned();
                state.accept(prefix, identity);
            } else if held.contains_key(&prefix) {
                state.hold(prefix, &listed);
            }
        }
    }

    /// Whether a published file that was just found absent may count as deleted. Only the volumes on its path are
    /// identified. If one was replaced, deletes are held.
    pub async fn allows_delete(&self, key: &ObjectKey) -> bool {
        let Some(location) = self.location.get() else { return true };
        let Ok(current) = location.folder.volumes(Some(key)).await else { return false };
        let mut state = self.state.lock();
        let Some(accepted) = &state.accepted else { return true };
        let mut replaced = accepted.differences(&current);
        replaced.retain(|prefix| key.as_str().starts_with(prefix.as_str()));
        let is_accepted = replaced.is_empty();
        for prefix in replaced {
            state.hold(prefix, &current);
        }
        is_accepted
    }

    /// Whether a subscriber may delete an absent file that it has from `epoch` or later. If the volumes of that epoch
    /// are unknown, deletes are held.
    pub fn allows_unlisted_delete(&self, key: &ObjectKey, epoch: u64) -> bool {
        let state = &mut *self.state.lock();
        let Some(accepted) = &mut state.accepted else { return self.location.get().is_none() };
        if accepted.lacking.is_none() && epoch < accepted.first_epoch {
            accepted.lacking = Some(key.to_string());
            state.is_dirty = true;
        }
        accepted.lacking.is_none()
    }

    /// The file because of which [`Self::allows_unlisted_delete`] refuses.
    pub fn missing_file(&self) -> Option<ObjectKey> {
        ObjectKey::new(self.state.lock().accepted.as_ref()?.lacking.clone()?).ok()
    }

    /// That file is published again. A subscriber's request for another one starts a new hold.
    pub fn on_missing_file_restored(&self) {
        let state = &mut *self.state.lock();
        state.is_dirty |= state.accepted.as_mut().and_then(|accepted| accepted.lacking.take()).is_some();
    }

    pub fn holds_deletes(&self) -> bool {
        self.held_prefix().is_some() || self.missing_file().is_some()
    }

    pub fn held_prefix(&self) -> Option<String> {
        self.state.lock().held.keys().next().cloned()
    }

    /// Whether these are the volumes that were published.
    pub fn is_published(&self, listed: &Volumes) -> bool {
        self.state.lock().accepted.as_ref().is_some_and(|it| it.volumes == *listed && it.lacking.is_none())
    }

    /// Accepts the volumes that are there now, because they have been refilled.
    pub async fn accept_current(&self) {
        let Some(current) = self.volumes().await else { return };
        let state = &mut *self.state.lock();
        state.held.clear();
        if let Some(accepted) = &mut state.accepted {
            accepted.volumes = current;
            state.is_dirty = true;
        }
    }

    /// Accepts the volumes whose deletes are held.
    pub fn confirm(&self) {
        let state = &mut *self.state.lock();
        if let Some(accepted) = state.accepted.as_mut().filter(|accepted| accepted.lacking.is_some()) {
            accepted.lacking = None;
            accepted.first_epoch = 0;
            state.is_dirty = true;
        }
        for (prefix, identity) in std::mem::take(&mut state.held) {
            state.accept(prefix, identity);
        }
    }
}

fn read_copy(path: &Path) -> Option<Record> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

fn write_copy(path: &Path, record: &Record) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    let temporary = path.with_extension("tmp");
    let mut file = File::create(&temporary)?;
    file.write_all(&serde_json::to_vec(record)?)?;
    file.sync_all()?;
    fs::rename(temporary, path)
}
