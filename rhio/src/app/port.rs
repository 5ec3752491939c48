//! The UDP port for peers. The leader's QUIC endpoint and a standby's forwarder take turns on it.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use p2panda_core::SigningKey;
use rhio_config::Config;
use rhio_net::connection::Connection;
use rhio_net::endpoint::{Network, NetworkError};
use rhio_net::settings::Transport;
use rhio_net::standby::Forwarder;
use tokio::sync::{Mutex, mpsc};
use tokio::time::{Instant, sleep};

use crate::relay;

/// How long peer connections may take to close. Over a slow link it takes a few round trips.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the port's previous owner in this process may take to free it.
const REBIND_TIMEOUT: Duration = Duration::from_secs(30);
const REBIND_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub struct Endpoint {
    pub network: Network,
    /// Connections that peers made. Between two routers they wait here.
    pub connections: Arc<Mutex<mpsc::Receiver<Connection>>>,
}

enum Owner {
    Endpoint(Endpoint),
    Forwarder(Forwarder),
    Closed,
}

pub struct Port {
    key: SigningKey,
    network_id: String,
    transport: Transport,
    pub number: u16,
    owner: Owner,
}

impl Port {
    /// Binds the configured port: with `ha.enabled`, as a standby.
    pub async fn bind(config: &Config, key: &SigningKey) -> Result<Self> {
        let mut port = Self {
            key: key.clone(),
            network_id: config.network_id.clone(),
            transport: relay::transport(config)?,
            number: config.bind_port,
            owner: Owner::Closed,
        };
        port.owner = if config.ha_enabled {
            Owner::Forwarder(Forwarder::bind(config.bind_address, port.number)?)
        } else {
            Owner::Endpoint(port.bind_endpoint().await?)
        };
        port.number = port.sockets().first().map_or(port.number, SocketAddr::port);
        Ok(port)
    }

    pub fn sockets(&self) -> Vec<SocketAddr> {
        match &self.owner {
            Owner::Endpoint(endpoint) => endpoint.network.sockets(),
            Owner::Forwarder(forwarder) => forwarder.sockets(),
            Owner::Closed => Vec::new(),
        }
    }

    /// The endpoint, which replaces a forwarder.
    pub async fn endpoint(&mut self) -> Result<Endpoint, NetworkError> {
        if let Owner::Endpoint(endpoint) = &self.owner {
            return Ok(endpoint.clone());
        }
        self.close().await;
        let endpoint = rebind(async || self.bind_endpoint().await).await?;
        self.owner = Owner::Endpoint(endpoint.clone());
        Ok(endpoint)
    }

    /// Forwards peers' packets to the leader's addresses, or drops them if there are none.
    pub async fn forward_to(&mut self, leader: Vec<SocketAddr>) -> Result<(), NetworkError> {
        if !matches!(self.owner, Owner::Forwarder(_)) {
            self.close().await;
            self.owner =
                Owner::Forwarder(rebind(async || Forwarder::bind(self.transport.bind_address, self.number)).await?);
        }
        if let Owner::Forwarder(forwarder) = &self.owner {
            forwarder.set_leader(leader);
        }
        Ok(())
    }

    /// Stops forwarding peers' packets, and returns the addresses under which the leader sees those peers.
    pub fn drain(&self) -> Vec<SocketAddr> {
        if let Owner::Forwarder(forwarder) = &self.owner { forwarder.drain() } else { Vec::new() }
    }

    /// Closes the connections that a departing standby forwards, so that those peers reconnect.
    pub fn close_from(&self, upstreams: &[SocketAddr]) {
        if let Owner::Endpoint(endpoint) = &self.owner {
            endpoint.network.close_from(upstreams);
        }
    }

    pub async fn close(&mut self) {
        match std::mem::replace(&mut self.owner, Owner::Closed) {
            Owner::Endpoint(endpoint) => endpoint.network.close(CLOSE_TIMEOUT).await,
            Owner::Forwarder(forwarder) => forwarder.close().await,
            Owner::Closed => {}
        }
    }

    async fn bind_endpoint(&self) -> Result<Endpoint, NetworkError> {
        let (network, connections) =
            Network::bind_with_transport(&self.key, &self.network_id, self.number, &self.transport).await?;
        Ok(Endpoint { network, connections: Arc::new(Mutex::new(connections)) })
    }
}

/// Retries while the port is in use.
async fn rebind<T>(bind: impl AsyncFn() -> Result<T, NetworkError>) -> Result<T, NetworkError> {
    let deadline = Instant::now() + REBIND_TIMEOUT;
    loop {
        match bind().await {
            Err(NetworkError::Port { .. }) if Instant::now() < deadline => sleep(REBIND_INTERVAL).await,
            outcome => return outcome,
        }
    }
}
