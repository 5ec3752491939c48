//! Throttles every log statement, so that events which peers and clients can trigger at will cannot fill the disk.

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rhio_core::throttle::Throttle;
use tracing::callsite::Identifier;
use tracing::{Event, Level, Metadata, Subscriber, info};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::spans::Fields;

/// The maximum number of lines per call site and [`PERIOD`].
const MAX_LINES: u64 = 100;
/// How often suppressed lines are reported and the limits reset.
const PERIOD: Duration = Duration::from_secs(60);

/// One call site's events in the current period.
#[derive(Debug)]
struct Site {
    metadata: &'static Metadata<'static>,
    throttle: Throttle<Instant>,
    /// By event code: a call site that reports error codes has several.
    suppressed: BTreeMap<Option<String>, u64>,
}

impl Site {
    fn new(metadata: &'static Metadata<'static>) -> Self {
        // The reporter ends all windows together by dropping the sites, so none expires by itself.
        let throttle = Throttle::with_burst(MAX_LINES, Duration::MAX);
        Self { metadata, throttle, suppressed: BTreeMap::new() }
    }
}

/// Drops a call site's excess lines. `DEBUG` and `TRACE` are not limited.
#[derive(Clone, Debug, Default)]
pub(super) struct RateLimitLayer {
    sites: Arc<Mutex<HashMap<Identifier, Site>>>,
}

impl RateLimitLayer {
    /// Starts the thread that ends each period and logs what was suppressed. It runs until the process exits.
    pub(super) fn spawn_reporter(self) -> io::Result<()> {
        let report = move || {
            loop {
                std::thread::sleep(PERIOD);
                for (metadata, suppressed_code, lines) in self.end_period() {
                    let module = metadata.target();
                    let line = metadata.line();
                    info!(
                        code = "log_rate_limited",
                        suppressed_code, lines, module, line, "suppressed repeated log lines in the last minute"
                    );
                }
            }
        };
        std::thread::Builder::new().name("log".to_owned()).spawn(report).map(drop)
    }

    /// Resets the limits, and returns the number of suppressed lines by call site and event code.
    fn end_period(&self) -> Vec<(&'static Metadata<'static>, Option<String>, u64)> {
        let sites = std::mem::take(&mut *self.sites.lock());
        let by_code = |site: Site| site.suppressed.into_iter().map(move |(code, lines)| (site.metadata, code, lines));
        sites.into_values().flat_map(by_code).collect()
    }

    fn with_site<T>(&self, metadata: &'static Metadata<'static>, update: impl FnOnce(&mut Site) -> T) -> T {
        update(self.sites.lock().entry(metadata.callsite()).or_insert_with(|| Site::new(metadata)))
    }
}

impl<S: Subscriber> Layer<S> for RateLimitLayer {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let metadata = event.metadata();
        if *metadata.level() > Level::INFO || self.with_site(metadata, |site| site.throttle.allow(Instant::now())) {
            return true;
        }
        // Formatted outside the lock. A library's `code` field may have any number of values, so it is not kept.
        let fields = metadata.target().starts_with("rhio").then(|| Fields::of(event));
        let code = fields.and_then(|fields| fields.text("code").map(str::to_owned));
        self.with_site(metadata, |site| *site.suppressed.entry(code).or_default() += 1);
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
    fn excess_lines_are_counted_per_call_site() {
        let (layer, lines) = (RateLimitLayer::default(), Lines::default());
        let subscriber = tracing_subscriber::registry().with(layer.clone()).with(lines.clone());
        tracing::subscriber::with_default(subscriber, || {
            for number in 0..20_000 {
                tracing::warn!(code = if number < 19_000 { "a" } else { "b" }, "message {number} is too large");
                tracing::debug!(number, "not limited");
            }
            tracing::error!("something else");
        });
        let logged = lines.0.lock().clone();
        assert_eq!(logged, HashMap::from([(Level::WARN, MAX_LINES), (Level::DEBUG, 20_000), (Level::ERROR, 1)]));
        let suppressed: Vec<_> =
            layer.end_period().into_iter().map(|(_, code, lines)| (code.unwrap(), lines)).collect();
        assert_eq!(suppressed, [("a".to_owned(), 19_000 - MAX_LINES), ("b".to_owned(), 1000)]);
        assert_eq!(layer.end_period().len(), 0);
    }
}
