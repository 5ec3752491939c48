//! Decides when the S3 client's retries are a problem: a few are normal, and a run of them is not.

use std::time::Duration;

use rhio_blobs::bucket::s3::S3Stats;
use rhio_router::{Diagnostic, ErrorCode};
use tokio::time::Instant;

/// Retries are reported once they have continued for this long. A pause as long ends the run.
const WINDOW: Duration = Duration::from_secs(10);

/// Follows the counters of one client.
#[derive(Debug, Default)]
pub struct RetryTracker {
    /// The retries and throttled responses of the last sample.
    counts: Option<(u64, u64)>,
    run: Option<Run>,
}

/// Retries without a pause.
#[derive(Debug)]
struct Run {
    first: Instant,
    last: Instant,
    /// The counts before it.
    base: (u64, u64),
}

impl RetryTracker {
    /// Takes a sample, and returns the problem if there is one.
    pub fn sample(&mut self, stats: &S3Stats, now: Instant) -> Option<Diagnostic> {
        let counts = (stats.retries, stats.throttled);
        let base = self.counts.replace(counts).unwrap_or(counts);
        self.run.take_if(|run| now - run.last >= WINDOW);
        if counts != base {
            self.run.get_or_insert(Run { first: now, last: now, base }).last = now;
        }
        let run = self.run.as_ref().filter(|run| run.last - run.first >= WINDOW)?;
        let retries = counts.0 - run.base.0;
        let throttled = counts.1 - run.base.1;
        let mut message = format!("{retries} retries in the last {} s", (now - run.first).as_secs());
        if throttled > 0 {
            message += &format!("; throttled to {} concurrent requests", stats.concurrency_limit);
        }
        if let Some((_, cause)) = &stats.last_retry {
            message += &format!("; last error: {cause}");
        }
        Some(Diagnostic::new(ErrorCode::S3Retrying, message))
    }
}
