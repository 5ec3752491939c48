//! `rhio relay`: access control and reloads. The `links` tests cover relayed traffic between clusters.

use std::path::Path;
use std::time::Duration;

use common::SOON;
use p2panda_core::SigningKey;
use rhio_net::connection::Connection;
use rhio_net::endpoint::{Network, NetworkError};
use rhio_net::relay::certificates;
use rhio_net::settings::Transport;
use testkit::login::Certificates;
use testkit::{PortLease, Rhio, eventually};
use tokio::sync::mpsc;

/// A local relay. Nodes may switch to a direct path later; these tests cover only admission.
pub struct Relay {
    pub rhio: Rhio,
    pub port: PortLease,
    tls: String,
}

impl Relay {
    pub async fn start(nodes: &[&SigningKey], tls: String) -> Self {
        let rhio = Rhio::builder("relay").argument("relay").ready_log("relay_running").build();
        let mut relay = Self { rhio, port: PortLease::take(), tls };
        relay.list(nodes);
        relay.rhio.allow_event("relay_node_unlisted");
        relay.rhio.start().await;
        relay
    }

    /// The relay's URL, without TLS.
    pub fn url(&self) -> String {
        format!("http://localhost:{}", self.port.port())
    }

    fn list(&mut self, nodes: &[&SigningKey]) {
        let nodes: Vec<_> =
            nodes.iter().map(|key| format!("{{ public_key: \"{}\" }}", key.verifying_key().to_hex())).collect();
        let urls = if self.tls.contains("tls:") || self.tls.contains("urls:") {
            String::new()
        } else {
            format!(", urls: [{:?}]", self.url())
        };
        self.rhio.write_config_text(&format!(
            "log_format: json\nhttp_bind_address: \"127.0.0.1\"\nhttp_bind_port: {}\nnodes: [{}]\n\
             relay: {{ bind_port: {}, address_port: 0{}{urls} }}\n",
            self.rhio.port(),
            nodes.join(", "),
            self.port.port(),
            self.tls
        ));
    }

    /// Waits until a metric reaches `least`.
    pub async fn until(&self, name: &str, least: f64) {
        eventually!(SOON, name, {
            let page = self.rhio.get("/metrics").await.body;
            let line = page.lines().find(|line| line.starts_with(name)).map(str::to_owned);
            let value = line.as_ref().and_then(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
            if value.is_some_and(|value| value >= least) { Ok(()) } else { Err(line) }
        });
    }

    /// A node that knows only the relay's address.
    async fn node(&self, key: &SigningKey, authority: Option<&Path>) -> (Network, mpsc::Receiver<Connection>) {
        let scheme = if authority.is_some() { "https" } else { "http" };
        node_at(&format!("{scheme}://localhost:{}", self.port.port()), key, authority).await
    }
}

/// A node whose only relay has this URL.
pub async fn node_at(url: &str, key: &SigningKey, authority: Option<&Path>) -> (Network, mpsc::Receiver<Connection>) {
    let transport = Transport {
        relays: vec![url.to_owned()],
        relay_roots: authority.map(|file| certificates(file).expect("a certificate")).unwrap_or_default(),
        ..Transport::loopback()
    };
    Network::bind_with_transport(key, "network", 0, &transport).await.expect("a free port")
}

pub async fn dial(from: &Network, to: &SigningKey) -> Result<Connection, NetworkError> {
    from.dial(to.verifying_key().into(), &[]).await
}

#[tokio::test]
async fn only_listed_nodes_are_admitted_and_the_list_reloads() {
    let (a, b) = (SigningKey::generate(), SigningKey::generate());
    let mut relay = Relay::start(&[&a], String::new()).await;
    let ((at_a, _), (_at_b, _incoming)) = (relay.node(&a, None).await, relay.node(&b, None).await);
    relay.until("rhio_relay_nodes", 1.0).await;
    relay.until("rhio_relay_refused_total{reason=\"unlisted\"}", 1.0).await;
    assert!(dial(&at_a, &b).await.is_err(), "nobody leads there");
    relay.list(&[&a, &b]);
    relay.rhio.reload();
    let connection = eventually!(SOON, "a connection by the relay", dial(&at_a, &b).await.map_err(|e| e.to_string()));
    assert!(connection.close_reason().is_none());
    relay.until("rhio_relay_bytes_total", 1000.0).await;
    // A removed node is disconnected.
    relay.list(&[&a]);
    relay.rhio.reload();
    relay.rhio.wait_for_event("relay_node_disconnected", SOON).await;
    relay.rhio.finish().await;
}

#[tokio::test]
async fn a_relay_enforces_its_connection_limit() {
    let (a, b) = (SigningKey::generate(), SigningKey::generate());
    let mut relay = Relay::start(&[&a, &b], ", max_connections: 1".to_owned()).await;
    relay.rhio.allow_event("relay_full");
    let (at_a, _) = relay.node(&a, None).await;
    relay.until("rhio_relay_nodes", 1.0).await;
    let _at_b = relay.node(&b, None).await;
    relay.until("rhio_relay_refused_total{reason=\"full\"}", 1.0).await;
    at_a.close(Duration::from_secs(1)).await;
    relay.until("rhio_relay_connections_total", 2.0).await;
    relay.rhio.finish().await;
}

#[tokio::test]
async fn a_new_certificate_is_served_without_a_restart() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = |name: &str| folder.path().join(name);
    let install = |from: &Certificates| {
        for name in ["server.pem", "server-key.pem"] {
            std::fs::copy(from.file(name), file(name)).expect("it can be copied");
        }
    };
    let (old, new) = (Certificates::new(), Certificates::new());
    install(&old);
    let key = SigningKey::generate();
    let files = format!(
        ", tls: {{ cert: \"{}\", key: \"{}\" }}",
        file("server.pem").display(),
        file("server-key.pem").display()
    );
    let mut relay = Relay::start(&[&key], files).await;
    relay.rhio.allow_event("relay_certificate_reload_failed");
    let (node, _) = relay.node(&key, Some(&old.file("ca.pem"))).await;
    relay.until("rhio_relay_connections_total", 1.0).await;
    node.close(Duration::from_secs(1)).await;
    install(&new);
    relay.rhio.wait_for_event("relay_certificate_reloaded", SOON).await;
    let (_node, _) = relay.node(&key, Some(&new.file("ca.pem"))).await;
    relay.until("rhio_relay_connections_total", 2.0).await;
    relay.rhio.finish().await;
}
