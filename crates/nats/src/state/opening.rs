//! Opens the stream, and says why that can't be done.

use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::stream::{Config as StreamConfig, Stream};
use rhio_core::id::PublicKey;
use rhio_core::settings::nats;
use rhio_core::subject::Filter;
use tokio::time::{Instant, sleep};
use tracing::warn;

use super::subject::StateSubject;
use super::{StateError, StateStore, is_missing};
use crate::client::Client;
use crate::fault::ServerFault;
use crate::refusal::refusal;
use creation::{get_or_create, wanted};

mod creation;

/// How long a stream that another process is creating may be reported as missing, and how often that is checked.
const CREATION_TIMEOUT: Duration = Duration::from_secs(5);
const CREATION_POLL: Duration = Duration::from_millis(100);

impl StateStore {
    /// Opens the stream; creates it, or adds this node's subjects to it, where that is lacking.
    ///
    /// # Errors
    /// When NATS does not answer or refuses.
    pub async fn open(client: &Client, config: &nats::State, node: PublicKey) -> Result<Self, StateError> {
        client.look_home().await;
        let wanted = wanted(config, node);
        let name = config.stream.clone();
        let stream = settled(client, &wanted).await?;
        let info = stream.cached_info();
        let own = StateSubject::Address(node).of(node);
        let captured = |s: &String| Filter::parse(s).is_ok_and(|filter| filter.matches(&own));
        let context = client.jetstream();
        if !info.config.subjects.iter().any(captured) {
            let mut config = info.config.clone();
            config.subjects.extend(wanted.subjects.iter().cloned());
            if let Err(error) = context.update_stream(config).await {
                return Err(explained(client, &name, error.into(), "UPDATE").await);
            }
        }
        let (foreign, format1, intake) = (Arc::default(), Arc::default(), Arc::default());
        Ok(Self {
            client: client.clone(),
            context,
            stream,
            name,
            node,
            wanted,
            foreign,
            format1,
            intake,
            has_reserve: Arc::default(),
        })
    }

    /// Creates the stream again when somebody has deleted it.
    ///
    /// # Errors
    /// When NATS does not answer or refuses.
    pub async fn ensure(&self) -> Result<(), StateError> {
        self.client.hear_again().await;
        self.client.look_home().await;
        match self.context.get_stream(&self.name).await {
            Ok(_) => Ok(()),
            Err(error) if is_missing(&error) => {
                warn!(
                    code = "state_stream_recreated",
                    stream = self.name,
                    "state stream not found; recreating it empty; its logs and checkpoints are lost; if you did not delete it, see docs/operations/disaster-recovery.md"
                );
                get_or_create(&self.context, &self.wanted).await.map_err(|e| self.failed(e))?;
                Ok(())
            }
            Err(error) => Err(self.failed(error)),
        }
    }
}

/// The stream with its current configuration. While another process creates it, a cluster briefly reports it as missing.
async fn settled(client: &Client, wanted: &StreamConfig) -> Result<Stream, StateError> {
    let deadline = Instant::now() + CREATION_TIMEOUT;
    loop {
        let opened = async {
            let mut stream = found(client, wanted).await?;
            stream.info().await.map_err(|e| failed(&wanted.name, e))?;
            Ok(stream)
        };
        match opened.await {
            Err(StateError::Nats { source, .. })
                if ServerFault::of(&source) == ServerFault::Missing && Instant::now() < deadline =>
            {
                sleep(CREATION_POLL).await;
            }
            outcome => return outcome,
        }
    }
}

async fn found(client: &Client, wanted: &StreamConfig) -> Result<Stream, StateError> {
    let context = client.jetstream();
    let error = match get_or_create(&context, wanted).await {
        Ok(stream) => return Ok(stream),
        Err(error) => error,
    };
    if ServerFault::of(&error) == ServerFault::Silent {
        return Err(explained(client, &wanted.name, error, "CREATE").await);
    }
    // Another node that starts in this moment may have created it with its own subjects.
    context.get_stream(&wanted.name).await.map_err(|_| failed(&wanted.name, error))
}

/// The error, or what the server said instead of an answer: a user that may not ask gets none.
async fn explained(client: &Client, name: &str, error: async_nats::Error, what: &str) -> StateError {
    if ServerFault::of(&error) == ServerFault::Silent {
        let requests = ["INFO", what].map(|what| format!("STREAM.{what}.{name}"));
        if let Some(error) = refusal(client, &requests).await {
            return StateError::Ask { stream: name.to_owned(), error };
        }
    }
    failed(name, error)
}

fn failed(name: &str, source: impl Into<async_nats::Error>) -> StateError {
    StateError::Nats { stream: name.to_owned(), source: source.into() }
}
