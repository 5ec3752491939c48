//! How often idle streams and their connections are checked. Each replicated stream has a task that polls it. With many
//! such tasks, each polls less often, which bounds the load on an idle server.

use std::time::Duration;

/// Polls per second that idle publications and subscriptions share.
const IDLE_POLL_RATE: usize = 16;
/// The longest interval between two polls of an idle stream.
pub(crate) const MAX_IDLE_INTERVAL: Duration = Duration::from_secs(30);

/// The longest interval between two polls of an idle stream, for this many pollers. Zero if they are too few to back off.
pub fn idle_interval(pollers: usize) -> Duration {
    if pollers <= IDLE_POLL_RATE {
        return Duration::ZERO;
    }
    Duration::from_secs(pollers.div_ceil(IDLE_POLL_RATE) as u64).min(MAX_IDLE_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_interval_grows_with_the_pollers_up_to_a_limit() {
        assert_eq!([0, 16, 17, 300, usize::MAX].map(|pollers| idle_interval(pollers).as_secs()), [0, 0, 2, 19, 30]);
    }
}
