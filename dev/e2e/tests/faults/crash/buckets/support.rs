//! Fixtures of the bucket crash tests.

use std::collections::BTreeMap;
use std::time::Duration;

use testkit::checker::read_stream;
use testkit::{Cluster, LogEvent, eventually};

use common::buckets::{self, content};

/// How long everything may take to arrive after the last crash.
pub const SETTLED: Duration = Duration::from_secs(60);
/// The part size, in bytes.
pub const PART: usize = 8 * 1024 * 1024;

/// What crashes may cause besides the events of a NATS outage.
const EXPECTED: &[LogEvent<'static>] = &[
    LogEvent::code("same-key-twice"),
    LogEvent::code("bucket-unavailable"),
    // A server that has just started may not know its buckets or its users yet.
    LogEvent::code("bucket-missing"),
    LogEvent::code("s3-credentials"),
    LogEvent::code("object-content-failed"),
    LogEvent::containing("failed to replicate '"),
    LogEvent::containing("failed to verify '"),
    LogEvent::containing("failed to read"),
    LogEvent::containing("the author cannot read '"),
    LogEvent::containing("object temporarily unreadable"),
    LogEvent::code("object_hash_mismatch"),
    LogEvent::containing("timed out without progress"),
    LogEvent::code("background_task_failed"),
    LogEvent::startup_retry(),
    LogEvent::containing("failed to abort incomplete multipart uploads"),
    LogEvent::code("import_cleanup_failed"),
];

/// Allows those events on both nodes.
pub fn expect_crashes(clusters: [&mut Cluster; 2]) {
    for cluster in clusters {
        common::expect_nats_outage(cluster);
        cluster.rhio.allow_events(EXPECTED.iter().copied());
    }
}

/// The latest version of each object in the source bucket.
#[derive(Default)]
pub struct Source {
    pub objects: BTreeMap<String, Vec<u8>>,
}

impl Source {
    /// Puts an object whose content is derived from `number`.
    pub async fn put(&mut self, a: &Cluster, key: &str, number: u64, len: usize) {
        let bytes = content(number, len);
        buckets::put(a, "out", key, bytes.clone()).await;
        self.objects.insert(key.to_owned(), bytes);
    }

    /// A large object, and small ones.
    pub async fn fill(&mut self, a: &Cluster) {
        self.put(a, "large", 1, 2 * PART + 12_345).await;
        for number in 2..30 {
            self.put(a, &format!("small/{number}"), number, 100 * number as usize).await;
        }
    }

    /// Changes objects and adds new ones.
    pub async fn change(&mut self, a: &Cluster) {
        self.put(a, "large", 100, 2 * PART + 4_321).await;
        for number in 20..40 {
            self.put(a, &format!("small/{number}"), 1000 + number, 77 * number as usize).await;
        }
    }

    /// Waits until the destination holds exactly these objects, and checks for leftovers.
    pub async fn settle(&self, b: &Cluster) {
        for (key, bytes) in &self.objects {
            eventually!(SETTLED, format!("'{key}' at the destination"), {
                match buckets::get(b, "inbox", key).await {
                    Some(found) if found == *bytes => Ok(()),
                    Some(found) => Err(format!("it has {} bytes of something else", found.len())),
                    None => Err("it is not there".to_owned()),
                }
            });
        }
        if let Some(bucket) = b.bucket("inbox") {
            let keys = bucket.keys().await;
            assert_eq!(keys.len(), self.objects.len(), "only these objects: {keys:?}");
            eventually!(SETTLED, "no upload is left behind", {
                let left = bucket.uploads().await;
                if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
            });
        }
        nothing_is_noted(b).await;
    }
}

/// Waits until no upload checkpoint is left.
pub async fn nothing_is_noted(b: &Cluster) {
    eventually!(SETTLED, "no upload checkpoint to be left", {
        match read_stream(&b.client().await, "RHIO", "$RHIO.*.upload.*").await {
            Ok(notes) if notes.is_empty() => Ok(()),
            Ok(notes) => Err(format!("there are {}", notes.len())),
            Err(error) => Err(error.to_string()),
        }
    });
}
