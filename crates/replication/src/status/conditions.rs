//! Helpers for conditions: errors that degrade the node's health while their publication or subscription keeps running.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::diagnostic::{Diagnostic, ErrorCode};

/// The interval at which a persistent error is logged again.
pub(super) const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a loss degrades health. Nothing undoes a loss, so only time clears it.
const LOSS_WINDOW: Duration = Duration::from_secs(15 * 60);

/// Counts losses until none has occurred for [`LOSS_WINDOW`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RecentLosses(Option<(u64, Instant)>);

impl RecentLosses {
    pub fn add(&mut self, count: u64, now: Instant) {
        if count > 0 {
            self.0 = Some((self.count(now).unwrap_or(0).saturating_add(count), now));
        }
    }

    /// `None` once the window has passed.
    pub fn count(self, now: Instant) -> Option<u64> {
        let window = failpoint::setting("RHIO_TEST_LOSS_SECONDS").map_or(LOSS_WINDOW, Duration::from_secs);
        self.0.filter(|(_, last)| now.saturating_duration_since(*last) < window).map(|(count, _)| count)
    }
}

/// One diagnostic for each error code: the first, with the number of further ones.
pub fn summarize<'a>(diagnostics: impl Iterator<Item = &'a Diagnostic>) -> Vec<Diagnostic> {
    let mut by_code: BTreeMap<ErrorCode, (&Diagnostic, usize)> = BTreeMap::new();
    for diagnostic in diagnostics {
        by_code.entry(diagnostic.error_code()).and_modify(|(_, more)| *more += 1).or_insert((diagnostic, 0));
    }
    let summary = |(first, more): (&Diagnostic, usize)| match more {
        0 => first.clone(),
        _ => Diagnostic::new(first.error_code(), format!("{first} (and {more} more)")),
    };
    by_code.into_values().map(summary).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn losses_add_up_until_the_window_after_the_last_one_has_passed() {
        let mut recent = RecentLosses::default();
        let start = Instant::now();
        let at = |minutes: u64| start + Duration::from_secs(minutes * 60);
        recent.add(0, at(0));
        assert_eq!(recent.count(at(0)), None);
        recent.add(2, at(0));
        recent.add(3, at(10));
        assert_eq!((recent.count(at(24)), recent.count(at(25))), (Some(5), None));
        recent.add(1, at(30));
        assert_eq!(recent.count(at(30)), Some(1));
    }
}
