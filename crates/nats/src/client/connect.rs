//! Creates a [`Client`] from the configuration.

use std::sync::Arc;

use rhio_core::settings::nats::{Credentials, Nats};

use super::Client;
use crate::connection::listener::shared::SharedListener;
use crate::connection::pool::Pool;
pub use crate::connection::raw::connect::ConnectError;
pub use crate::connection::reconnecting::connect::ConnectSettings;
use crate::connection::servers::Servers;
use crate::connection::{auth, reconnecting};
use crate::jetstream::JetStream;

/// Connects to NATS as `rhio <purpose>`. The client reconnects without limit, and logs each outage.
///
/// Fails if a configured file is unusable or, without `retry_on_initial_connect`, if no server accepts the connection.
pub async fn connect(config: &Nats, purpose: &str, settings: ConnectSettings) -> Result<Client, ConnectError> {
    // Reads the file only to fail early if it is unusable. `None` means that there is no server nonce to sign yet.
    if let Some(file @ Credentials::CredsFile(_)) = &config.credentials {
        auth::login(Some(file), None).await?;
    }
    let servers = Servers::new(config.clone());
    let listener = SharedListener::new(Arc::clone(&servers), settings.subscription_capacity);
    let reconnecting = Arc::new(reconnecting::connect::connect(&servers, purpose, settings, &listener).await?);
    let pool = Pool::new(servers);
    let jetstream = JetStream::new(Arc::clone(&reconnecting), Arc::clone(&pool));
    Ok(Client {
        jetstream,
        reconnecting,
        pool,
        listener,
        domain_server: Arc::default(),
        polls: Arc::default(),
        ephemerals: Arc::default(),
        gate: Arc::default(),
        small_messages: Arc::default(),
    })
}
