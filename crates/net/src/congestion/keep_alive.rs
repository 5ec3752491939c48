//! Keep-alives and idle timeouts, which a connection's handshake fixes.
//!
//! iroh pings every path after 5 s without a packet, and has no setting for a longer interval. The node that accepts a
//! metered connection therefore holds that ping back with a [`PingHold`]. It leaves with the next packet, at the latest
//! in response to the dialling node's keep-alive. Through a relay a ping costs three times as much, so the dialling node
//! holds it back too.

use std::time::{Duration, Instant};

/// The idle timeout. The first packet sent after a received one restarts it, up to one keep-alive interval later, so a
/// dead link is detected within 10 s. It is below the 15 s after which the library abandons a single path.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(8);
/// The same for a metered connection. The lower value of both nodes applies. The dialling node detects a dead link
/// within 70 s. The accepting node holds its ping back, so its first packet can leave just before the timeout, and it
/// takes up to 90 s.
pub(crate) const METERED_IDLE_TIMEOUT: Duration = Duration::from_secs(45);
/// The keep-alive interval of a plain connection. NAT mappings commonly last 30 s.
pub(super) const PLAIN_INTERVAL: Duration = Duration::from_secs(25);
/// After this long without a packet, iroh pings a path.
const PATH_INTERVAL: Duration = Duration::from_secs(5);
/// The keep-alive interval of a metered connection that may use a relay. iroh abandons a direct path after 15 s without a
/// packet, and then also pings the relay.
const RELAYED_INTERVAL: Duration = Duration::from_secs(14);
/// How late the library's timer may fire for its ping to be recognised.
const TIMER_LATENESS: Duration = Duration::from_millis(250);
/// The library's attempts to send within this time have the same cause.
const SAME_ATTEMPT: Duration = Duration::from_millis(2);

/// The timing of a connection of iroh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Timing {
    Ordinary,
    MeteredOutbound,
    /// As `MeteredOutbound`, at a node with relays.
    MeteredRelayed,
    MeteredInbound,
}

impl Timing {
    pub(super) fn keep_alive(self) -> Duration {
        match self {
            Self::Ordinary => Duration::from_secs(2),
            // Before the peer's timer, so that only one side pings.
            Self::MeteredOutbound => PATH_INTERVAL - Duration::from_millis(500),
            Self::MeteredRelayed => RELAYED_INTERVAL,
            // Together with the path's timer, so that there is one ping to hold.
            Self::MeteredInbound => PATH_INTERVAL,
        }
    }

    pub(super) fn holds_pings(self) -> bool {
        matches!(self, Self::MeteredInbound | Self::MeteredRelayed)
    }

    pub(super) fn idle_timeout(self) -> Duration {
        if self == Self::Ordinary { IDLE_TIMEOUT } else { METERED_IDLE_TIMEOUT }
    }
}

/// Tells a path's congestion controller when to report a closed window: only for the one attempt to send that the
/// library's ping timer causes. Any later event on the connection causes another attempt, which succeeds.
#[derive(Clone, Copy, Debug)]
pub(super) struct PingHold {
    last_packet: Instant,
    held_at: Option<Instant>,
}

impl PingHold {
    /// A packet was sent or received, which restarts the library's timer.
    pub(super) fn after_packet(now: Instant) -> Self {
        Self { last_packet: now, held_at: None }
    }

    pub(super) fn is_holding(&self, now: Instant) -> bool {
        let due = self.last_packet + PATH_INTERVAL;
        match self.held_at {
            Some(at) => now < at + SAME_ATTEMPT,
            None => (due - SAME_ATTEMPT..due + TIMER_LATENESS).contains(&now),
        }
    }

    /// The window has blocked an attempt to send.
    pub(super) fn on_blocked(&mut self, now: Instant) {
        if self.is_holding(now) {
            self.held_at.get_or_insert(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_attempt_at_the_ping_timer_is_held() {
        let start = Instant::now();
        let at = |millis| start + Duration::from_millis(millis);
        let mut hold = PingHold::after_packet(start);
        hold.on_blocked(at(10));
        assert_eq!([10, 4990, 5001, 5300].map(|millis| hold.is_holding(at(millis))), [false, false, true, false]);
        hold.on_blocked(at(5001));
        hold.on_blocked(at(5002));
        assert_eq!([5002, 5003, 10_001].map(|millis| hold.is_holding(at(millis))), [true, false, false]);
    }
}
