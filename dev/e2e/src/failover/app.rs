//! An application on the stock NATS client, which knows nothing of rhio.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_nats::jetstream::consumer::{PullConsumer, pull};
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use testkit::{Cluster, eventually};
use tokio::task::JoinHandle;

use crate::SOON;
use crate::ha::FAILOVER;

const CONSUMER: &str = "billing";

/// Declares the durable consumer `billing` of stream `S`, as the application does at every start.
pub async fn declare(site: &Cluster) -> PullConsumer {
    declare_named(site, CONSUMER).await
}

async fn declare_named(site: &Cluster, name: &str) -> PullConsumer {
    let context = async_nats::jetstream::new(site.client().await);
    let config = pull::Config { durable_name: Some(name.into()), ..pull::Config::default() };
    eventually!(SOON, "the consumer to be declared", context.create_consumer_on_stream(config.clone(), "S").await)
}

/// Records and acknowledges each message that its consumer delivers.
pub struct App {
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    processed: Mutex<Vec<Bytes>>,
    is_stopping: AtomicBool,
}

impl App {
    /// Declares `billing` and starts to pull.
    pub async fn start(site: &Cluster) -> Self {
        Self::start_named(site, CONSUMER).await
    }

    /// Like `start`, with another consumer.
    pub async fn start_named(site: &Cluster, name: &str) -> Self {
        let shared = Arc::<Shared>::default();
        Self { task: tokio::spawn(consume(declare_named(site, name).await, shared.clone())), shared }
    }

    /// Waits until it has processed at least `count` messages.
    pub async fn wait_for_count(&self, count: usize) {
        eventually!(FAILOVER, format!("the application to process {count} messages"), {
            self.shared.processed.lock().len() >= count
        });
    }

    /// Waits until it has processed this payload.
    pub async fn wait_for(&self, payload: &Bytes) {
        eventually!(FAILOVER, format!("the application to process {payload:?}"), {
            self.shared.processed.lock().contains(payload)
        });
    }

    /// Stops after acknowledging the current batch. Returns the processed payloads, in order.
    pub async fn stop(self) -> Vec<Bytes> {
        self.shared.is_stopping.store(true, Ordering::Relaxed);
        tokio::time::timeout(SOON, self.task).await.expect("it stops in time").expect("it does not panic");
        self.shared.processed.lock().clone()
    }

    /// Stops at once, leaving the current batch unacknowledged. Returns the processed payloads, in order.
    pub async fn kill(self) -> Vec<Bytes> {
        self.task.abort();
        assert!(self.task.await.is_err_and(|error| error.is_cancelled()), "the application had failed");
        self.shared.processed.lock().clone()
    }
}

async fn consume(consumer: PullConsumer, shared: Arc<Shared>) {
    const EXPIRY: Duration = Duration::from_millis(200);
    while !shared.is_stopping.load(Ordering::Relaxed) {
        let mut batch = consumer.batch().max_messages(20).expires(EXPIRY).messages().await.expect("a pull request");
        while let Some(delivery) = batch.next().await {
            match delivery {
                Ok(message) => {
                    shared.processed.lock().push(message.payload.clone());
                    eventually!(SOON, "the acknowledgement to be confirmed", message.double_ack().await.is_ok());
                }
                Err(error) => {
                    // Backoff, as during an election.
                    eprintln!("pull failed: {error}");
                    tokio::time::sleep(EXPIRY).await;
                }
            }
        }
    }
}
