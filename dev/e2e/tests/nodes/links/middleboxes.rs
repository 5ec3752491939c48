//! What stands between a node and its relay: a load balancer, an ingress, and a proxy with a login or with TLS inspection.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use common::entries::{finding, findings};
use testkit::login::Certificates;
use testkit::wan::{Site, Wan};
use testkit::{Cluster, Tinyproxy, eventually};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use super::SOON;
use super::proxies::{Relay, expect_finding, problems, with_tls};

/// A TCP load balancer at a site, for servers on this host.
struct Balancer {
    address: SocketAddr,
    accepted: Arc<AtomicUsize>,
    servers: watch::Sender<Vec<SocketAddr>>,
}

impl Balancer {
    fn start(site: &Site, servers: Vec<SocketAddr>) -> Self {
        let listener = site.inside(|| std::net::TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0))).unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        let address = SocketAddr::from((site.address(), listener.local_addr().unwrap().port()));
        let accepted = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&accepted);
        let (servers, current) = watch::channel(servers);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let servers = current.borrow().clone();
                let server = servers[counter.fetch_add(1, Ordering::Relaxed) % servers.len()];
                tokio::spawn(async move {
                    tokio::io::copy_bidirectional(&mut client, &mut TcpStream::connect(server).await?).await
                });
            }
        });
        Self { address, accepted, servers }
    }
}

/// A node without entries, at site 0.
async fn node(wan: &Wan) -> Cluster {
    let mut node = Cluster::at("a", wan.site(0)).await;
    node.rhio.allow_events(["config_empty", "relay_connect_failed"]);
    node
}

fn set_network(node: &mut Cluster, settings: &str) {
    node.rhio.rewrite_config(|config| config.extra = format!("network: {{ {settings} }}"));
}

async fn wait_for_login(relay: &Relay) {
    eventually!(SOON, "the node at the relay", relay.metric("rhio_relay_nodes").await == Some(1.0));
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn check_names_two_relays_behind_one_address_and_a_path_in_the_url() {
    let wan = Wan::new(2);
    let mut a = node(&wan).await;
    let nodes = [&a];
    let (one, other) = tokio::join!(Relay::start(None, None, &nodes), Relay::start(None, None, &nodes));
    let both = Balancer::start(wan.site(1), vec![one.address(), other.address()]);
    set_network(&mut a, &format!("relays: ['http://{}']", both.address));
    expect_finding(&a.rhio, "relay", "fail", "leads to 2 relay processes").await;

    let single = Balancer::start(wan.site(1), vec![one.address()]);
    set_network(&mut a, &format!("relays: ['http://{}/rhio/']", single.address));
    let found = findings(&a).await;
    finding(&found, "relay", "ok", "");
    finding(&found, "configuration", "warn", "the path in the address is not used");

    // The relay's metrics port stands for an ingress that has other things at its root.
    let ingress = Balancer::start(wan.site(1), vec![one.http_address()]);
    set_network(&mut a, &format!("relays: ['http://{}/rhio/']", ingress.address));
    expect_finding(&a.rhio, "relay", "fail", "path /rhio/ is not used").await;
}

#[tokio::test]
#[ignore = "needs root and tinyproxy: make test-all"]
async fn a_rejected_proxy_login_is_not_repeated_and_a_new_one_needs_no_restart() {
    let wan = Wan::new(2);
    let mut a = node(&wan).await;
    let relay = Relay::start(None, None, &[&a]).await;
    let proxy = Tinyproxy::start("BasicAuth ann rotated").await;
    let front = Balancer::start(wan.site(1), vec![proxy.address()]);
    let file = a.rhio.folder().join("proxy");
    let set_password = |password: &str| std::fs::write(&file, format!("http://ann:{password}@{}", front.address));
    set_password("outdated").unwrap();
    set_network(&mut a, &format!("relays: ['http://{}'], proxy_file: {file:?}", relay.address()));
    a.start().await;
    eventually!(SOON, "the problem", problems(&a.rhio, "relay-proxy").await.contains("rejected the credentials"));
    // Elapsed time is the subject.
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(front.accepted.load(Ordering::Relaxed), 1);

    set_password("rotated").unwrap();
    wait_for_login(&relay).await;
    eventually!(SOON, "health", a.rhio.get("/api/v1/status").await.json()["health"]["problems"][0].is_null());
    a.rhio.finish().await;
}

#[tokio::test]
#[ignore = "needs root and tinyproxy: make test-all"]
async fn a_node_that_got_a_new_password_before_its_proxy_logs_in_when_the_proxy_restarts() {
    let wan = Wan::new(2);
    let mut a = node(&wan).await;
    let relay = Relay::start(None, None, &[&a]).await;
    let (old, new) = tokio::join!(Tinyproxy::start("BasicAuth ann old"), Tinyproxy::start("BasicAuth ann new"));
    let front = Balancer::start(wan.site(1), vec![old.address()]);
    let file = a.rhio.folder().join("proxy");
    let set_password = |password: &str| std::fs::write(&file, format!("http://ann:{password}@{}", front.address));
    set_password("old").unwrap();
    set_network(&mut a, &format!("relays: ['http://{}'], proxy_file: {file:?}", relay.address()));
    a.start().await;
    wait_for_login(&relay).await;

    let before = front.accepted.load(Ordering::Relaxed);
    set_password("new").unwrap();
    a.rhio.wait_for_event("config_reloaded", SOON).await;
    eventually!(SOON, "a login that the old proxy rejects", front.accepted.load(Ordering::Relaxed) > before);
    front.servers.send_replace(vec![new.address()]);
    drop(old);
    eventually!(SOON, "another login", relay.metric("rhio_relay_connections_total").await == Some(2.0));
    a.rhio.finish().await;
}

#[tokio::test]
#[ignore = "needs root and tinyproxy: make test-all"]
async fn the_ca_of_a_proxy_that_inspects_tls_is_taken_from_ssl_cert_file() {
    let wan = Wan::new(2);
    let mut a = node(&wan).await;
    let relay = Relay::start(None, None, &[&a]).await;
    let company = Certificates::new();
    let inspector = with_tls(relay.address(), &company).await;
    let proxy = Tinyproxy::start("").await;
    let front = Balancer::start(wan.site(1), vec![proxy.address()]);
    set_network(&mut a, &format!("relays: ['https://{inspector}'], proxy: 'http://{}'", front.address));
    expect_finding(&a.rhio, "relay", "fail", "invalid peer certificate").await;

    a.rhio.set_env("SSL_CERT_FILE", company.file("ca.pem").to_str().unwrap());
    expect_finding(&a.rhio, "relay", "ok", "through proxy").await;
    a.start().await;
    wait_for_login(&relay).await;
    a.rhio.finish().await;
}
