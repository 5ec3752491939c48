//! Follows a growing stream, as an application does.

use std::time::{Duration, Instant};

use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, pull};
use async_nats::{Client, jetstream};
use futures_util::StreamExt;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use super::Record;
use crate::eventually;

/// Expiry of one pull request.
const EXPIRES: Duration = Duration::from_secs(1);
/// Pause between requests. They return at once, so without it the reader would keep a core busy.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A consumer that delivers nothing for this long is replaced: one on a replica that was cut off may never deliver again.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Records deliveries in order. A message that the stream loses and stores again is seen twice.
#[derive(Debug)]
pub struct Witness {
    seen: watch::Receiver<Vec<Record>>,
    task: JoinHandle<()>,
}

impl Witness {
    /// Reads a stream from its start, across server restarts.
    pub fn of(client: &Client, stream: &str) -> Self {
        let (sender, seen) = watch::channel(Vec::new());
        let (context, stream) = (jetstream::new(client.clone()), stream.to_owned());
        let task = tokio::spawn(async move {
            let mut next = 1;
            loop {
                // A consumer ends with its server.
                let _ = read_on(&context, &stream, &mut next, &sender).await;
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
        Self { seen, task }
    }

    /// Waits for `count` messages, and returns all that it has seen.
    pub async fn until(&self, count: usize, deadline: Duration) -> Vec<Record> {
        eventually!(deadline, format!("a consumer to see {count} messages"), {
            let seen = self.seen.borrow();
            if seen.len() >= count { Ok(seen.clone()) } else { Err(format!("it has seen {}", seen.len())) }
        })
    }
}

impl Drop for Witness {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn read_on(
    context: &jetstream::Context,
    stream: &str,
    next: &mut u64,
    seen: &watch::Sender<Vec<Record>>,
) -> Result<(), async_nats::Error> {
    let config = pull::Config {
        deliver_policy: DeliverPolicy::ByStartSequence { start_sequence: *next },
        ack_policy: AckPolicy::None,
        inactive_threshold: Duration::from_secs(30),
        ..pull::Config::default()
    };
    let consumer = context.get_stream(stream).await?.create_consumer(config).await?;
    let (mut delivered, mut last_delivery) = (0, Instant::now());
    while last_delivery.elapsed() < IDLE_TIMEOUT {
        let mut messages = consumer.fetch().max_messages(500).expires(EXPIRES).messages().await?;
        while let Some(message) = messages.next().await {
            let message = message?;
            let info = message.info()?;
            let place = info.stream_sequence;
            if place < *next || info.consumer_sequence != delivered + 1 {
                return Err("a delivery got lost".into());
            }
            (*next, delivered, last_delivery) = (place + 1, info.consumer_sequence, Instant::now());
            let mut record = Record::new(message.subject.as_str(), message.headers.as_ref(), message.payload.clone());
            record.sequence = place;
            seen.send_modify(|seen| seen.push(record));
        }
        // A consumer without a server also returns an empty batch, and a delivery at the moment of expiry is lost.
        if consumer.get_info().await?.delivered.consumer_sequence != delivered {
            return Err("a delivery got lost".into());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}
