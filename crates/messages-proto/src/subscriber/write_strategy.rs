//! How messages are written to a destination stream. Times are milliseconds of a monotonic clock.

use rhio_core::log::record::Position;

use crate::subscriber::window::Window;

/// How long after a permission error messages are sent one at a time.
const DENIED_MS: u64 = 60_000;

/// Limits the messages in flight after the server has dropped or denied some.
#[derive(Clone, Copy, Debug, Default)]
pub struct Throttle {
    window: Window,
    denied_at: Option<u64>,
}

impl Throttle {
    /// How many more messages may be sent.
    pub fn capacity(&mut self, in_flight: u64, now: u64) -> u64 {
        let capacity = self.window.capacity(in_flight, now);
        if self.is_denied(now) { capacity.min(1_u64.saturating_sub(in_flight)) } else { capacity }
    }

    /// Whether any limit applies.
    pub fn is_active(&self, now: u64) -> bool {
        self.is_denied(now) || self.window.is_limited()
    }

    /// Records that the server dropped some of the messages in flight.
    pub fn overrun(&mut self, in_flight: u64, now: u64) {
        self.window.overrun(in_flight, now);
    }

    /// Records a permission error. The server may have stored later messages.
    pub fn denied(&mut self, now: u64) {
        self.denied_at = Some(now);
    }

    /// Whether a permission error is recent. Messages that were stored after the denied one then stay where they are.
    pub fn is_denied(&self, now: u64) -> bool {
        self.denied_at.is_some_and(|at| now.saturating_sub(at) < DENIED_MS)
    }
}

/// Decides when a message that exceeds a limit of the destination is skipped, so that it does not block the rest.
#[derive(Clone, Copy, Debug, Default)]
pub struct OversizePolicy(Option<Exceeded>);

#[derive(Clone, Copy, Debug)]
struct Exceeded {
    limit: usize,
    since: u64,
    /// The source timestamp of the last message for which the writer reconnected.
    reconnected_for: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Oversized {
    /// Its position in the source stream.
    pub position: Position,
    /// The limit, where the server reports one; else 0.
    pub limit: usize,
    /// The source is a queue, which deletes a message that a subscriber has passed.
    pub is_from_queue: bool,
    /// The destination already holds later messages.
    pub is_passed: bool,
    /// The connection is new. A server reports a raised limit only to new connections.
    pub is_limit_current: bool,
}

impl OversizePolicy {
    /// Whether to skip the message. If not, the write fails and is retried. `grace` is the time an operator gets to raise the limit.
    pub fn skips(&mut self, message: Oversized, grace: u64, now: u64) -> bool {
        if message.is_from_queue || message.is_passed {
            return !message.is_from_queue;
        }
        // The servers of a cluster may differ, so only a limit above all earlier ones restarts the grace period.
        let Some(exceeded) = self.0.as_mut().filter(|exceeded| message.limit <= exceeded.limit) else {
            self.0 = Some(Exceeded { limit: message.limit, since: now, reconnected_for: 0 });
            return grace == 0;
        };
        if !message.is_limit_current && message.position.time > exceeded.reconnected_for {
            exceeded.reconnected_for = message.position.time;
            return false;
        }
        now.saturating_sub(exceeded.since) >= grace
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::SourceSeq;

    use super::*;

    #[test]
    fn a_permission_error_allows_one_message_in_flight_for_a_minute() {
        let mut throttle = Throttle::default();
        throttle.denied(0);
        assert_eq!([0, 1].map(|in_flight| throttle.capacity(in_flight, 1)), [1, 0]);
        assert!(!throttle.is_active(DENIED_MS));
    }

    #[test]
    fn an_oversized_message_is_skipped_after_the_grace_period_and_a_reconnect() {
        let position = Position { seq: SourceSeq(1), time: 1 };
        let message =
            Oversized { position, limit: 100, is_from_queue: false, is_passed: false, is_limit_current: true };
        let mut policy = OversizePolicy::default();
        assert_eq!([0, 9, 10].map(|now| policy.skips(message, 10, now)), [false, false, true]);
        assert!(!policy.skips(Oversized { is_from_queue: true, ..message }, 10, 99));
        let stale = Oversized { is_limit_current: false, ..message };
        assert_eq!([20, 21].map(|now| policy.skips(stale, 10, now)), [false, true]);
        assert!(!policy.skips(Oversized { limit: 200, ..message }, 10, 22));
    }
}
