//! Creates a stream whose predecessor the server may still be deleting.
//!
//! A single server reports a stream as missing when it begins the delete, and removes the stream's folder last. A stream that
//! is created in between takes over that folder with its messages, and then loses it. No request tells when a delete has
//! ended. So a stream that has just vanished is created after a pause, and one that has taken over a folder is watched.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, sleep_until};
use tracing::warn;

use super::error::Operation;
use super::types::ErrorCode;
use super::{Error, JetStream, parse};

/// Enough for a delete, unless the stream has very many consumers or the server is overloaded.
const PAUSE: Duration = Duration::from_secs(1);
/// A folder that lasts this long is not being deleted. It is that of a stream which the server has failed to load.
const WATCH_TIMEOUT: Duration = Duration::from_secs(20);
const WATCH_INTERVAL: Duration = Duration::from_millis(50);
const MAX_STREAMS: usize = 100_000;
/// The server has no code for it.
const FOLDER_MISSING: &str = "no such file or directory";

/// The streams that this client has seen.
#[derive(Debug, Default)]
pub(super) struct KnownStreams {
    by_name: Mutex<HashMap<String, Presence>>,
    /// Keeps a task from deleting the stream that another has just replaced.
    watching: tokio::sync::Mutex<()>,
}

#[derive(Clone, Copy, Debug)]
enum Presence {
    Present,
    MissingSince(Instant),
}

impl KnownStreams {
    /// Records the outcome of `STREAM.<verb>`.
    pub fn record(&self, verb: &str, name: &str, error: Option<&Error>) {
        match error {
            // The server responds when the delete has ended.
            None if verb == "DELETE" => drop(self.by_name.lock().remove(name)),
            None => {
                let mut by_name = self.by_name.lock();
                if by_name.len() >= MAX_STREAMS {
                    by_name.clear();
                }
                by_name.insert(name.to_owned(), Presence::Present);
            }
            Some(error) if error.has_code(ErrorCode::STREAM_NOT_FOUND) => drop(self.record_missing(name)),
            Some(_) => {}
        }
    }

    /// Returns when the stream was first missed, if this client has seen it before.
    fn record_missing(&self, name: &str) -> Option<Instant> {
        let mut by_name = self.by_name.lock();
        let presence = by_name.get_mut(name)?;
        let since = match *presence {
            Presence::Present => Instant::now(),
            Presence::MissingSince(since) => since,
        };
        *presence = Presence::MissingSince(since);
        Some(since)
    }
}

#[derive(Deserialize)]
struct Info {
    created: String,
    state: State,
    #[serde(default)]
    cluster: Cluster,
}

#[derive(Default, Deserialize)]
struct Cluster {
    name: Option<String>,
    leader: Option<String>,
}

#[derive(Deserialize)]
struct State {
    messages: u64,
    first_ts: String,
}

impl Info {
    /// A lone leaf node reports its own name as the cluster's.
    fn is_clustered(&self) -> bool {
        self.cluster.name.is_some() && self.cluster.name != self.cluster.leader
    }

    fn has_earlier_messages(&self) -> bool {
        let first = rhio_dates::parse_rfc3339(&self.state.first_ts);
        let created = rhio_dates::parse_rfc3339(&self.created);
        self.state.messages > 0 && first.zip(created).is_some_and(|(first, created)| first < created)
    }
}

impl JetStream {
    /// Sends `STREAM.CREATE`, and returns the response's payload.
    pub(super) async fn create(&self, operation: Operation, name: &str, config: Value) -> Result<Bytes, Error> {
        if let Some(since) = self.known_streams.record_missing(name) {
            sleep_until(since + PAUSE).await;
        }
        let creation = Creation { jetstream: self.clone(), operation, name: name.to_owned(), config };
        // A caller that gives up must not leave a stream without a folder behind.
        tokio::spawn(creation.run()).await.map_err(Error::other)?
    }
}

struct Creation {
    jetstream: JetStream,
    operation: Operation,
    name: String,
    config: Value,
}

impl Creation {
    async fn run(self) -> Result<Bytes, Error> {
        let response = self.send("CREATE", &self.config).await?;
        let info: Info = parse(self.operation, &response)?;
        // A cluster applies deletes and creations in order. A mirror's messages have the times of its source.
        let is_mirror = self.config.get("mirror").is_some_and(Value::is_object);
        if info.is_clustered() || is_mirror || !info.has_earlier_messages() {
            return Ok(response);
        }
        let deadline = Instant::now() + WATCH_TIMEOUT;
        let _watching = self.jetstream.known_streams.watching.lock().await;
        loop {
            // An update that changes nothing still writes to the folder.
            let updated = self.send("UPDATE", &self.config).await?;
            match parse::<Info>(self.operation, &updated) {
                Ok(current) if current.created != info.created || Instant::now() >= deadline => return Ok(updated),
                Ok(_) => sleep(WATCH_INTERVAL).await,
                Err(error) if error.to_string().contains(FOLDER_MISSING) => return self.replace().await,
                Err(error) => return Err(error),
            }
        }
    }

    async fn replace(&self) -> Result<Bytes, Error> {
        warn!(
            code = "stream_files_lost",
            stream = self.name,
            "NATS was still deleting the stream when rhio created it, and has removed the new one's files; deleting and \
             creating it again; if rhio may not delete it, run `nats stream rm`"
        );
        parse::<IgnoredAny>(self.operation, &self.send("DELETE", &json!({})).await?)?;
        self.send("CREATE", &self.config).await
    }

    async fn send(&self, verb: &str, body: &Value) -> Result<Bytes, Error> {
        self.jetstream.send(self.operation, &format!("STREAM.{verb}.{}", self.name), body).await
    }
}
