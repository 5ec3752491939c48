//! A node's transport settings, including those for connecting to relays.

use anyhow::Result;
use rhio_config::Config;
use rhio_net::relay;
use rhio_net::settings::Transport;

/// Builds the transport settings, and loads the certificates in `network.relay_ca`.
///
/// # Errors
/// If that file cannot be read.
pub fn transport(config: &Config) -> Result<Transport> {
    let network = &config.network;
    let relay_roots = network.relay_ca.as_deref().map(relay::certificates).transpose()?.unwrap_or_default();
    Ok(Transport {
        bind_address: config.bind_address,
        compression: network.compression,
        relays: network.relays.clone(),
        relay_roots,
    })
}
