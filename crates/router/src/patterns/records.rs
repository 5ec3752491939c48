//! Keeps the records of the sources that patterns have accepted in the state stream.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use rhio_core::id::PublicKey;
use rhio_core::patterns::{Record, SourceId, SourceKind};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use tokio::time::Instant;
use tracing::{info, warn};

/// How long a record is kept after it has become obsolete. A copy whose creation was in flight may still appear.
const DROP_DELAY: Duration = Duration::from_secs(3);
/// How often the state stream is checked for records that it has lost.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The most records that one sync writes, all at once.
const MAX_WRITES: usize = 64;

pub type Records = BTreeMap<SourceId, Record>;

pub struct RecordStore {
    state: Arc<StateStore>,
    me: PublicKey,
    pub stored: Records,
    obsolete_since: BTreeMap<SourceId, Instant>,
    next_check: Instant,
}

impl RecordStore {
    /// A node without records takes over the copies of the other keys in its state stream, as after a key rotation.
    pub async fn load(state: Arc<StateStore>, me: PublicKey) -> Result<Self, StateError> {
        let mut records = Vec::new();
        for payload in state.matched_sources().await? {
            records.extend(skip_damaged(serde_json::from_slice::<Record>(&payload)));
        }
        if records.is_empty() {
            for (node, subject) in state.matched_source_subjects().await? {
                match state.record_of::<Record>(node, &subject).await {
                    Ok(record) => records.extend(record.filter(|record| record.is_created)),
                    Err(StateError::Corrupt { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let stored = records.into_iter().map(|record| (record.id(), record)).collect();
        Ok(Self { state, me, stored, obsolete_since: BTreeMap::new(), next_check: Instant::now() })
    }

    /// Moves the stored records towards `wanted`. Safe to repeat after an error.
    pub async fn sync(&mut self, wanted: &Records) -> Result<(), StateError> {
        let changed = wanted.iter().filter(|(id, record)| self.stored.get(id) != Some(record));
        let changed: Vec<_> = changed.take(MAX_WRITES).collect();
        let mut writes = Vec::new();
        for &(id, record) in &changed {
            let state = &self.state;
            writes.push(async move { state.put_record(&subject(id), record).await });
        }
        try_join_all(writes).await?;
        for (id, record) in changed {
            let previous = self.stored.insert(id.clone(), record.clone());
            if record.is_gone && previous.is_some_and(|previous| !previous.is_gone) {
                info!(
                    code = "pattern_source_gone",
                    source = id.name,
                    peer = %id.author,
                    "the author no longer publishes a source that a pattern had matched; its copy stays"
                );
            }
        }
        self.obsolete_since.retain(|id, _| !wanted.contains_key(id));
        let obsolete: Vec<_> = self.stored.keys().filter(|id| !wanted.contains_key(id)).cloned().collect();
        for id in obsolete {
            if self.obsolete_since.entry(id.clone()).or_insert_with(Instant::now).elapsed() >= DROP_DELAY {
                self.state.drop_subject(&subject(&id)).await?;
                self.stored.remove(&id);
                self.obsolete_since.remove(&id);
            }
        }
        if !self.stored.is_empty() && Instant::now() >= self.next_check {
            self.restore_lost().await?;
            self.next_check = Instant::now() + CHECK_INTERVAL;
        }
        Ok(())
    }

    async fn restore_lost(&self) -> Result<(), StateError> {
        let all = self.state.matched_source_subjects().await?;
        let present: BTreeSet<String> = all.into_iter().map(|(node, subject)| subject.of(node)).collect();
        for (id, record) in &self.stored {
            if !present.contains(&subject(id).of(self.me)) {
                self.state.put_record(&subject(id), record).await?;
            }
        }
        Ok(())
    }
}

fn skip_damaged(decoded: serde_json::Result<Record>) -> Option<Record> {
    let log = |error: &serde_json::Error| {
        warn!(code = "pattern_record_damaged", %error, "ignoring a damaged record of a pattern's source; see `rhio status`");
    };
    decoded.inspect_err(log).ok()
}

fn subject(SourceId { kind, author, name }: &SourceId) -> StateSubject {
    let kind = match kind {
        SourceKind::Stream => "stream",
        SourceKind::Bucket => "bucket",
    };
    StateSubject::Matched(blake3::hash(format!("{kind} {author} {name}").as_bytes()).to_hex()[..32].to_owned())
}
