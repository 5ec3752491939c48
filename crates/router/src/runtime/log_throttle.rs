//! Logs a peer's repeated, denied request once a minute.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rhio_core::id::PublicKey;

/// The minimum time between equal log lines.
const INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of remembered denials.
const MAX_ENTRIES: usize = 1_000;

/// When each denial was last logged.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<HashMap<(PublicKey, String), Instant>>);

impl LogThrottle {
    /// Records a denial, and returns whether to log it.
    pub fn should_log(&self, peer: PublicKey, what: &str) -> bool {
        let mut told = self.0.lock();
        told.retain(|_, at| at.elapsed() < INTERVAL);
        let key = (peer, what.to_owned());
        if told.contains_key(&key) || told.len() >= MAX_ENTRIES {
            return false;
        }
        told.insert(key, Instant::now()).is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_thing_is_told_once() {
        let refused = LogThrottle::default();
        let peer = |fill| PublicKey::from(p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key());
        assert_eq!([1, 1, 2].map(|fill| refused.should_log(peer(fill), "s.>")), [true, false, true]);
        assert!(refused.should_log(peer(1), "t.>"));
    }
}
