//! Keeps one line that comes again and again from filling the disk: what a message, an object, a request or a connection can
//! bring about comes as often as somebody likes.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata, Subscriber, info};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::spans::Fields;

/// So many lines from one place in the code are logged in [`PERIOD`].
const MOST: u64 = 100;
/// After this it is told how many more there were, and counted anew.
const PERIOD: Duration = Duration::from_secs(60);

/// One call site's events in the current period.
#[derive(Debug)]
struct Site {
    metadata: &'static Metadata<'static>,
    logged: u64,
    /// By event code: a call site that reports error codes has several.
    suppressed: BTreeMap<Option<String>, u64>,
}

type Counts = HashMap<Identifier, Site>;

/// Leaves out lines, but none that somebody has asked for with `DEBUG` or `TRACE`.
#[derive(Clone, Debug, Default)]
pub(super) struct Sparing(Arc<Mutex<Counts>>);

impl Sparing {
    /// Tells each minute what was left out, as long as the process lives.
    pub(super) fn tell(&self) -> io::Result<()> {
        let counts = self.clone();
        let telling = move || {
            loop {
                std::thread::sleep(PERIOD);
                for (place, suppressed_code, lines) in counts.left_out() {
                    let (module, line) = (place.target(), place.line());
                    info!(
                        code = "log_rate_limited",
                        suppressed_code, lines, module, line, "suppressed repeated log lines in the last minute"
                    );
                }
            }
        };
        std::thread::Builder::new().name("log".to_owned()).spawn(telling).map(drop)
    }

    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock()
    }

    /// What was left out since it was asked for last.
    fn left_out(&self) -> Vec<(&'static Metadata<'static>, Option<String>, u64)> {
        let counts = std::mem::take(&mut *self.counts());
        let by_code = |site: Site| site.suppressed.into_iter().map(move |(code, lines)| (site.metadata, code, lines));
        counts.into_values().flat_map(by_code).collect()
    }
}

impl<S: Subscriber> Layer<S> for Sparing {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let place = event.metadata();
        if *place.level() > Level::INFO {
            return true;
        }
        let new = || Site { metadata: place, logged: 0, suppressed: BTreeMap::new() };
        {
            let mut counts = self.counts();
            let site = counts.entry(place.callsite()).or_insert_with(new);
            if site.logged < MOST {
                site.logged += 1;
                return true;
            }
        }
        // Formatted outside the lock. A library's `code` field may have any number of values, so it is not kept.
        let fields = place.target().starts_with("rhio").then(|| Fields::of(event));
        let code = fields.and_then(|fields| fields.text("code").map(str::to_owned));
        *self.counts().entry(place.callsite()).or_insert_with(new).suppressed.entry(code).or_default() += 1;
        false
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    /// Counts what gets through.
    #[derive(Clone, Default)]
    struct Lines(Arc<Mutex<HashMap<Level, u64>>>);

    impl<S: Subscriber> Layer<S> for Lines {
        fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
            *self.0.lock().entry(*event.metadata().level()).or_default() += 1;
        }
    }

    #[test]
    fn a_line_that_comes_again_and_again_is_counted_and_leaves_others_alone() {
        let (sparing, lines) = (Sparing::default(), Lines::default());
        let subscriber = tracing_subscriber::registry().with(sparing.clone()).with(lines.clone());
        tracing::subscriber::with_default(subscriber, || {
            for number in 0..20_000 {
                tracing::warn!(code = if number < 19_000 { "a" } else { "b" }, "message {number} is too large");
                tracing::debug!(number, "somebody wants to know all");
            }
            tracing::error!("something else");
        });
        let logged = lines.0.lock().clone();
        assert_eq!(logged, HashMap::from([(Level::WARN, MOST), (Level::DEBUG, 20_000), (Level::ERROR, 1)]));
        let left_out: Vec<_> = sparing.left_out().into_iter().map(|(_, code, lines)| (code.unwrap(), lines)).collect();
        assert_eq!(left_out, [("a".to_owned(), 19_000 - MOST), ("b".to_owned(), 1000)]);
        assert_eq!(sparing.left_out().len(), 0);
    }
}
