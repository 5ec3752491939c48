//! Holds a publication's deletes while its folder is not the one that the catalog describes.
//!
//! The mount point of an unmounted drive lacks every file, and one new file in it makes those look deleted. So the
//! [generation](Bucket::generation) of the folder is recorded in the state stream. Another one takes its place only if it lacks no
//! published file, or if the operator confirms it.

use parking_lot::Mutex;
use rhio_blobs::bucket::Bucket;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use serde::{Deserialize, Serialize};

/// `None` if the file system reports none, which still tells a network drive from its mount point.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation(Option<String>);

impl Generation {
    pub async fn of(bucket: &dyn Bucket) -> Self {
        Self(bucket.generation().await)
    }
}

#[derive(Debug, Default)]
struct State {
    /// `None` before the first listing of the first run.
    accepted: Option<Generation>,
    /// `accepted` has yet to be recorded.
    is_dirty: bool,
    /// The folder that lacks published files.
    replacement: Option<Generation>,
}

impl State {
    fn accept(&mut self, generation: Generation) {
        self.is_dirty |= self.accepted.as_ref() != Some(&generation);
        self.accepted = Some(generation);
        self.replacement = None;
    }
}

/// The identity of a published folder. For an S3 bucket it stays unset, and holds nothing.
#[derive(Debug, Default)]
pub struct SourceFolder(Mutex<State>);

fn subject(bucket: &dyn Bucket) -> StateSubject {
    StateSubject::Generation(blake3::hash(format!("publication {}", bucket.name()).as_bytes()).to_hex().to_string())
}

impl SourceFolder {
    /// Reads the record. What this process has accepted outlasts a lost state stream.
    pub async fn load(&self, store: &StateStore, bucket: &dyn Bucket) -> Result<(), StateError> {
        let (_, recorded) = store.record::<Generation>(&subject(bucket)).await?;
        let mut state = self.0.lock();
        state.accepted = state.accepted.take().or_else(|| recorded.clone());
        state.is_dirty = state.accepted != recorded;
        Ok(())
    }

    /// Records the accepted generation, if it has changed. After a failure, [`Self::load`] schedules that again.
    pub async fn save(&self, store: &StateStore, bucket: &dyn Bucket) -> Result<(), StateError> {
        let changed = {
            let mut state = self.0.lock();
            std::mem::take(&mut state.is_dirty).then(|| state.accepted.clone()).flatten()
        };
        match changed {
            Some(generation) => store.put_record(&subject(bucket), &generation).await,
            None => Ok(()),
        }
    }

    /// A listing of this generation is complete. `is_intact`: it lacked no published file.
    pub fn on_listed(&self, generation: Generation, is_intact: bool) {
        let mut state = self.0.lock();
        if is_intact || state.accepted.as_ref().is_none_or(|accepted| *accepted == generation) {
            state.accept(generation);
        }
    }

    /// Whether a published file that was just found absent may count as deleted. If not, deletes are held.
    pub async fn allows_delete(&self, bucket: &dyn Bucket) -> bool {
        let current = Generation::of(bucket).await;
        let mut state = self.0.lock();
        let is_accepted = state.accepted.as_ref().is_none_or(|accepted| *accepted == current);
        if !is_accepted {
            state.replacement = Some(current);
        }
        is_accepted
    }

    pub fn holds_deletes(&self) -> bool {
        self.0.lock().replacement.is_some()
    }

    /// Accepts the folder whose deletes are held.
    pub fn confirm(&self) {
        let mut state = self.0.lock();
        if let Some(generation) = state.replacement.take() {
            state.accept(generation);
        }
    }
}
