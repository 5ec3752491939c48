//! What a node needs to use a relay.

use anyhow::Result;
use rhio_net::relay;
use rhio_net::settings::Transport;

use crate::config::Config;

/// The network's settings, with what is in the files that they name.
///
/// # Errors
/// When a file can't be read.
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
