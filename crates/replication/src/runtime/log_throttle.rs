//! Limits log lines about a peer's denied requests, which it may repeat indefinitely, to one a minute for each kind.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use rhio_core::throttle::Throttle;

const INTERVAL: Duration = Duration::from_secs(60);
const MAX_ENTRIES: usize = 1_000;

#[derive(Debug, Default)]
pub struct LogThrottle(Mutex<HashMap<(PublicKey, String), Throttle<Instant>>>);

impl LogThrottle {
    /// Records a denial, and returns whether to log it.
    pub fn should_log(&self, peer: PublicKey, what: &str) -> bool {
        let mut throttles = self.0.lock();
        let now = Instant::now();
        throttles.retain(|_, throttle| !throttle.is_expired(now));
        if throttles.len() >= MAX_ENTRIES {
            return false;
        }
        throttles.entry((peer, what.to_owned())).or_insert(Throttle::new(INTERVAL)).allow(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_denial_is_logged_once() {
        let throttle = LogThrottle::default();
        let peer = |fill| PublicKey::from(p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key());
        assert_eq!([1, 1, 2].map(|fill| throttle.should_log(peer(fill), "s.>")), [true, false, true]);
        assert!(throttle.should_log(peer(1), "t.>"));
    }
}
