//! Connects to NATS and opens the state stream: with retries at startup, and once to test new settings. Migrates the
//! state of earlier releases.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use p2panda_core::SigningKey;
use rhio_core::backoff::Delays;
use rhio_core::id::PublicKey;
use rhio_core::throttle::Throttle;
use rhio_nats::client::Client;
use rhio_nats::client::connect::{ConnectError, ConnectSettings, connect};
use rhio_nats::client::inspector::AccountInspector;
use rhio_nats::connection::version;
use rhio_nats::lease::{Lease, fence};
use rhio_nats::state::{StateError, StateStore};
use rhio_router::Diagnostic;
use tracing::{debug, error, info, warn};

use crate::status::checks::{Checks, Subject};

/// How often the same error is logged.
const REPEAT: Duration = Duration::from_secs(60);
/// Timeout of one request that tests new settings, and of the whole test.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const TEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The most streams that are tested at once.
const MAX_STREAM_TESTS: usize = 32;
/// How often a migration checks that the process still leads.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A client and the state stream behind it.
#[derive(Clone)]
pub struct Connection {
    pub client: Client,
    pub state: Arc<StateStore>,
    /// Whether the state stream had old logs when it was opened. If not, a takeover need not look again.
    had_old_logs: bool,
    /// Whether its joined peers were signed then. If so, unsigned ones at a takeover are not from an earlier release.
    had_signed_peers: bool,
}

impl Connection {
    async fn open(client: &Client, config: &rhio_config::Nats, me: PublicKey) -> Result<Self, StateError> {
        let state = StateStore::open(client, &config.state, me).await?;
        let had_old_logs = Box::pin(rhio_migrate::is_needed(&state)).await?;
        let had_signed_peers = Box::pin(rhio_migrate::roster::is_signed(&state)).await?;
        Ok(Self { client: client.clone(), state: Arc::new(state), had_old_logs, had_signed_peers })
    }

    /// Retries until it succeeds. A wrong password is retried too: it may be corrected on the server.
    /// With `fail_fast`, it fails if the first attempt cannot use a file that the settings name.
    pub async fn wait_for(
        config: &rhio_config::Nats,
        me: PublicKey,
        replica_id: Option<&str>,
        checks: &Checks,
        mut fail_fast: bool,
    ) -> Result<Self, ConnectError> {
        let mut retry = Retry::new(checks, Subject::Nats);
        let client = loop {
            match open_client(config).await {
                Ok(client) => break client,
                Err(error @ ConnectError::File { .. }) if fail_fast => return Err(error),
                Err(failure) => retry.after(Diagnostic::from(&failure), failure.to_string()).await,
            }
            fail_fast = false;
        };
        adopt(&client, replica_id);
        checks.record(&Subject::Nats, Ok(()));
        let mut retry = Retry::new(checks, Subject::State);
        loop {
            match Self::open(&client, config, me).await {
                Ok(connection) => return Ok(connection),
                Err(failure) => retry.after_state_error(&failure).await,
            }
        }
    }

    /// Brings the state stream to the current format, and retries while the lease lasts. Returns whether it has that
    /// format. Only the leader may call it, because a leader of an earlier release reads the old format in place.
    pub async fn migrate(&self, lease: &Lease, key: &SigningKey, blobs_dir: &Path, checks: &Checks) -> bool {
        let mut retry = Retry::new(checks, Subject::State);
        let migrating = async {
            while let Err(failure) = Box::pin(self.try_migrate(key, blobs_dir)).await {
                retry.after_state_error(&failure).await;
            }
        };
        let expiry = async {
            while lease.is_held() {
                tokio::time::sleep(LEASE_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = expiry => false,
            () = migrating => true,
        }
    }

    async fn try_migrate(&self, key: &SigningKey, blobs_dir: &Path) -> Result<(), StateError> {
        if self.had_old_logs {
            rhio_migrate::run(&self.client, &self.state).await?;
        }
        rhio_migrate::roster::sign_once(&self.state, key, blobs_dir, self.had_signed_peers).await
    }

    /// Makes one attempt. Nothing is created on a server that lacks one of the `required` streams.
    pub async fn test(config: &rhio_config::Nats, me: PublicKey, required: &BTreeSet<String>) -> Result<Self, String> {
        let attempt = async {
            let client = open_client(config).await.map_err(|error| error.to_string())?;
            let inspector = AccountInspector::new(&client, REQUEST_TIMEOUT);
            for batch in Vec::from_iter(required).chunks(MAX_STREAM_TESTS) {
                for (name, found) in batch.iter().zip(join_all(batch.iter().map(|name| inspector.stream(name))).await) {
                    found.map_err(|error| format!("stream '{name}': {}", Diagnostic::from(&error)))?;
                }
            }
            Self::open(&client, config, me).await.map_err(|error| Diagnostic::from(&error).to_string())
        };
        let outcome = tokio::time::timeout(TEST_TIMEOUT, attempt).await;
        outcome.unwrap_or_else(|_| Err(format!("timed out after {} s", TEST_TIMEOUT.as_secs())))
    }
}

/// Prepares a client that the router is about to use, and logs its server.
pub fn adopt(client: &Client, replica_id: Option<&str>) {
    if let Some(id) = replica_id {
        fence::register(client, id);
    }
    client.start_listener();
    let server = client.server_info();
    info!(code = "nats_server_info", server = server.server_name, version = server.version, "using NATS server");
    if let Some(concern) = version::concern(&server.version) {
        let version = &server.version;
        let problem = concern.problem;
        let remedy = concern.remedy;
        warn!(code = "nats_server_outdated", "nats-server {version} {problem}; {remedy}");
    }
}

async fn open_client(config: &rhio_config::Nats) -> Result<Client, ConnectError> {
    let settings = ConnectSettings { subscription_capacity: 256 * 1024 };
    Box::pin(connect(config, "reads", settings)).await
}

/// Reports failed attempts, and waits between them.
struct Retry<'a> {
    checks: &'a Checks,
    subject: Subject,
    backoff: Delays,
    last_error: String,
    throttle: Throttle<Instant>,
}

impl<'a> Retry<'a> {
    fn new(checks: &'a Checks, subject: Subject) -> Self {
        let throttle = Throttle::new(REPEAT);
        Self { checks, subject, backoff: rhio_router::backoff(), last_error: String::new(), throttle }
    }

    async fn after_state_error(&mut self, failure: &StateError) {
        let diagnostic = Diagnostic::from(failure);
        let message = format!("{diagnostic}; {}", diagnostic.remedy());
        self.after(diagnostic, message).await;
    }

    async fn after(&mut self, diagnostic: Diagnostic, message: String) {
        let code = diagnostic.code();
        if message != self.last_error {
            self.throttle.reset();
        }
        if self.throttle.allow(Instant::now()) {
            error!(code = code, "{message}; retrying");
        } else {
            debug!(code, "{message}; retrying");
        }
        self.last_error = message;
        self.checks.record(&self.subject, Err(diagnostic));
        tokio::time::sleep(self.backoff.next_delay()).await;
    }
}
