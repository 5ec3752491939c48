//! The leaf node connection takes each credential and transport of the client connection, and needs only the documented
//! permissions.

use async_nats::ConnectOptions;
use common::entries::{self, documented_permissions};
use common::login::{Certificates, creds, operator_mode};
use common::{SOON, finish, start};
use nkeys::KeyPair;
use serde_json::json;
use testkit::{Cluster, NatsOptions, PortLease};

use super::sites::{
    add_consumer, delete, describe, health_is, identical, identical_within, leaf_address, pair, send,
    set_leaf_endpoint, sites, standby,
};

/// Mirrors messages, a removal and a consumer. `login` is how the test itself connects to the standby.
async fn mirrors_into(mut b: Cluster, login: Option<ConnectOptions>) {
    let mut a = Cluster::new("a").await;
    pair(&mut a, &mut b);
    let source = a.client().await;
    let mirror = match login {
        Some(options) => b.nats.client_with(options).await,
        None => b.client().await,
    };
    a.create_stream("S", &["s"]).await;
    add_consumer(&source, "S", "billing").await;
    send(&source, "s", 0..100).await;
    start(&mut a, &mut b).await;
    identical_within(SOON, &source, &mirror, "S").await;
    delete(&source, "S", 7).await;
    identical_within(SOON, &source, &mirror, "S").await;
    common::admin::api(&mirror, "CONSUMER.INFO.S.billing", serde_json::Value::Null).await;
    health_is(&b, "Running").await;
    finish(a, b).await;
}

#[tokio::test]
async fn each_credential() {
    let user = KeyPair::new_user();
    let account = KeyPair::new_account();
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("user.creds");
    std::fs::write(&path, creds(&account, &user)).unwrap();
    let operator = operator_mode(&KeyPair::new_operator(), &KeyPair::new_account(), &account);
    let servers = [
        NatsOptions::new().password("ann", "secret"),
        NatsOptions::new().token("secret"),
        NatsOptions::new().nkey(&user.seed().unwrap(), &user.public_key()),
        NatsOptions::new().config(&operator).creds_file(&path),
    ];
    futures_util::future::join_all(servers.map(async |server| mirrors_into(standby(server).await, None).await)).await;
}

#[tokio::test]
async fn each_transport() {
    let certificates = Certificates::new();
    let [ca, cert, key] = ["ca.pem", "client.pem", "client-key.pem"].map(|name| certificates.file(name));
    let ports = [(); 3].map(|()| PortLease::take());
    let transports = [
        ("tls", format!("leafnodes {{ listen: PORT, {} }}", certificates.server_config(true))),
        ("tls", format!("leafnodes {{ listen: PORT, {} }}", certificates.server_config_with("handshake_first: true"))),
        (
            "wss",
            format!(
                "leafnodes {{ listen: '127.0.0.1:-1' }}\nwebsocket {{ listen: PORT, {} }}",
                certificates.server_config(false)
            ),
        ),
    ];
    let run = async |((scheme, config), port): (&(&str, String), &PortLease)| {
        let address = format!("127.0.0.1:{}", port.port());
        let server = NatsOptions::new().config(&config.replace("PORT", &format!("'{address}'")));
        let mut b = Cluster::with("b", server.config(&certificates.server_config(false)), |rhio| rhio).await;
        b.rhio.config.nats_lines = format!("  tls: {{ ca: {ca:?}, cert: {cert:?}, key: {key:?} }}\n");
        set_leaf_endpoint(&mut b, &format!("{scheme}://{address}"));
        mirrors_into(b, Some(ConnectOptions::new().require_tls(true).add_root_certificates(ca.clone()))).await;
    };
    futures_util::future::join_all(transports.iter().zip(&ports).map(run)).await;
}

#[tokio::test]
async fn the_documented_permissions_suffice() {
    let mut b = standby(NatsOptions::new()).await;
    let added = format!("{}, \"$RHIO.<key>.>\"", documented_permissions("### Mirrors", 0).trim());
    let client = documented_permissions("## NATS", 0).replace("\"$RHIO.<key>.>\"", &added);
    let users = format!("{client}{}{{ user: app, password: app }}", documented_permissions("### Mirrors", 1));
    let users = users.replace("<key>", &b.rhio.public_key()).replace('…', "secret");
    b.nats.configure(|nats| nats.config(&format!("accounts {{ APP {{ jetstream: enabled, users: [{users}] }} }}")));
    b.nats.restart().await;
    b.rhio.config.nats_lines = "  credentials: { username: rhio, password: secret }\n".to_owned();
    let address = leaf_address(&mut b, 0);
    set_leaf_endpoint(&mut b, &format!("nats://rhio-leaf:secret@{address}"));
    mirrors_into(b, Some(ConnectOptions::with_user_and_password("app".into(), "app".into()))).await;
}

#[tokio::test]
async fn a_stream_is_mirrored_only_to_the_peers_that_may_read_it() {
    let (mut a, mut b) = sites().await;
    let stranger = testkit::Rhio::builder("stranger").build().public_key();
    let published =
        json!([{"match": "open", "mirror": true}, {"match": "closed", "mirror": true, "allow": [stranger]}]);
    entries::configure(&mut a, &[&b], &json!({"publish": {"streams": published}}));
    for name in ["open", "closed", "unpublished"] {
        a.create_stream(name, &[name]).await;
        send(&a.client().await, name, 0..3).await;
    }
    start(&mut a, &mut b).await;
    identical(&a, &b, "open").await;
    for name in ["closed", "unpublished"] {
        assert!(describe(&b.client().await, name).await.is_err(), "{name}");
        assert!(!b.rhio.get("/api/v1/status").await.body.contains(&format!("\"{name}\"")), "{name}");
    }
    finish(a, b).await;
}
