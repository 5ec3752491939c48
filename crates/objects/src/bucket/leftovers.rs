//! Removes the object that a test of conditional requests leaves if it is cancelled or killed. No further test may follow.

use std::time::Duration;

use rhio_blobs::bucket::Bucket;
use tracing::debug;

const INTERVAL: Duration = Duration::from_secs(3600);

/// Looks at once, and then every hour. It changes the bucket only while it holds a `permit`.
pub async fn run<P>(bucket: &dyn Bucket, permit: impl Fn() -> Option<P>) -> ! {
    loop {
        if let Some(_permit) = permit()
            && let Err(error) = bucket.remove_leftover_probe().await
        {
            debug!(bucket = bucket.name(), %error, "failed to remove a leftover probe object; retrying in an hour");
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
