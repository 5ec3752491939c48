//! Tests new S3 settings against the configured buckets.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use rhio_config::{Config, SubscribeBucket};
use rhio_router::{Buckets, Diagnostic};

/// Timeout for all buckets together.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most buckets that are tested at once.
const MAX_IN_FLIGHT: usize = 32;

/// Settings work if they reach every entry's prefix in a `required` bucket, and at least one entry's.
pub async fn test(buckets: &Buckets, config: &Config, required: &BTreeSet<String>) -> Result<(), String> {
    let published = config.publish.s3_buckets.iter().map(|entry| (entry.bucket.clone(), entry.filter.prefix.clone()));
    let subscribed = config.subscribe.s3_buckets.iter().filter_map(SubscribeBucket::destination);
    let scopes: BTreeSet<_> = published.chain(subscribed).collect();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let check = async |(name, prefix): &(String, String)| {
        let listed = async { buckets.find_in(name, prefix)?.check().await.map_err(|error| Diagnostic::from(&error)) };
        let error = match tokio::time::timeout_at(deadline, listed).await {
            Ok(outcome) => outcome.err()?.to_string(),
            Err(_) => format!("bucket '{name}': timed out after {} s", TIMEOUT.as_secs()),
        };
        Some((required.contains(name), error))
    };
    let outcomes: Vec<_> = stream::iter(&scopes).map(check).buffered(MAX_IN_FLIGHT).collect().await;
    let all_failed = outcomes.iter().all(Option::is_some);
    let blocking = outcomes.into_iter().flatten().find(|(is_required, _)| *is_required || all_failed);
    blocking.map_or(Ok(()), |(_, error)| Err(error))
}
