//! Stores the [intents](rhio_core::messages::subscriber::intent) of an exclusive stream, and serialises its writers.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;
use rhio_core::id::LocalSeq;
use rhio_core::messages::subscriber::intent::Intents;
use rhio_nats::state::{Note, StateError, StateStore};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::records;

/// The intent logs by stream name. They outlive sessions, because they may know more than the stored record.
#[derive(Default)]
pub struct IntentLogs(Mutex<HashMap<String, Arc<IntentLog>>>);

impl IntentLogs {
    /// The log of the stream with this name and id.
    pub fn get(&self, state: &Arc<StateStore>, stream: &str, id: u64) -> Arc<IntentLog> {
        let mut logs = self.0.lock();
        if let Some(log) = logs.get(stream).filter(|log| log.id == id) {
            return Arc::clone(log);
        }
        let log = Arc::new(IntentLog {
            state: Arc::clone(state),
            stream: stream.to_owned(),
            id,
            process: fastrand::u64(..),
            intents: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
        });
        logs.insert(stream.to_owned(), Arc::clone(&log));
        log
    }
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// A random id of the writer.
    process: u64,
    intents: Intents,
}

/// The intents of one stream.
pub struct IntentLog {
    state: Arc<StateStore>,
    stream: String,
    id: u64,
    process: u64,
    pub intents: Mutex<Intents>,
    /// Held for the whole of each write.
    pub turn: tokio::sync::Mutex<Turn>,
}

/// What one writer hands to the next.
#[derive(Default)]
pub struct Turn {
    /// The stream's last sequence and when it was seen. `None` during a write, and after one that failed.
    pub end: Option<(LocalSeq, Instant)>,
    /// `None` until the record is read, and after a write with an unknown outcome.
    note: Option<Note>,
    /// The stored record has an open intent.
    is_stored_open: bool,
}

impl IntentLog {
    /// Reads the stored record, and adopts it if another process wrote it.
    pub async fn load(&self, turn: &mut Turn) -> Result<(), StateError> {
        let (note, stored) = self.state.record::<Record>(&records::intents(&self.stream, self.id)).await?;
        turn.note = Some(note);
        turn.is_stored_open = stored.as_ref().is_some_and(|stored| stored.intents.open().is_some());
        if let Some(stored) = stored.filter(|stored| stored.process != self.process) {
            *self.intents.lock() = stored.intents;
            turn.end = None;
        }
        Ok(())
    }

    /// Replaces the stored record by compare-and-set. After a failure it must be [loaded](Self::load) again.
    pub async fn store(&self, turn: &mut Turn) -> Result<(), StateError> {
        let end = turn.end.take();
        let mut note = turn.note.take().ok_or_else(|| StateError::Refused { stream: self.state.name().to_owned() })?;
        let record = Record { process: self.process, intents: self.intents.lock().clone() };
        self.state.update_record(&mut note, &record).await?;
        *turn = Turn { end, note: Some(note), is_stored_open: record.intents.open().is_some() };
        Ok(())
    }

    /// Stores the last intent's outcome, so that recovery cannot take later messages for its own.
    pub async fn store_outcome(&self, turn: &mut Turn) -> Result<(), StateError> {
        if turn.is_stored_open { self.store(turn).await } else { Ok(()) }
    }
}
