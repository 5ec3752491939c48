//! Opens the state stream, where a node keeps its logs and checkpoints, and creates it when it is missing. Several
//! nodes can share one, each with the subjects under its public key.

use std::time::Duration;

use rhio_core::id::PublicKey;
use rhio_core::settings::nats;
use rhio_core::subject::Filter;
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::StateStream;
use crate::client::Client;
use crate::fault::ServerFault;
use crate::jetstream::creation::storage_type;
use crate::jetstream::types::{DiscardPolicy, StreamConfig};
use crate::jetstream::{Appender, Error, JetStream, Stream};
use crate::state::error::StateError;
use crate::state::subject::{StatePattern, StateSubject};

/// How long a stream that another process is creating may be reported as missing, and how often that is checked.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
const CREATION_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl StateStream {
    /// Creates the stream if it is missing, and adds the node's subjects if it does not capture them.
    pub async fn open(client: &Client, settings: &nats::State, node: PublicKey) -> Result<Self, StateError> {
        client.refresh_domain_server().await;
        let jetstream = &client.jetstream;
        let wanted = stream_config(settings, node);
        let stream = open_when_created(jetstream, &wanted).await?;
        let config = &stream.cached_info().config;
        let own_subject = StateSubject::Address(node).of(node);
        if !config
            .subjects
            .iter()
            .any(|subjects| Filter::parse(subjects).is_ok_and(|filter| filter.matches(&own_subject)))
        {
            let mut config = config.clone();
            config.subjects.extend(wanted.subjects.iter().cloned());
            if let Err(error) = jetstream.update_stream(&config).await {
                return Err(diagnose(jetstream, &wanted.name, error.without_denial(), "UPDATE").await);
            }
        }
        Ok(Self { client: client.clone(), stream, appender: Appender::new(jetstream.clone()), wanted })
    }

    /// Recreates the stream if it was deleted.
    pub async fn ensure(&self) -> Result<(), StateError> {
        self.client.reconnect_if_denied().await;
        self.client.refresh_domain_server().await;
        let stream = match self.client.jetstream.get_stream(self.name()).await {
            Err(error) if error.is_missing() => {
                warn!(
                    code = "state_stream_recreated",
                    stream = self.name(),
                    "state stream not found; recreating it empty; its logs and checkpoints are lost; if you did not delete it, see docs/operations/disaster-recovery.md"
                );
                get_or_create(&self.client.jetstream, &self.wanted).await
            }
            stream => stream,
        };
        stream.map(drop).map_err(|error| self.failed(error))
    }
}

/// The configuration of a new state stream.
fn stream_config(settings: &nats::State, node: PublicKey) -> StreamConfig {
    StreamConfig {
        name: settings.stream.clone(),
        description: Some("rhio: signed operations and cursors. Deleting it makes rhio start over.".to_owned()),
        subjects: vec![StatePattern::Everything.of(node)],
        num_replicas: usize::from(settings.replicas),
        storage: storage_type(settings.storage),
        allow_direct: true,
        max_bytes: settings.max_bytes.and_then(|bytes| i64::try_from(bytes).ok()).unwrap_or(-1),
        // A full stream must not drop its oldest messages: pruning has kept them because they are still needed.
        discard: DiscardPolicy::New,
        ..StreamConfig::default()
    }
}

/// The stream with its current configuration. While another process creates it, a cluster briefly reports it as missing.
async fn open_when_created(jetstream: &JetStream, wanted: &StreamConfig) -> Result<Stream, StateError> {
    let deadline = Instant::now() + CREATION_TIMEOUT;
    loop {
        let opening = async {
            let mut stream = try_open(jetstream, wanted).await?;
            stream.refresh().await.map_err(|error| failed(&wanted.name, error.without_denial()))?;
            Ok(stream)
        };
        match opening.await {
            Err(StateError::Nats { source, .. }) if source.is_missing() && Instant::now() < deadline => {
                sleep(CREATION_POLL_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

async fn try_open(jetstream: &JetStream, wanted: &StreamConfig) -> Result<Stream, StateError> {
    let error = match get_or_create(jetstream, wanted).await {
        Ok(stream) => return Ok(stream),
        Err(error) => error.without_denial(),
    };
    if error.fault() == ServerFault::NoResponse {
        return Err(diagnose(jetstream, &wanted.name, error, "CREATE").await);
    }
    // Another node that is starting may just have created it with its own subjects.
    jetstream.get_stream(&wanted.name).await.map_err(|_| failed(&wanted.name, error))
}

async fn get_or_create(jetstream: &JetStream, wanted: &StreamConfig) -> Result<Stream, Error> {
    let on_limit = |max_bytes| {
        info!(
            code = "state_stream_size_limited",
            stream = wanted.name,
            max_bytes,
            "created the state stream with a size limit because the account requires max_bytes"
        );
    };
    jetstream.ensure_stream(wanted, None, on_limit).await
}

/// A denied request gets no response. So after a timeout, this tests the permissions for `STREAM.INFO` and `STREAM.<verb>`,
/// and reports the one that is missing.
async fn diagnose(jetstream: &JetStream, name: &str, error: Error, verb: &str) -> StateError {
    if error.fault() == ServerFault::NoResponse {
        let requests = ["INFO", verb].map(|verb| format!("STREAM.{verb}.{name}"));
        if let Some(error) = jetstream.find_denial(&requests).await {
            return StateError::Request { stream: name.to_owned(), error };
        }
    }
    failed(name, error)
}

fn failed(name: &str, source: Error) -> StateError {
    StateError::Nats { stream: name.to_owned(), source }
}
