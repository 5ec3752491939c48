//! Coalesces `STREAM.INFO` requests. Every task that replicates out of or into a stream polls it, and so does the
//! health check. Polls that are due together share one request, and the last result is kept for each stream.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::connection::idle::MAX_IDLE_INTERVAL;
use crate::jetstream::types::StreamInfo;
use crate::jetstream::{Error, Stream};
use crate::leader;

/// The polls of each configured stream, by its name.
#[derive(Debug, Default)]
pub(crate) struct Polls(Mutex<HashMap<String, StreamPolls>>);

#[derive(Debug, Default)]
struct StreamPolls {
    /// The callers whose request is not sent yet.
    waiting: Vec<oneshot::Sender<Result<Arc<StreamInfo>, Error>>>,
    /// When the last request completed; `None` if it failed.
    found_at: Option<Instant>,
    /// The stream's first sequence in the last response.
    first: Option<u64>,
    subjects: Option<Vec<String>>,
    deletes: u64,
}

impl Polls {
    fn with<T>(&self, name: &str, access: impl FnOnce(&mut StreamPolls) -> T) -> T {
        access(self.0.lock().entry(name.to_owned()).or_default())
    }

    pub fn record(&self, name: &str, is_found: bool) {
        self.with(name, |polls| polls.found_at = is_found.then(Instant::now));
    }

    /// Whether the last request for a stream's info succeeded, at most `max_age` ago.
    pub fn was_found(&self, name: &str, max_age: Duration) -> bool {
        self.0.lock().get(name).and_then(|polls| polls.found_at).is_some_and(|at| at.elapsed() < max_age)
    }

    /// The stream's first sequence when it was last polled, unless that failed.
    pub fn first(&self, name: &str) -> Option<u64> {
        self.0.lock().get(name)?.first
    }

    pub fn subjects(&self, name: &str) -> Option<Vec<String>> {
        self.0.lock().get(name)?.subjects.clone()
    }

    pub fn count_delete(&self, name: &str) {
        self.with(name, |polls| polls.deletes += 1);
    }

    /// How many of a stream's messages this client has requested to delete, so that they are not mistaken for a purge.
    pub fn deletes(&self, name: &str) -> u64 {
        self.0.lock().get(name).map_or(0, |polls| polls.deletes)
    }

    /// Forgets the streams with no waiting caller and no recent successful poll, such as those no longer configured.
    pub fn prune(&self) {
        let is_recent = |at: Instant| at.elapsed() < 2 * MAX_IDLE_INTERVAL;
        self.0.lock().retain(|_, polls| !polls.waiting.is_empty() || polls.found_at.is_some_and(is_recent));
    }

    /// A stream's info, from its leader and a request that is sent after this call. Cancel-safe.
    pub async fn poll(self: &Arc<Self>, stream: &Stream) -> Result<Arc<StreamInfo>, Error> {
        let (sender, response) = oneshot::channel();
        let is_first = self.with(stream.name(), |polls| {
            polls.waiting.push(sender);
            polls.waiting.len() == 1
        });
        if is_first {
            // A task, because a caller may stop polling this future while others wait.
            tokio::spawn(Arc::clone(self).request(stream.clone()));
        }
        match response.await {
            Ok(info) => info,
            // Only one caller gets the error. The others retry with a request of their own.
            Err(_) => Box::pin(leader::info(stream)).await.map(Arc::new),
        }
    }

    async fn request(self: Arc<Self>, stream: Stream) {
        // Lets the callers join whose timers fired at the same instant.
        tokio::task::yield_now().await;
        let name = stream.name();
        let mut waiting = self.with(name, |polls| std::mem::take(&mut polls.waiting));
        let response = leader::info(&stream).await.map(Arc::new);
        self.record(name, response.is_ok());
        self.with(name, |polls| polls.first = response.as_ref().ok().map(|info| info.state.first_sequence));
        if let Ok(info) = &response {
            self.with(name, |polls| polls.subjects = Some(info.config.subjects.clone()));
        }
        match response {
            Ok(info) => waiting.into_iter().for_each(|caller| drop(caller.send(Ok(Arc::clone(&info))))),
            Err(error) => drop(waiting.pop().map(|caller| caller.send(Err(error)))),
        }
    }
}
