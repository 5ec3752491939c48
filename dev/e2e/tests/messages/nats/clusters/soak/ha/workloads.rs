//! Runs the applications' tasks and tracks their progress. A task reports a violation by panicking.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use common::ha::FAILOVER;
use testkit::eventually;
use tokio::task::JoinSet;

/// How far one workload is. Its writes are numbered from 1.
#[derive(Debug, Default)]
pub struct Progress {
    name: String,
    /// The source has stored all writes up to this one.
    pub written: AtomicU64,
    /// All writes up to this one were checked at the destination.
    pub verified: AtomicU64,
}

#[derive(Default)]
pub struct Workloads {
    pub writers: JoinSet<()>,
    pub readers: JoinSet<()>,
    progress: Vec<Arc<Progress>>,
}

impl Workloads {
    pub fn register(&mut self, name: &str) -> Arc<Progress> {
        let progress = Arc::new(Progress { name: name.to_owned(), ..Progress::default() });
        self.progress.push(Arc::clone(&progress));
        progress
    }

    /// Runs a step of the test, and panics as soon as a task fails.
    pub async fn supervise(&mut self, step: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            Some(result) = self.readers.join_next() => panic!("a reader failed: {result:?}"),
            Some(result) = self.writers.join_next() => panic!("a writer failed: {result:?}"),
            () = step => {}
        }
    }

    /// Waits until every workload has replicated a write that was acknowledged after this call.
    pub async fn until_progress(&mut self) {
        self.until_verified(1).await;
    }

    /// Stops the writers, and waits for all acknowledged writes.
    pub async fn drain(&mut self) {
        self.writers.shutdown().await;
        self.until_verified(0).await;
    }

    async fn until_verified(&mut self, further_writes: u64) {
        let all = self.progress.clone();
        let targets: Vec<_> = all.iter().map(|progress| progress.written.load(Relaxed) + further_writes).collect();
        let wait = async {
            for (progress, target) in all.iter().zip(targets) {
                for (counter, place) in [(&progress.written, "source"), (&progress.verified, "destination")] {
                    eventually!(FAILOVER, format!("write {target} of {} at the {place}", progress.name), {
                        if counter.load(Relaxed) >= target { Ok(()) } else { Err(&all) }
                    });
                }
            }
        };
        self.supervise(wait).await;
    }
}

impl fmt::Display for Workloads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = |progress: &Arc<Progress>| format!("{} {}", progress.name, progress.verified.load(Relaxed));
        f.write_str(&self.progress.iter().map(count).collect::<Vec<_>>().join(", "))
    }
}
