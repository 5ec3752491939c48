//! The status of rhio's own streams that have too few replicas. NATS is asked on demand, so an idle node sends no requests.

use std::time::Duration;

use rhio_api::model::UnderReplicated;
use rhio_collections::store::streams;
use rhio_config::Config;
use rhio_nats::client::Client;
use rhio_nats::client::inspector::AccountInspector;
use rhio_nats::state::stream_replicas::{Shortfall, shortfalls};
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

/// How long a status waits for NATS before it shows the previous result.
const TIMEOUT: Duration = Duration::from_secs(2);
/// How long a result is reused. It costs three requests for each collection.
const MAX_AGE: Duration = Duration::from_secs(5);

/// The streams of all collections.
pub fn collection_streams(config: &Config) -> Vec<String> {
    config.all_collections().iter().flat_map(|entry| streams(&entry.name)).map(|(name, _)| name).collect()
}

/// The streams to inspect, and the last result.
#[derive(Default)]
pub struct Redundancy {
    nats: rhio_core::settings::nats::Nats,
    streams: Vec<String>,
    cached: Mutex<(Option<Instant>, Vec<Shortfall>)>,
}

impl Redundancy {
    pub fn new(config: &Config) -> Self {
        Self { nats: config.nats.clone(), streams: collection_streams(config), cached: Mutex::default() }
    }

    pub async fn status(&self, client: Option<Client>) -> Vec<UnderReplicated> {
        let (checked_at, found) = &mut *self.cached.lock().await;
        if let Some(client) = client.filter(Client::is_connected)
            && checked_at.is_none_or(|at| at.elapsed() >= MAX_AGE)
        {
            let inspector = AccountInspector::new(&client, TIMEOUT);
            let inspect = Box::pin(shortfalls(&inspector, &self.nats.state, self.streams.clone()));
            if let Ok(Some(current)) = timeout(TIMEOUT, inspect).await {
                *found = current;
            }
            *checked_at = Some(Instant::now());
        }
        let describe = |shortfall: &Shortfall| UnderReplicated {
            stream: shortfall.stream.clone(),
            replicas: shortfall.replicas,
            wanted: shortfall.wanted,
            remedy: shortfall.command(self.nats.domain.as_deref()),
        };
        found.iter().map(describe).collect()
    }
}
