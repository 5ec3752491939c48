//! Recent permission and authentication errors of the reconnecting connection. Its requests only time out in these cases,
//! so the cause is recorded here.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::connection::protocol::denied::{Denied, Operation};

/// How long a permission error can explain a timeout. A request waits up to ten seconds for a response.
const DENIAL_TTL: Duration = Duration::from_secs(12);

#[derive(Debug, Default)]
pub(crate) struct ServerErrors {
    /// The server has denied the subscription to the connection's inbox.
    is_inbox_denied: AtomicBool,
    denied: Mutex<Option<(Instant, String)>>,
    auth_error: Mutex<Option<String>>,
}

impl ServerErrors {
    /// Records a permission error. `inbox_prefix` is the prefix of the connection's reply subjects.
    pub fn record_denial(&self, denied: &Denied, inbox_prefix: &str) {
        let prefix = inbox_prefix.to_ascii_lowercase();
        let subject = denied.subject.to_ascii_lowercase();
        if denied.operation == Operation::Subscribe && subject.starts_with(prefix.as_bytes()) {
            self.is_inbox_denied.store(true, Ordering::Relaxed);
        }
        *self.denied.lock() = Some((Instant::now(), denied.text.clone()));
    }

    pub fn set_auth_error(&self, message: Option<&str>) {
        *self.auth_error.lock() = message.map(ToOwned::to_owned);
    }

    /// The server's error message, while it rejects the credentials.
    pub fn auth_error(&self) -> Option<String> {
        self.auth_error.lock().clone()
    }

    /// Whether the inbox subscription was denied since the last call, so that responses cannot arrive.
    pub fn take_inbox_denied(&self) -> bool {
        self.is_inbox_denied.swap(false, Ordering::Relaxed)
    }

    /// The server's message, if it has denied anything recently enough to explain a timeout.
    pub fn recent_denial(&self) -> Option<String> {
        self.denied.lock().clone().filter(|(at, _)| at.elapsed() < DENIAL_TTL).map(|(_, message)| message)
    }
}
