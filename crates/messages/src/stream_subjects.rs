//! Which subjects a local stream can hold, for an entry whose filter `>` does not show that.

use std::collections::HashMap;

use parking_lot::Mutex;
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::source::{SourceError, SourceStream};

/// The maximum number of cached lookups. Peers choose the filters.
const MAX_LOOKUPS: usize = 1024;

#[derive(Debug, Default)]
pub struct StreamSubjects(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    captured: Vec<Filter>,
    /// By the hash of a filter, whether the stream can hold a message under it.
    lookups: HashMap<blake3::Hash, bool>,
}

fn key(filter: &Filter) -> blake3::Hash {
    blake3::hash(filter.as_str().as_bytes())
}

impl StreamSubjects {
    /// Records the stream's configured subjects, and drops the cached lookups.
    pub fn set(&self, subjects: &[String]) {
        let captured = subjects.iter().filter_map(|subject| Filter::parse(subject).ok()).collect();
        *self.0.lock() = Known { captured, lookups: HashMap::new() };
    }

    pub fn equals(&self, subjects: &[String]) -> bool {
        self.0.lock().captured.iter().map(Filter::as_str).eq(subjects.iter().map(String::as_str))
    }

    /// The configured subjects; none until the stream has been opened.
    pub fn captured(&self) -> Vec<Filter> {
        self.0.lock().captured.clone()
    }

    pub fn captures_any(&self, filter: &Filter) -> bool {
        self.0.lock().captured.iter().any(|subject| subject.overlaps(filter))
    }

    /// Whether the stream can hold a message under `filter`; `None` if that needs a [lookup](Self::look_up).
    pub fn can_hold(&self, filter: &Filter) -> Option<bool> {
        if self.captures_any(filter) { Some(true) } else { self.0.lock().lookups.get(&key(filter)).copied() }
    }

    /// Queries NATS, because a stream keeps the messages of subjects that it no longer captures.
    pub async fn look_up(&self, client: &Client, stream: &str, filter: &Filter) -> Result<(), SourceError> {
        let can_hold = match SourceStream::open(client, stream, filter).await {
            Ok(_) => true,
            Err(SourceError::Missing(_) | SourceError::NotCaptured { .. } | SourceError::Transformed { .. }) => false,
            Err(error) => return Err(error),
        };
        let lookups = &mut self.0.lock().lookups;
        if lookups.len() >= MAX_LOOKUPS {
            lookups.clear();
        }
        lookups.insert(key(filter), can_hold);
        Ok(())
    }
}
