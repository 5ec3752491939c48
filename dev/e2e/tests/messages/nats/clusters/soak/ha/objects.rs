//! The bucket. A ring of keys is overwritten, and every version must arrive intact.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use common::buckets::content;
use common::ha::Site;
use testkit::{Bucket, Cluster};
use tokio::time::sleep;

use super::workloads::{Progress, Workloads};

const BUCKET: &str = "files";
const KEYS: u64 = 16;
const WRITE_INTERVAL: Duration = Duration::from_millis(300);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub async fn configure([a, b]: &mut [Cluster; 2]) {
    tokio::join!(a.create_bucket(BUCKET), b.create_bucket(BUCKET));
    a.publish_bucket(BUCKET);
    b.subscribe_bucket(BUCKET, BUCKET, a);
}

pub fn start([a, b]: &[Site; 2], workloads: &mut Workloads) {
    let progress = workloads.register("objects");
    workloads.writers.spawn(write(a.bucket(BUCKET).unwrap(), Arc::clone(&progress)));
    workloads.readers.spawn(watch(b.bucket(BUCKET).unwrap(), progress));
}

fn key(number: u64) -> String {
    format!("object-{}", number % KEYS)
}

/// From 8 bytes to 256 KiB, depending on the key.
fn version(number: u64) -> Vec<u8> {
    content(number, 8_usize << (number % KEYS))
}

async fn write(bucket: Bucket, progress: Arc<Progress>) {
    loop {
        let number = progress.written.load(Relaxed) + 1;
        // rhio may skip a version that is overwritten before it has arrived.
        if number <= progress.verified.load(Relaxed) + KEYS {
            bucket.put(&key(number), version(number)).await;
            progress.written.store(number, Relaxed);
        }
        sleep(WRITE_INTERVAL).await;
    }
}

async fn watch(bucket: Bucket, progress: Arc<Progress>) {
    loop {
        let number = progress.verified.load(Relaxed) + 1;
        if let Some(found) = bucket.get(&key(number)).await {
            if found == version(number) {
                progress.verified.store(number, Relaxed);
                continue;
            }
            let is_previous = number > KEYS && found == version(number - KEYS);
            assert!(is_previous, "{} has neither write {number} nor the version before it", key(number));
        }
        sleep(POLL_INTERVAL).await;
    }
}
