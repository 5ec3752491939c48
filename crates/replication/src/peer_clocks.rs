//! How far each connected peer's wall clock is from this node's. No IO.
//!
//! A peer reads its clock at some moment between a request and its response. So a measurement is a range as wide as the
//! round trip, and only the part of a difference that delay cannot explain counts as skew.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_core::id::PublicKey;
use tokio::sync::Notify;

use crate::runtime::clock::MAX_SKEW;

/// The bounds of the peer's clock minus this node's, in seconds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Offset {
    min: f64,
    max: f64,
}

impl Offset {
    /// `sent` is this node's clock at the request, and `theirs` the response. Both are in Unix microseconds.
    pub fn measured(sent: u64, theirs: u64, round_trip: Duration) -> Self {
        let max = (i128::from(theirs) - i128::from(sent)) as f64 / 1e6;
        Self { min: max - round_trip.as_secs_f64(), max }
    }

    /// Whether the round trip was too long to tell tolerable skew from more.
    pub fn is_vague(self) -> bool {
        self.max - self.min > MAX_SKEW.as_secs_f64()
    }

    /// The bound that is nearest to zero. `None` if a vague measurement proves no skew.
    pub fn skew(self) -> Option<f64> {
        Some(0.0_f64.max(self.min).min(self.max)).filter(|skew| *skew != 0.0 || !self.is_vague())
    }

    /// The newer measurement, unless it is vague and this one is within its bounds.
    pub fn updated(self, newer: Self) -> Self {
        if newer.is_vague() && newer.min <= self.min && self.max <= newer.max { self } else { newer }
    }
}

/// The peer's clock, as measured on one connection.
#[derive(Debug)]
pub struct PeerClock {
    pub peer: PublicKey,
    pub offset: Mutex<Option<Offset>>,
    /// This node's clock has stepped.
    pub local_step: Notify,
    /// The peer has reported that its clock has stepped.
    pub remote_step: Notify,
}

/// The clocks of all connections, by their ids.
#[derive(Debug, Default)]
pub struct PeerClocks(Mutex<HashMap<usize, Arc<PeerClock>>>);

impl PeerClocks {
    pub fn add(&self, connection: usize, peer: PublicKey) -> Arc<PeerClock> {
        let clock = PeerClock { peer, offset: Mutex::default(), local_step: Notify::new(), remote_step: Notify::new() };
        let clock = Arc::new(clock);
        self.0.lock().insert(connection, Arc::clone(&clock));
        clock
    }

    pub fn retain(&self, is_open: impl Fn(&usize) -> bool) {
        self.0.lock().retain(|connection, _| is_open(connection));
    }

    /// The skew in seconds; `None` while it is unknown.
    pub fn skew(&self, connection: usize) -> Option<f64> {
        let offset = *self.0.lock().get(&connection)?.offset.lock();
        offset?.skew()
    }

    pub fn on_local_step(&self) {
        self.0.lock().values().for_each(|clock| clock.local_step.notify_one());
    }

    pub fn on_remote_step(&self, peer: PublicKey) {
        self.0.lock().values().filter(|clock| clock.peer == peer).for_each(|clock| clock.remote_step.notify_one());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A measurement of a clock that is `ahead`, with these delays of the request and the response. All in seconds.
    fn measure(ahead: i64, request: u64, response: u64) -> Offset {
        let sent: u64 = 1_800_000_000;
        let theirs = (sent + request).saturating_add_signed(ahead);
        Offset::measured(sent * 1_000_000, theirs * 1_000_000, Duration::from_secs(request + response))
    }

    #[test]
    fn delay_is_never_skew() {
        assert_eq!([measure(0, 1, 0).skew(), measure(0, 0, 1).skew()], [Some(0.0); 2]);
        assert_eq!([measure(0, 30, 0).skew(), measure(0, 0, 30).skew(), measure(5, 9, 9).skew()], [None; 3]);
    }

    #[test]
    fn skew_is_never_overstated() {
        assert_eq!([measure(60, 9, 1).skew(), measure(-60, 9, 1).skew()], [Some(59.0), Some(-51.0)]);
    }

    #[test]
    fn congestion_keeps_a_measurement_that_it_does_not_contradict() {
        let known = measure(5, 0, 0);
        assert_eq!(known.updated(measure(5, 9, 9)).skew(), Some(5.0));
        assert_eq!(known.updated(measure(-60, 9, 9)).skew(), Some(-51.0));
        assert_eq!(known.updated(measure(0, 1, 0)).skew(), Some(0.0));
    }
}
