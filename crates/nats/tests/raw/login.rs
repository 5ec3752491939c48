//! Every authentication method, and the errors of failed connections.

use std::time::{Duration, Instant};

use bytes::Bytes;
use nkeys::KeyPair;
use rhio_core::secret::Secret;
use rhio_core::settings::nats::{ClientCert, Credentials, Nats, Tls};
use rhio_nats::connection::protocol::encode::Publish;
use rhio_nats::connection::raw::connect::ConnectError;
use rhio_nats::connection::raw::{ReadHalf, WriteHalf};
use testkit::login::{Certificates, creds, operator_mode};
use testkit::{NatsOptions, NatsServer};

use super::{connect, endpoint, message, settings};

fn with(server: &NatsServer, credentials: Option<Credentials>) -> Nats {
    Nats { credentials, ..settings(&server.address()) }
}

async fn assert_connects(settings: &Nats) -> (WriteHalf, ReadHalf) {
    let (writer, mut reader) = connect(settings, "test").await.unwrap_or_else(|error| panic!("{error}"));
    let payload = Bytes::from_static(b"hello");
    writer.subscribe(b"echo", 1).await.unwrap();
    writer.publish(&Publish { subject: b"echo", reply: None, headers: &[], payload: &payload }).await.unwrap();
    assert_eq!(message(&mut reader).await.payload(), b"hello");
    writer.round_trip().await.unwrap();
    (writer, reader)
}

async fn connect_error(settings: &Nats) -> ConnectError {
    connect(settings, "test").await.expect_err("an error")
}

#[track_caller]
fn assert_refused(error: &ConnectError, address: &str) {
    let text = error.to_string();
    assert!(matches!(error, ConnectError::Unauthorized { .. }), "{error:?}");
    assert!(text.starts_with(&format!("failed to authenticate to NATS at {address}: ")), "{text}");
}

#[tokio::test]
async fn without_credentials() {
    let server = NatsServer::start(NatsOptions::new().config("http: \"127.0.0.1:-1\"")).await;
    let (writer, _reader) = assert_connects(&with(&server, None)).await;
    let info = writer.info();
    assert!(!info.server_id.is_empty() && info.headers && info.jetstream && info.max_payload == 1024 * 1024);
}

#[tokio::test]
async fn with_user_and_password() {
    let server = NatsServer::start(NatsOptions::new().password("me", "geheim")).await;
    let user = |password| Credentials::UserPassword { username: "me".into(), password: Secret::new(password) };
    assert_connects(&with(&server, Some(user("geheim")))).await;
    let error = connect_error(&with(&server, Some(user("wrong-one")))).await;
    assert_refused(&error, &server.address());
    assert!(!format!("{error:?}").contains("wrong-one"), "{error:?}");
    assert_refused(&connect_error(&with(&server, None)).await, &server.address());
}

#[tokio::test]
async fn with_a_token() {
    let server = NatsServer::start(NatsOptions::new().token("geheim")).await;
    assert_connects(&with(&server, Some(Credentials::Token(Secret::new("geheim"))))).await;
    assert_refused(&connect_error(&with(&server, Some(Credentials::Token(Secret::new("x"))))).await, &server.address());
}

#[tokio::test]
async fn with_an_nkey() {
    let (key, other) = (KeyPair::new_user(), KeyPair::new_user());
    let server = NatsServer::start(NatsOptions::new().nkey(&key.seed().unwrap(), &key.public_key())).await;
    assert_connects(&with(&server, Some(Credentials::Nkey(Secret::new(key.seed().unwrap()))))).await;
    let error = connect_error(&with(&server, Some(Credentials::Nkey(Secret::new(other.seed().unwrap()))))).await;
    assert_refused(&error, &server.address());
}

#[tokio::test]
async fn with_a_creds_file_which_is_read_for_every_connection() {
    let (operator, system, account) = (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_account());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("user.creds");
    std::fs::write(&path, creds(&account, &KeyPair::new_user())).unwrap();
    let resolver = operator_mode(&operator, &system, &account);
    let server = NatsServer::start(NatsOptions::new().config(&resolver).creds_file(&path)).await;
    let settings = with(&server, Some(Credentials::CredsFile(path.clone())));
    assert_connects(&settings).await;
    // Signed by an account that the server does not know.
    std::fs::write(&path, creds(&KeyPair::new_account(), &KeyPair::new_user())).unwrap();
    assert_refused(&connect_error(&settings).await, &server.address());

    for (content, reason) in
        [("", "contains no user JWT"), ("-----BEGIN NATS USER JWT-----\nx\n", "contains no user nkey")]
    {
        std::fs::write(&path, content).unwrap();
        let error = connect_error(&settings).await.to_string();
        assert!(error.starts_with("nats.credentials.creds_file: ") && error.contains(reason), "{error}");
    }
    std::fs::remove_file(&path).unwrap();
    assert!(connect_error(&settings).await.to_string().contains("cannot be read"));
}

fn client(certificates: &Certificates, with_certificate: bool) -> Option<Tls> {
    let (cert, key) = (certificates.file("client.pem"), certificates.file("client-key.pem"));
    let client = with_certificate.then_some(ClientCert { cert, key });
    Some(Tls { ca: Some(certificates.file("ca.pem")), client })
}

#[tokio::test]
async fn with_tls_and_a_private_ca() {
    let certificates = Certificates::new();
    let server = NatsServer::start(NatsOptions::new().config(&certificates.server_config(false))).await;
    let at = |tls| Nats { tls, ..settings(&server.address()) };
    assert_connects(&at(client(&certificates, false))).await;

    // The server's certificate is not from this CA.
    let error = connect_error(&at(client(&Certificates::new(), false))).await;
    assert!(matches!(error, ConnectError::Tls { .. }), "{error:?}");
    assert!(error.to_string().contains(&server.address()) && error.to_string().contains("certificate"), "{error}");

    // Nor is it from one that the system knows. (There may be none.)
    let error = connect_error(&at(None)).await;
    assert!(matches!(error, ConnectError::Tls { .. } | ConnectError::Auth(_)), "{error:?}");
}

#[tokio::test]
async fn with_a_client_certificate() {
    let certificates = Certificates::new();
    let server = NatsServer::start(NatsOptions::new().config(&certificates.server_config(true))).await;
    let at = |tls| Nats { tls, ..settings(&server.address()) };
    assert_connects(&at(client(&certificates, true))).await;
    let error = connect_error(&at(client(&certificates, false))).await;
    assert!(matches!(error, ConnectError::Tls { .. }), "{error:?}");
}

#[tokio::test]
async fn with_tls_and_a_password() {
    let certificates = Certificates::new();
    let options = NatsOptions::new().password("me", "geheim").config(&certificates.server_config(false));
    let server = NatsServer::start(options).await;
    let credentials = Some(Credentials::UserPassword { username: "me".into(), password: Secret::new("geheim") });
    assert_connects(&Nats { tls: client(&certificates, false), ..with(&server, credentials) }).await;
}

#[tokio::test]
async fn tls_is_never_downgraded() {
    let certificates = Certificates::new();
    let server = NatsServer::start(NatsOptions::new()).await;
    let error = connect_error(&Nats { tls: client(&certificates, false), ..with(&server, None) }).await;
    assert!(matches!(error, ConnectError::Tls { .. }), "{error:?}");
    let mut settings = with(&server, Some(Credentials::Token(Secret::new("geheim"))));
    settings.endpoint[0].tls = true;
    assert!(matches!(connect_error(&settings).await, ConnectError::Tls { .. }));
}

#[tokio::test]
async fn unusable_files_are_named() {
    let certificates = Certificates::new();
    let with = |tls: Tls| Nats { tls: Some(tls), ..settings("localhost:1") };
    let error = connect_error(&with(Tls { ca: Some("/nowhere/ca.pem".into()), client: None })).await.to_string();
    assert!(error.starts_with("nats.tls.ca: /nowhere/ca.pem cannot be read: "), "{error}");
    let swapped = ClientCert { cert: certificates.file("client-key.pem"), key: certificates.file("client.pem") };
    let ca = Some(certificates.file("ca.pem"));
    let error = connect_error(&with(Tls { ca: ca.clone(), client: Some(swapped) })).await.to_string();
    assert!(error.starts_with("nats.tls.cert: ") && error.contains("contains no certificate"), "{error}");
    let twice = ClientCert { cert: certificates.file("client.pem"), key: certificates.file("client.pem") };
    let error = connect_error(&with(Tls { ca, client: Some(twice) })).await.to_string();
    assert!(error.starts_with("nats.tls.key: ") && error.contains("contains no private key"), "{error}");
}

/// A port without a listener.
fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

#[tokio::test]
async fn of_several_servers_one_is_enough() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let mut settings = settings(&server.address());
    settings.endpoint.push(endpoint(&format!("127.0.0.1:{}", free_port())));
    settings.endpoint.push(endpoint("no-such-host.invalid:4222"));
    for _ in 0..8 {
        assert_connects(&settings).await;
    }
}

#[tokio::test]
async fn an_unresponsive_server_does_not_block_the_others() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let mut paused = NatsServer::start(NatsOptions::new()).await;
    paused.pause();
    let start = Instant::now();
    let mut settings = settings(&server.address());
    settings.endpoint.push(endpoint(&paused.address()));
    for _ in 0..3 {
        assert_connects(&settings).await;
    }
    assert!(start.elapsed() < Duration::from_secs(20), "{:?}", start.elapsed());
    settings.endpoint.remove(0);
    let error = connect_error(&settings).await;
    assert!(
        matches!(&error, ConnectError::Unreachable { reason, .. } if reason.contains("timed out after 5 s")),
        "{error}"
    );
}

#[tokio::test]
async fn an_unreachable_server_is_reported() {
    let error = connect_error(&settings(&format!("127.0.0.1:{}", free_port()))).await;
    assert!(matches!(error, ConnectError::Unreachable { .. }), "{error:?}");
    assert!(error.to_string().contains("refused"), "{error}");
    let error = connect_error(&settings("no-such-host.invalid:4222")).await;
    assert!(error.to_string().starts_with("cannot connect to NATS at no-such-host.invalid:4222: "), "{error}");
}
