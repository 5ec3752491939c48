//! Remembers in the state stream which local streams are or were mirrors, or are demoted. NATS keeps no trace of that, and a promoted
//! stream can have no mark of rhio's, or the application's create call would fail.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_nats::mirror::fence;
use rhio_nats::mirror::stream::{Config, Description};
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{StateError, StateStore};
use rhio_replication::status::EntryStatus;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tracing::debug;

use crate::wire::Role;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Record {
    pub stream: String,
    /// The stream's creation time. The record says nothing about another stream of that name.
    pub created: u64,
    /// The node at the other site. `None` for a stream that has never been its mirror.
    pub peer: Option<PublicKey>,
    pub phase: Phase,
}

impl Record {
    /// That of an unfinished promotion.
    pub fn intent(&self) -> Option<&Intent> {
        match &self.phase {
            Phase::Promoting(intent) => Some(intent),
            _ => None,
        }
    }

    pub fn is_drill(&self) -> bool {
        matches!(self.phase, Phase::Drill { .. } | Phase::Promoting(Intent { is_drill: true, .. }))
    }
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// It is a mirror, unless an application has promoted it by accident.
    Standby,
    /// A mirror replaces it, and is filled from a local copy.
    Refilling(Refill),
    Promoting(Intent),
    Promoted,
    /// It was demoted at this time, and has a fence unless an application has lifted that.
    Demoted {
        since: u64,
    },
    /// It was promoted at this time and last sequence, while its source was active.
    Drill {
        since: u64,
        last: u64,
    },
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Refill {
    /// The stream that has the copy.
    pub kept: String,
    /// The fence of the stream that was copied.
    pub fence: fence::Fence,
}

/// All that it takes to finish a promotion without the other site.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Intent {
    /// `None` if the stream accepts producers already.
    pub config: Option<Config>,
    pub last: u64,
    pub is_drill: bool,
    pub consumers: Vec<ConsumerIntent>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerIntent {
    pub name: String,
    /// Only if no update can give its copy these settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<Config>,
    /// `None` leaves it where it is, with its unacknowledged messages.
    pub position: Option<u64>,
    /// The end of an operator's pause.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_until: Option<String>,
}

pub struct Roles {
    state: Arc<StateStore>,
    records: Mutex<BTreeMap<String, Arc<Record>>>,
    /// `records` has what is stored. A write that fails may still have taken effect.
    is_current: tokio::sync::RwLock<bool>,
    /// Whether `records` was ever loaded. It is sent again with each change of them.
    is_loaded: watch::Sender<bool>,
}

impl Roles {
    pub(crate) fn new(state: Arc<StateStore>) -> Self {
        Self { state, records: Mutex::default(), is_current: Default::default(), is_loaded: watch::Sender::default() }
    }

    /// Reads the records, unless they are known.
    pub async fn load(&self) -> Result<(), StateError> {
        if *self.is_current.read().await {
            return Ok(());
        }
        let mut is_current = self.is_current.write().await;
        if !*is_current {
            let payloads = self.state.stream_roles().await?;
            let decode = |payload: &bytes::Bytes| {
                let decoded = serde_json::from_slice::<Record>(payload);
                decoded.inspect_err(|error| debug!(%error, "ignoring a damaged record of a stream's role")).ok()
            };
            let records = payloads.iter().filter_map(decode).map(|it| (it.stream.clone(), Arc::new(it)));
            *self.records.lock() = records.collect();
            *is_current = true;
            self.is_loaded.send_replace(true);
        }
        Ok(())
    }

    pub fn is_loaded(&self) -> bool {
        *self.is_loaded.borrow()
    }

    pub fn changes(&self) -> watch::Receiver<bool> {
        self.is_loaded.subscribe()
    }

    /// The records as they were last loaded or written.
    pub fn all(&self) -> Vec<Arc<Record>> {
        self.records.lock().values().cloned().collect()
    }

    /// The record of a stream with this name, which may have been replaced since.
    pub(crate) async fn named(&self, stream: &str) -> Result<Option<Arc<Record>>, StateError> {
        self.load().await?;
        Ok(self.records.lock().get(stream).cloned())
    }

    pub(crate) async fn of(&self, stream: &Description) -> Result<Option<Arc<Record>>, StateError> {
        Ok(self.named(stream.text("name")).await?.filter(|record| record.created == stream.state.created))
    }

    pub(crate) async fn set(&self, record: Record) -> Result<(), StateError> {
        self.write(&record.stream.clone(), Some(record)).await
    }

    pub(crate) async fn remove(&self, stream: &str) -> Result<(), StateError> {
        self.write(stream, None).await
    }

    async fn write(&self, stream: &str, record: Option<Record>) -> Result<(), StateError> {
        if self.named(stream).await?.as_deref() == record.as_ref() {
            return Ok(());
        }
        let subject = StateSubject::Role(EntryStatus::state_key_of(stream));
        let no_load = self.is_current.read().await;
        let outcome = match &record {
            Some(record) => self.state.put_record(&subject, record).await,
            None => self.state.drop_subject(&subject).await,
        };
        if outcome.is_err() {
            drop(no_load);
            *self.is_current.write().await = false;
            return outcome;
        }
        match record {
            Some(record) => self.records.lock().insert(stream.to_owned(), Arc::new(record)),
            None => self.records.lock().remove(stream),
        };
        self.is_loaded.send_replace(true);
        Ok(())
    }

    /// What an ordinary local stream is to a peer.
    pub(crate) async fn role_for(&self, stream: &Description, peer: &PublicKey) -> Result<Role, StateError> {
        let record = self.of(stream).await?;
        Ok(match (record.as_deref(), fence::of(&stream.config)) {
            (Some(Record { phase: Phase::Promoting(_), .. }), _) => Role::Provisional,
            (_, Some(fence)) if fence.successor == Some(*peer) => Role::HandedOver,
            (_, Some(_)) => Role::Demoted,
            (Some(Record { phase: Phase::Standby | Phase::Drill { .. }, .. }), None) => Role::Provisional,
            (Some(Record { phase: Phase::Promoted, peer: Some(from), .. }), None) if from == peer => Role::Promoted,
            (None, None) if self.is_of_drill(stream) => Role::Provisional,
            (_, None) => Role::Active,
        })
    }

    /// Whether a stream was created during a drill that is still running.
    pub(crate) fn is_of_drill(&self, stream: &Description) -> bool {
        let is_earlier = |phase: &Phase| matches!(phase, Phase::Drill { since, .. } if *since <= stream.state.created);
        self.records.lock().values().any(|record| is_earlier(&record.phase))
    }
}
