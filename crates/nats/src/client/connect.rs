//! Creates a [`Client`] from the configuration.

use std::sync::Arc;

use rhio_core::settings::nats::Nats;

use super::Client;
use crate::connection::listener::shared::SharedListener;
use crate::connection::pool::Pool;
pub use crate::connection::raw::connect::ConnectError;
use crate::connection::reconnecting::Reconnecting;
use crate::connection::servers::Servers;
use crate::jetstream::JetStream;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectSettings {
    /// The messages that a subscription buffers before it drops further ones. Default 65,536.
    pub subscription_capacity: usize,
}

impl Default for ConnectSettings {
    fn default() -> Self {
        Self { subscription_capacity: 64 * 1024 }
    }
}

/// Connects to NATS as `rhio <purpose>`. The client reconnects without limit, and logs each outage.
///
/// Fails if a configured file is unusable, or no server accepts the connection.
pub async fn connect(config: &Nats, purpose: &str, settings: ConnectSettings) -> Result<Client, ConnectError> {
    let servers = Servers::new(config.clone());
    let listener = SharedListener::new(Arc::clone(&servers), settings.subscription_capacity);
    let reconnecting = Arc::new(Reconnecting::connect(&servers, purpose).await?);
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
