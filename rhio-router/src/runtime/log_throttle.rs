//! Who was refused what, so that a node that asks again and again is told of once a minute.

use std::collections::HashMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use rhio_core::id::PublicKey;

/// How often the same is told.
const REPEAT: Duration = Duration::from_secs(60);
/// Most that is remembered.
const MOST: usize = 1_000;

/// What was told.
#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<HashMap<(PublicKey, String), Instant>>);

impl LogThrottle {
    /// Notes that a node was refused something. Returns whether that is to be told.
    pub fn should_log(&self, peer: PublicKey, what: &str) -> bool {
        let mut told = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        told.retain(|_, at| at.elapsed() < REPEAT);
        let key = (peer, what.to_owned());
        if told.contains_key(&key) || told.len() >= MOST {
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
