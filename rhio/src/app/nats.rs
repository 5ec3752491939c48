//! Reaches NATS and the state stream. What keeps them away is said and shown, and it is tried on.

use std::fmt::Display;
use std::time::{Duration, Instant};

use anyhow::Result;
use rhio_core::id::PublicKey;
use rhio_nats::client::Client;
use rhio_nats::connect::{ConnectError, ConnectSettings, connect};
use rhio_nats::state::StateStore;
use rhio_nats::version;
use rhio_router::Diagnostic;
use tracing::{debug, error, info, warn};

use crate::config;
use crate::control::checks::{self as check, Checks};

/// How often the same is said.
const REPEAT: Duration = Duration::from_secs(60);

/// What was said last of why it can't begin, and when.
#[derive(Default)]
struct Told(Option<(String, Instant)>);

impl Told {
    fn tell(&mut self, code: &str, why: &dyn Display) {
        let words = why.to_string();
        if self.0.as_ref().is_some_and(|(before, at)| *before == words && at.elapsed() < REPEAT) {
            return debug!(code, "{words}; retrying");
        }
        error!(code = code, "{words}; retrying");
        self.0 = Some((words, Instant::now()));
    }
}

/// Tries until NATS takes us. A wrong password is said, and tried again: it may be put right on the other side.
pub async fn reach(config: &config::Nats, checks: &Checks) -> Result<Client> {
    let (mut waits, mut told) = (rhio_router::backoff(), Told::default());
    loop {
        let settings = ConnectSettings { subscription_capacity: 256 * 1024, ..ConnectSettings::default() };
        match connect(config, "reads", settings).await {
            Ok(client) => {
                client.prepare_to_listen();
                let server = client.server_info();
                info!(
                    code = "nats_server_info",
                    server = server.server_name,
                    version = server.version,
                    "using NATS server"
                );
                if let Some(concern) = version::concern(&server.version) {
                    let (version, problem, remedy) = (&server.version, concern.problem, concern.remedy);
                    warn!(code = "nats_server_outdated", "nats-server {version} {problem}; {remedy}");
                }
                return Ok(client);
            }
            Err(error @ ConnectError::File { .. }) => return Err(error.into()),
            Err(failure) => {
                let trouble = Diagnostic::from(&failure);
                told.tell(trouble.code(), &failure);
                checks.note(&check::Subject::Nats, Err(trouble));
            }
        }
        tokio::time::sleep(waits.next().unwrap_or(rhio_router::MAX_BACKOFF)).await;
    }
}

/// Opens the state stream, however long that takes.
pub async fn open_state(client: &Client, config: &config::State, me: PublicKey, checks: &Checks) -> StateStore {
    checks.note(&check::Subject::Nats, Ok(()));
    let (mut waits, mut told) = (rhio_router::backoff(), Told::default());
    loop {
        match StateStore::open(client, config, me).await {
            Ok(state) => return state,
            Err(failure) => {
                let trouble = Diagnostic::from(&failure);
                told.tell(trouble.code(), &format_args!("{trouble}; {}", trouble.remedy()));
                checks.note(&check::Subject::State, Err(trouble));
            }
        }
        tokio::time::sleep(waits.next().unwrap_or(rhio_router::MAX_BACKOFF)).await;
    }
}
