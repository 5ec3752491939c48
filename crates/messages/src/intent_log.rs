//! Stores the [intents](rhio_messages_proto::subscriber::intent) of a destination stream that only rhio should write
//! (`exclusive`), and serialises its writers.
//!
//! A writer calls `load` when it starts or recovers, and `store` before each write. For a stream's first write ever, it
//! calls `store_first_intent` after `store`, and `drop_first_intent` once it knows the outcome of that write.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::LocalSeq;
use rhio_messages_proto::subscriber::intent::Intents;
use rhio_nats::state::{RecordHandle, StateError, StateStore};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::records;

/// Two foreign writes within this time show a regular writer, and the stream then counts as shared for as long.
const SHARED_FOR: Duration = Duration::from_secs(600);

/// A stream's `id` changes when it is re-created. A record under this id is found by any stream with the name. The
/// first intent is copied there, because its write expects an empty stream and so could be stored in a re-created one.
const ANY_ID: u64 = 0;

/// The intent logs by stream name. They outlive sessions, because they may know more than the stored record.
#[derive(Default)]
pub struct IntentLogs(Mutex<HashMap<String, Arc<IntentLog>>>);

impl IntentLogs {
    /// Drops a stream's log, unless a session uses it. The next one recovers from the stored record.
    pub fn forget(&self, stream: &str) {
        self.0.lock().retain(|name, log| name != stream || Arc::strong_count(log) > 1);
    }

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
            turn: Arc::default(),
        });
        logs.insert(stream.to_owned(), Arc::clone(&log));
        log
    }
}

#[derive(Serialize, Deserialize)]
struct Record {
    /// A random id of the process that wrote it.
    process: u64,
    is_shared: bool,
    intents: Intents,
}

pub struct IntentLog {
    state: Arc<StateStore>,
    stream: String,
    id: u64,
    process: u64,
    pub intents: Mutex<Intents>,
    /// Held for the whole of each write.
    pub turn: Arc<tokio::sync::Mutex<Turn>>,
}

/// The state that the stream's writers share, under the lock that serialises them.
#[derive(Default)]
pub struct Turn {
    /// The stream's last sequence and when it was seen. `None` during a write, and after one that failed.
    pub end: Option<(LocalSeq, Instant)>,
    /// The stored record's revision. `None` until the record is read, and after a write with an unknown outcome.
    revision: Option<RecordHandle>,
    /// The stored record has an open intent.
    is_stored_open: bool,
    /// A record may be stored under [`ANY_ID`].
    has_first_intent: bool,
    /// The last record that was adopted, and its process.
    adopted: Option<(u64, Intents)>,
    /// No record is stored.
    is_cleared: bool,
    last_foreign_write: Option<Instant>,
    shared_at: Option<Instant>,
}

impl Turn {
    /// Whether another client writes regularly. The stream's last sequence then cannot show what rhio has stored.
    pub fn is_shared(&self) -> bool {
        self.shared_at.is_some_and(|at| at.elapsed() < SHARED_FOR)
    }

    pub fn record_foreign_write(&mut self) {
        if self.last_foreign_write.replace(Instant::now()).is_some_and(|at| at.elapsed() < SHARED_FOR) {
            self.shared_at = self.last_foreign_write;
        }
    }
}

impl IntentLog {
    /// Reads the stored record, and returns whether another process wrote it. If so, its intents replace those in
    /// memory, unless this same record was taken over before.
    pub async fn load(&self, turn: &mut Turn) -> Result<bool, StateError> {
        let (revision, mut stored) = self.state.record::<Record>(&records::intents(&self.stream, self.id)).await?;
        if stored.is_none() {
            (_, stored) = self.state.record(&records::intents(&self.stream, ANY_ID)).await?;
        }
        (turn.revision, turn.is_cleared) = (Some(revision), false);
        turn.is_stored_open = stored.as_ref().is_some_and(|stored| stored.intents.open().is_some());
        turn.has_first_intent |= turn.is_stored_open;
        let Some(stored) = stored.filter(|stored| stored.process != self.process) else { return Ok(false) };
        let record = Some((stored.process, stored.intents.clone()));
        if std::mem::replace(&mut turn.adopted, record.clone()) == record {
            return Ok(true);
        }
        *self.intents.lock() = stored.intents;
        turn.end = None;
        turn.shared_at = stored.is_shared.then(Instant::now);
        Ok(true)
    }

    /// Replaces the stored record by compare-and-set. After a failure it must be [loaded](Self::load) again.
    pub async fn store(&self, turn: &mut Turn) -> Result<(), StateError> {
        let end = turn.end.take();
        let mut revision =
            turn.revision.take().ok_or_else(|| StateError::Conflict { stream: self.state.name().to_owned() })?;
        let record =
            Record { process: self.process, is_shared: turn.is_shared(), intents: self.intents.lock().clone() };
        self.state.update_record(&mut revision, &record).await?;
        (turn.end, turn.revision, turn.is_stored_open) = (end, Some(revision), record.intents.open().is_some());
        Ok(())
    }

    /// Also stores the open intent for a stream that may replace this one.
    pub async fn store_first_intent(&self, turn: &mut Turn) -> Result<(), StateError> {
        turn.has_first_intent = true;
        let (revision, _) = self.state.record::<Record>(&records::intents(&self.stream, ANY_ID)).await?;
        let record = Record { process: self.process, is_shared: false, intents: self.intents.lock().clone() };
        self.state.write_record(revision, &record).await
    }

    /// Deletes that copy once the intent is resolved, after its outcome is stored.
    pub async fn drop_first_intent(&self, turn: &mut Turn) -> Result<(), StateError> {
        let subject = records::intents(&self.stream, ANY_ID);
        if turn.has_first_intent && self.state.record::<Record>(&subject).await?.1.is_some() {
            self.store_outcome(turn).await?;
            self.state.drop_subject(&subject).await?;
        }
        turn.has_first_intent = false;
        Ok(())
    }

    /// Deletes the record of a stream that is not exclusive any more. If it were kept and the stream became exclusive
    /// again, rhio's own writes in between, which have no intents, would look foreign.
    pub async fn clear(&self, turn: &mut Turn) -> Result<(), StateError> {
        if !turn.is_cleared {
            *turn = Turn::default();
            if let (mut revision, Some(_)) =
                self.state.record::<Record>(&records::intents(&self.stream, self.id)).await?
            {
                self.state.drop_record(&mut revision).await?;
            }
            *self.intents.lock() = Intents::default();
            turn.is_cleared = true;
        }
        Ok(())
    }

    /// Stores the last intent's outcome, so that recovery cannot take later messages for its own.
    pub async fn store_outcome(&self, turn: &mut Turn) -> Result<(), StateError> {
        if turn.is_stored_open { self.store(turn).await } else { Ok(()) }
    }
}
