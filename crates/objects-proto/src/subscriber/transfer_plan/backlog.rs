//! How far the received entries are behind the author, and what that means for a burst of changes.

/// Deletes start once none has arrived for this long, so that a mass delete is counted in full.
pub const DELETE_DEBOUNCE_MS: u64 = 1_000;
/// The maximum delay of deletes while more keep arriving.
pub const MAX_DELETE_DELAY_MS: u64 = 30_000;

/// What is known to be missing from the entries that were received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Backlog {
    /// The provider has more entries, or has not reported its total.
    Entries,
    /// The author has changes that it has not logged yet.
    Changes,
    /// The received entries are up to date.
    #[default]
    None,
}

/// Deletes or overwrites that arrive without a pause. They wait until they can be counted in full.
#[derive(Clone, Copy, Debug, Default)]
pub struct Burst {
    first_ms: u64,
    last_ms: u64,
}

impl Burst {
    pub fn starting(now_ms: u64) -> Self {
        Self { first_ms: now_ms, last_ms: now_ms }
    }

    /// The burst of a change that arrives now.
    pub fn following(previous: Option<Self>, now_ms: u64) -> Self {
        match previous {
            Some(burst) if now_ms < burst.quiet_at() => Self { last_ms: now_ms, ..burst },
            _ => Self::starting(now_ms),
        }
    }

    /// When its changes may start.
    pub fn end(self, backlog: Backlog) -> u64 {
        let quiet = if backlog == Backlog::Entries { u64::MAX } else { self.quiet_at() };
        quiet.min(self.first_ms.saturating_add(MAX_DELETE_DELAY_MS))
    }

    fn quiet_at(self) -> u64 {
        self.last_ms.saturating_add(DELETE_DEBOUNCE_MS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_burst_ends_after_a_pause_or_its_maximum_delay() {
        let burst = Burst::following(Some(Burst::starting(100)), 900);
        assert_eq!(burst.end(Backlog::None), 900 + DELETE_DEBOUNCE_MS);
        assert_eq!(burst.end(Backlog::Entries), 100 + MAX_DELETE_DELAY_MS);
        assert_eq!(Burst::following(Some(burst), 5_000).end(Backlog::Entries), 5_000 + MAX_DELETE_DELAY_MS);
    }
}
