//! What the server has said against us lately. Whoever asks through the library gets no answer then, and learns here why.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::fault::{Complaint, ServerFault};
use crate::raw::connection::{Denied, Operation};

/// How long a word of the server's may explain why nothing came: the library waits up to ten seconds for an answer.
const EXPLAINS: Duration = Duration::from_secs(12);

/// The latest of what a connection was told.
#[derive(Debug, Default)]
pub(crate) struct ServerErrors {
    /// The server has taken the subjects of answers from the connection.
    is_deaf: AtomicBool,
    denied: Mutex<Option<(Instant, String)>>,
    refused: Mutex<Option<String>>,
}

impl ServerErrors {
    /// Notes what the server forbids; `inbox_prefix` is what the subjects of answers begin with.
    pub fn denied(&self, denied: &Denied, inbox_prefix: &str) {
        let prefix = inbox_prefix.to_ascii_lowercase();
        let subject = denied.subject.to_ascii_lowercase();
        if denied.operation == Operation::Subscribe && subject.starts_with(prefix.as_bytes()) {
            self.is_deaf.store(true, Ordering::Relaxed);
        }
        *self.denied.lock() = Some((Instant::now(), denied.text.clone()));
    }

    /// Notes whether the servers refuse our credentials, in their words.
    pub fn refused(&self, words: Option<&str>) {
        *self.refused.lock() = words.map(ToOwned::to_owned);
    }

    /// What the servers said when they refused our credentials, as long as they do.
    pub fn refusal(&self) -> Option<String> {
        self.refused.lock().clone()
    }

    /// Whether answers can't arrive any more; says it once.
    pub fn take_deafness(&self) -> bool {
        self.is_deaf.swap(false, Ordering::Relaxed)
    }

    /// The reason why nothing came, where an error says no more than that and the server has told one.
    pub fn explain(&self, error: async_nats::Error) -> async_nats::Error {
        let fault = ServerFault::of(&error);
        if !matches!(fault, ServerFault::Silent | ServerFault::Lost) {
            return error;
        }
        if let Some(words) = self.refusal() {
            return Complaint::Refused(words).into();
        }
        let denied = self.denied.lock().clone();
        match denied {
            Some((at, words)) if fault == ServerFault::Silent && at.elapsed() < EXPLAINS => {
                Complaint::Denied(words).into()
            }
            _ => error,
        }
    }
}
