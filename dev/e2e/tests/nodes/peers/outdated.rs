//! A peer on a release before 0.6 is refused, and replicates once it is upgraded.

use std::net::{Ipv4Addr, SocketAddr};

use common::entries::{finding, findings};
use common::{SOON, finish, publish, replicating_pair, texts, wait_for_records, waits_with};
use iroh::endpoint::{Connection, ConnectionError, presets};
use iroh::{Endpoint, EndpointAddr, RelayMode, SecretKey, TransportAddr};
use rhio_net::protocol::Capabilities;
use testkit::Cluster;

const UPGRADE: &str = "upgrade the peer";

async fn soon<T>(future: impl IntoFuture<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.expect("in time")
}

fn secret_key(cluster: &Cluster) -> SecretKey {
    SecretKey::from_bytes(cluster.rhio.signing_key().as_bytes())
}

/// The handshake of an old release.
struct OldNode {
    endpoint: Endpoint,
    alpn: Vec<u8>,
    capabilities: Option<Capabilities>,
}

impl OldNode {
    /// It has the key of `cluster`, and a port of its own.
    async fn bind(cluster: &Cluster, protocol: &str, capabilities: Option<Capabilities>) -> Self {
        let network = blake3::hash(cluster.rhio.config.network_id.as_bytes());
        let alpn = blake3::hash(&[protocol.as_bytes(), network.as_bytes()].concat()).as_bytes().to_vec();
        let builder = Endpoint::builder(presets::Minimal).secret_key(secret_key(cluster)).alpns(vec![alpn.clone()]);
        let builder = builder.relay_mode(RelayMode::Disabled).clear_ip_transports();
        let endpoint = builder.bind_addr((Ipv4Addr::LOCALHOST, 0)).unwrap().bind().await.unwrap();
        Self { endpoint, alpn, capabilities }
    }

    async fn accept(&self) -> Connection {
        loop {
            // A dial abandons its other handshakes once one has succeeded.
            if let Ok(connection) = soon(soon(self.endpoint.accept()).await.unwrap()).await {
                return connection;
            }
        }
    }

    async fn dial(&self, cluster: &Cluster) -> Connection {
        let address = TransportAddr::Ip(SocketAddr::from((Ipv4Addr::LOCALHOST, cluster.rhio.port())));
        let target = EndpointAddr::from_parts(secret_key(cluster).public(), [address]);
        soon(self.endpoint.connect(target, &self.alpn)).await.unwrap()
    }

    async fn greet(&self, connection: &Connection) {
        let Some(capabilities) = &self.capabilities else { return };
        if let Ok(mut stream) = connection.open_uni().await {
            let _ = stream.write_all(&capabilities.encode()).await;
        }
    }

    async fn assert_refused(&self, connection: &Connection) {
        self.greet(connection).await;
        let reason = soon(connection.closed()).await;
        assert!(matches!(reason, ConnectionError::ApplicationClosed(_)), "{reason}");
    }

    async fn assert_refused_unused(&self, connection: &Connection) {
        self.assert_refused(connection).await;
        assert!(connection.accept_bi().await.is_err(), "a refused peer gets no request");
    }

    /// Greets every connection.
    async fn run(&self) -> ! {
        let mut open = Vec::new();
        loop {
            if let Ok(connection) = self.endpoint.accept().await.unwrap().await {
                self.greet(&connection).await;
                open.push(connection);
            }
        }
    }
}

async fn assert_check_fails(cluster: &Cluster) {
    let found = findings(cluster).await;
    let remedy = finding(&found, "node", "fail", "before 0.6")["remedy"].to_string();
    assert!(remedy.contains(UPGRADE), "{remedy}");
}

async fn assert_status_names_it(cluster: &Cluster) {
    waits_with(cluster, "peer-too-old", UPGRADE).await;
    let status = cluster.rhio.get("/api/v1/status").await.json();
    let peer = &status["peers"][0];
    assert!(peer["connected"] == false && peer["code"] == "peer-too-old", "{peer}");
    assert!(peer["last_error"].to_string().contains(UPGRADE), "{peer}");
    let problems = status["health"]["problems"].as_array().unwrap();
    assert_eq!(problems.iter().map(|problem| &problem["code"]).collect::<Vec<_>>(), ["peer-too-old"]);
}

async fn is_refused_until_its_upgrade(protocol: &str, capabilities: Option<Capabilities>) {
    let (mut a, mut b) = replicating_pair().await;
    let old = OldNode::bind(&a, protocol, capabilities).await;
    let address = old.endpoint.bound_sockets()[0].to_string();
    b.rhio.rewrite_config(|config| config.nodes[0].endpoints = vec![address]);
    b.rhio.allow_events(["peer_too_old", "peer-too-old"]);
    tokio::select! {
        () = assert_check_fails(&b) => {}
        never = old.run() => never,
    }

    b.start().await;
    old.assert_refused(&old.accept().await).await;
    b.rhio.wait_for_event("peer_too_old", SOON).await;
    // One at a time, because a node probes its older connection when a second one arrives.
    old.assert_refused_unused(&old.dial(&b).await).await;
    old.assert_refused_unused(&old.accept().await).await;
    tokio::select! {
        _ = async { tokio::join!(assert_status_names_it(&b), assert_check_fails(&b)) } => {}
        never = old.run() => never,
    }
    let refusals: Vec<_> = b.rhio.logs().into_iter().filter(|line| line.code() == "peer_too_old").collect();
    assert!(matches!(&refusals[..], [line] if line.message.contains(UPGRADE)), "{refusals:?}");

    old.endpoint.close().await;
    let upgraded = a.rhio.as_node();
    b.rhio.rewrite_config(|config| config.nodes = vec![upgraded]);
    a.start().await;
    publish(&a, "s.x", &[], "one").await;
    assert_eq!(texts(&wait_for_records(&b, "S", 1).await), ["one"]);
    finish(a, b).await;
}

#[tokio::test]
async fn a_peer_with_protocol_version_1_is_refused_until_its_upgrade() {
    is_refused_until_its_upgrade("rhio/1", None).await;
}

#[tokio::test]
async fn a_peer_without_mirrors_is_refused_until_its_upgrade() {
    let capabilities = Capabilities::local().names().filter(|name| *name != "mirrors").collect();
    is_refused_until_its_upgrade("rhio/2", Some(capabilities)).await;
}
