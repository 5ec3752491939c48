//! The request and retry counters of one S3 server.

use std::collections::BTreeMap;
use std::time::SystemTime;

/// The requests to one server since it was connected.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct S3Stats {
    /// Attempts by S3 operation, such as `ListObjectsV2`. Retries count too, as they do on a bill.
    pub requests: BTreeMap<&'static str, u64>,
    /// Attempts that followed a transient error.
    pub retries: u64,
    /// Responses that asked for a lower request rate.
    pub throttled: u64,
    /// How many requests may be in flight: [`Self::MAX_CONCURRENCY`] unless the server throttles.
    pub concurrency_limit: usize,
    /// The time and the cause of the last retry.
    pub last_retry: Option<(SystemTime, String)>,
}

impl S3Stats {
    /// The concurrency limit for a server that does not throttle.
    pub const MAX_CONCURRENCY: usize = 512;
}
