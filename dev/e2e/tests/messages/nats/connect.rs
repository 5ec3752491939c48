//! Connections to a real NATS server: authentication, TLS, error messages and reconnects.

use std::time::Duration;

use common::SOON;
use common::login::{Certificates, client_tls, creds, operator_mode};
use nkeys::KeyPair;
use rhio_config::{Credentials, Nats, Secret, Tls};
use rhio_nats::client::connect::{ConnectError, ConnectSettings, connect};
use testkit::{NatsOptions, NatsServer, PortLease, eventually};
use tokio::io::{AsyncBufReadExt as _, BufReader};

/// The configuration for this server, with these credentials.
pub(crate) fn nats(server: &NatsServer, credentials: Option<Credentials>) -> Nats {
    nats_at(&server.address(), credentials)
}

fn nats_at(endpoint: &str, credentials: Option<Credentials>) -> Nats {
    let text = format!("nats: {{ endpoint: \"{endpoint}\" }}\n");
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("config.yaml"), text).unwrap();
    let loaded = rhio_config::load_from(&Default::default(), &Default::default(), folder.path()).unwrap();
    Nats { credentials, ..loaded.config.nats }
}

/// Connects and echoes a message, which uses both the reconnecting connection and that for subscriptions.
async fn assert_works(config: &Nats) {
    let client = connect(config, "test", ConnectSettings::default()).await.unwrap_or_else(|error| panic!("{error}"));
    assert_echo(&client).await;
}

async fn assert_echo(client: &rhio_nats::client::Client) {
    use futures_util::StreamExt;
    let mut inbox = client.subscribe("echo").await.unwrap();
    client.publish("echo", "hello".into()).await.unwrap();
    let message = tokio::time::timeout(Duration::from_secs(10), inbox.next()).await.expect("in time");
    assert_eq!(message.unwrap().payload, "hello");
}

async fn refusal(config: &Nats) -> ConnectError {
    connect(config, "test", ConnectSettings::default()).await.expect_err("an error")
}

#[track_caller]
fn assert_refused(error: &ConnectError, address: &str) {
    let text = error.to_string();
    assert!(matches!(error, ConnectError::Unauthorized { .. }), "{error:?}");
    assert!(text.starts_with(&format!("failed to authenticate to NATS at {address}: ")), "{text}");
}

fn secret(text: &str) -> Secret {
    Secret::new(text)
}

#[tokio::test]
async fn without_credentials() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let config = nats(&server, None);
    let client = connect(&config, "seal", ConnectSettings::default()).await.unwrap();
    assert_echo(&client).await;
    assert_eq!(client.server_info().port, server.port());
}

#[tokio::test]
async fn with_user_and_password() {
    let server = NatsServer::start(NatsOptions::new().password("me", "geheim")).await;
    let user = |password: &str| Credentials::UserPassword { username: "me".into(), password: secret(password) };
    assert_works(&nats(&server, Some(user("geheim")))).await;
    let error = refusal(&nats(&server, Some(user("wrong-one")))).await;
    assert_refused(&error, &server.address());
    assert!(!format!("{error:?}").contains("wrong-one"), "{error:?}");
    assert_refused(&refusal(&nats(&server, None)).await, &server.address());
}

#[tokio::test]
async fn with_a_token() {
    let server = NatsServer::start(NatsOptions::new().token("geheim")).await;
    assert_works(&nats(&server, Some(Credentials::Token(secret("geheim"))))).await;
    assert_refused(&refusal(&nats(&server, Some(Credentials::Token(secret("x"))))).await, &server.address());
}

#[tokio::test]
async fn with_an_nkey() {
    let (key, other) = (KeyPair::new_user(), KeyPair::new_user());
    let server = NatsServer::start(NatsOptions::new().nkey(&key.seed().unwrap(), &key.public_key())).await;
    assert_works(&nats(&server, Some(Credentials::Nkey(secret(&key.seed().unwrap()))))).await;
    let error = refusal(&nats(&server, Some(Credentials::Nkey(secret(&other.seed().unwrap()))))).await;
    assert_refused(&error, &server.address());
}

#[tokio::test]
async fn the_creds_file_is_reread_on_every_connect() {
    let (operator, system, account) = (KeyPair::new_operator(), KeyPair::new_account(), KeyPair::new_account());
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("user.creds");
    std::fs::write(&path, creds(&account, &KeyPair::new_user())).unwrap();
    let resolver = operator_mode(&operator, &system, &account);
    let mut server = NatsServer::start(NatsOptions::new().config(&resolver).creds_file(&path)).await;
    let config = nats(&server, Some(Credentials::CredsFile(path.clone())));
    let client = connect(&config, "test", ConnectSettings::default()).await.unwrap();
    assert_echo(&client).await;

    // Replace the file with another user's. The running client uses it when it reconnects.
    std::fs::write(&path, creds(&account, &KeyPair::new_user())).unwrap();
    server.restart().await;
    assert_echo_soon(&client).await;

    // Signed by an account that the server does not know.
    std::fs::write(&path, creds(&KeyPair::new_account(), &KeyPair::new_user())).unwrap();
    assert_refused(&refusal(&config).await, &server.address());

    for (content, reason) in
        [("", "contains no user JWT"), ("-----BEGIN NATS USER JWT-----\nx\n", "contains no user nkey")]
    {
        std::fs::write(&path, content).unwrap();
        let error = refusal(&config).await.to_string();
        assert!(error.starts_with("nats.credentials.creds_file: ") && error.contains(reason), "{error}");
    }
    std::fs::remove_file(&path).unwrap();
    assert!(refusal(&config).await.to_string().contains("cannot be read"));
}

#[tokio::test]
async fn with_tls_and_a_custom_ca() {
    let certificates = Certificates::new();
    let server = NatsServer::start(NatsOptions::new().config(&certificates.server_config(false))).await;
    let mut config = nats(&server, None);
    config.tls = Some(client_tls(&certificates, false));
    assert_works(&config).await;

    // The server's certificate is not from this CA.
    let foreign = Certificates::new();
    config.tls = Some(client_tls(&foreign, false));
    let error = refusal(&config).await;
    assert!(matches!(error, ConnectError::Tls { .. }), "{error:?}");
    assert!(error.to_string().contains(&server.address()) && error.to_string().contains("certificate"), "{error}");

    // Nor is it from a system CA.
    config.tls = None;
    assert!(matches!(refusal(&config).await, ConnectError::Tls { .. }));
}

#[tokio::test]
async fn with_a_client_certificate() {
    let certificates = Certificates::new();
    let server = NatsServer::start(NatsOptions::new().config(&certificates.server_config(true))).await;
    let mut config = nats(&server, None);
    config.tls = Some(client_tls(&certificates, true));
    assert_works(&config).await;
    config.tls = Some(client_tls(&certificates, false));
    let error = refusal(&config).await;
    assert!(matches!(error, ConnectError::Tls { .. }), "{error:?}");
}

#[tokio::test]
async fn tls_is_never_downgraded() {
    let certificates = Certificates::new();
    let server = NatsServer::start(NatsOptions::new()).await;
    let mut config = nats(&server, Some(Credentials::Token(secret("geheim"))));
    config.tls = Some(client_tls(&certificates, false));
    refusal(&config).await;
    let config = nats_at(&format!("tls://{}", server.address()), None);
    refusal(&config).await;
}

#[tokio::test]
async fn an_advertised_server_replaces_the_listed_one_over_tls() {
    let certificates = Certificates::new();
    let first = PortLease::take();
    let second = PortLease::take();
    let member = |own: u16, other: u16| {
        let cluster = format!("cluster {{ name: c, listen: 127.0.0.1:{own}, routes: [nats://127.0.0.1:{other}] }}");
        let config = format!("{}\n{cluster}", certificates.server_config(false));
        NatsServer::start(NatsOptions::new().name(&format!("n{own}")).config(&config))
    };
    let (mut listed, advertised) =
        tokio::join!(member(first.port(), second.port()), member(second.port(), first.port()));
    let mut config = nats(&listed, None);
    config.tls = Some(client_tls(&certificates, false));
    let greeting = async || {
        let socket = tokio::net::TcpStream::connect(listed.address()).await.unwrap();
        BufReader::new(socket).lines().next_line().await.unwrap().unwrap()
    };
    eventually!(SOON, "a cluster", greeting().await.contains(&advertised.address()));
    let client = connect(&config, "test", ConnectSettings::default()).await.unwrap();
    assert_echo(&client).await;

    listed.kill();
    eventually!(SOON, "the other server", client.server_info().port == advertised.port());
    assert_echo(&client).await;
}

async fn assert_tls_fails(config: &Nats, fragment: &str) {
    let error = refusal(config).await;
    assert!(matches!(&error, ConnectError::Tls { reason, .. } if reason.contains(fragment)), "{error:?}");
}

#[tokio::test]
async fn handshake_first_is_detected_or_configured_and_its_errors_are_reported() {
    let certificates = Certificates::new();
    // The second server closes a silent connection before the other order is tried.
    for more in ["", "timeout: 0.4"] {
        let tls = certificates.server_config_with(&format!("handshake_first: true, {more}"));
        let server = NatsServer::start(NatsOptions::new().token("geheim").config(&tls)).await;
        let mut config = nats(&server, Some(Credentials::Token(secret("geheim"))));
        config.tls = Some(client_tls(&certificates, false));
        assert_works(&config).await;
        if more.is_empty() {
            assert_tls_fails(
                &Nats { tls: Some(client_tls(&Certificates::new(), false)), ..config.clone() },
                "certificate",
            )
            .await;
            let error = refusal(&Nats { credentials: None, ..config.clone() }).await;
            assert_refused(&error, &server.address());
            config.handshake_first();
            assert_works(&config).await;
        }
    }
}

#[tokio::test]
async fn a_client_follows_a_server_that_changes_the_order_of_its_handshake() {
    let certificates = Certificates::new();
    let options = |first| NatsOptions::new().config(&certificates.server_config_with(first));
    let mut server = NatsServer::start(options("")).await;
    let mut config = Nats { tls: Some(client_tls(&certificates, false)), ..nats(&server, None) };
    let client = connect(&config, "test", ConnectSettings::default()).await.unwrap();
    for first in ["handshake_first: true", ""] {
        let connects = client.connects();
        server.configure(|_| options(first));
        server.restart().await;
        eventually!(SOON, "another connection", client.connects() > connects);
        assert_echo(&client).await;
    }
    // An explicit setting has no fallback.
    config.handshake_first();
    assert_tls_fails(&config, "corrupt message").await;
}

#[tokio::test]
async fn a_self_signed_certificate_is_trusted_if_it_is_the_ca_file_and_valid_for_the_name() {
    let certificates = Certificates::new();
    certificates.self_sign("127.0.0.1", false);
    let mut server = NatsServer::start(NatsOptions::new().config(&certificates.server_config(true))).await;
    let config = Nats { tls: Some(client_tls(&certificates, true)), ..nats(&server, None) };
    let client = connect(&config, "test", ConnectSettings::default()).await.unwrap();
    assert_echo(&client).await;

    // A renewed one is read at the next connect.
    certificates.self_sign("127.0.0.1", false);
    assert_tls_fails(&config, "certificate").await;
    server.restart().await;
    testkit::eventually!(SOON, "a second connection", client.connects() > 1);
    assert_echo_soon(&client).await;

    for (name, is_expired, fragment) in [("127.0.0.1", true, "expired"), ("other.example", false, "certificate")] {
        certificates.self_sign(name, is_expired);
        server.restart().await;
        assert_tls_fails(&config, fragment).await;
    }
}

#[tokio::test]
async fn websockets_authenticate_and_never_downgrade_tls() {
    let (certificates, plain, secure) = (Certificates::new(), PortLease::take(), PortLease::take());
    let server = |port: &PortLease, tls: &str| {
        let websocket = format!("websocket {{ listen: \"127.0.0.1:{}\", {tls} }}", port.port());
        NatsServer::start(NatsOptions::new().token("geheim").config(&websocket))
    };
    let _servers = tokio::join!(server(&plain, "no_tls: true"), server(&secure, &certificates.server_config(false)));
    let at = |scheme: &str, port: &PortLease, token: &str, trusted: Option<&Certificates>| Nats {
        tls: trusted.map(|trusted| client_tls(trusted, false)),
        ..nats_at(&format!("{scheme}://127.0.0.1:{}", port.port()), Some(Credentials::Token(secret(token))))
    };
    assert_works(&at("ws", &plain, "geheim", None)).await;
    assert_works(&at("wss", &secure, "geheim", Some(&certificates))).await;
    // `nats.tls` requires TLS, whatever the scheme.
    assert_works(&at("ws", &secure, "geheim", Some(&certificates))).await;
    assert_tls_fails(&at("ws", &plain, "geheim", Some(&certificates)), "corrupt message").await;
    assert_tls_fails(&at("wss", &secure, "geheim", Some(&Certificates::new())), "certificate").await;
    let error = refusal(&at("ws", &plain, "wrong", None)).await;
    assert_refused(&error, &format!("127.0.0.1:{}", plain.port()));
}

#[tokio::test]
async fn an_authentication_timeout_is_no_refusal() {
    let server = NatsServer::start(NatsOptions::new().config("authorization { token: geheim, timeout: 0.2 }")).await;
    // A proxy that delays what the client sends.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = nats_at(&listener.local_addr().unwrap().to_string(), Some(Credentials::Token(secret("geheim"))));
    let address = server.address();
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = tokio::net::TcpStream::connect(&address).await.unwrap();
            tokio::spawn(async move {
                tokio::io::copy(&mut server, &mut client).await?;
                tokio::io::copy(&mut client, &mut tokio::io::sink()).await
            });
        }
    });
    let error = refusal(&config).await;
    let is_late = |reason: &str| reason.to_lowercase().contains("authentication timeout");
    assert!(matches!(&error, ConnectError::Unreachable { reason, .. } if is_late(reason)), "{error:?}");
}

#[tokio::test]
async fn unusable_files_are_reported() {
    let certificates = Certificates::new();
    let config = |tls: Tls| Nats { tls: Some(tls), ..nats_at("localhost:1", None) };
    let error = refusal(&config(Tls { ca: Some("/nowhere/ca.pem".into()), client: None })).await.to_string();
    assert!(error.starts_with("nats.tls.ca: /nowhere/ca.pem cannot be read: "), "{error}");
    let swapped =
        rhio_config::ClientCert { cert: certificates.file("client-key.pem"), key: certificates.file("client.pem") };
    let error = refusal(&config(Tls { ca: None, client: Some(swapped) })).await.to_string();
    assert!(error.starts_with("nats.tls.cert: ") && error.contains("contains no certificate"), "{error}");
}

#[tokio::test]
async fn one_reachable_server_is_enough() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let config = nats_at(&format!("127.0.0.1:{},{}", free_port(), server.address()), None);
    for _ in 0..5 {
        assert_works(&config).await;
    }
}

#[tokio::test]
async fn an_unreachable_server_is_reported() {
    let config = nats_at(&format!("127.0.0.1:{}", free_port()), None);
    let error = refusal(&config).await;
    assert!(matches!(error, ConnectError::Unreachable { .. }), "{error:?}");
    assert!(error.to_string().contains("refused"), "{error}");
    let error = refusal(&nats_at("no-such-host.invalid:4222", None)).await;
    assert!(error.to_string().starts_with("cannot connect to NATS at no-such-host.invalid:4222: "), "{error}");
}

#[tokio::test]
async fn a_client_reconnects() {
    let mut server = NatsServer::start(NatsOptions::new()).await;
    let client = connect(&nats(&server, None), "test", ConnectSettings::default()).await.unwrap();
    assert_echo(&client).await;
    server.kill();
    // The outage outlasts the first reconnect attempts.
    tokio::time::sleep(Duration::from_millis(1500)).await;
    server.restart().await;
    assert_echo_soon(&client).await;
}

#[tokio::test]
async fn a_subscription_drops_messages_only_beyond_its_capacity() {
    use futures_util::{FutureExt, StreamExt};
    let server = NatsServer::start(NatsOptions::new()).await;
    let settings = ConnectSettings { subscription_capacity: 8 };
    let client = connect(&nats(&server, None), "test", settings).await.unwrap();
    let mut slow = client.subscribe("x").await.unwrap();
    let mut end = client.subscribe("end").await.unwrap();
    let sender = connect(&nats(&server, None), "sender", ConnectSettings::default()).await.unwrap();
    for _ in 0..20 {
        sender.publish("x", "y".into()).await.unwrap();
    }
    // This arrives after everything that was sent before it.
    sender.publish("end", "".into()).await.unwrap();
    tokio::time::timeout(SOON, end.next()).await.expect("in time").unwrap();
    let kept = std::iter::from_fn(|| slow.next().now_or_never().flatten()).count();
    assert!((8..20).contains(&kept), "{kept}");
}

/// Retries the echo until the client has reconnected.
async fn assert_echo_soon(client: &rhio_nats::client::Client) {
    let connected = async {
        while client.flush().await.is_err() || !client.is_connected() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(15), connected).await.expect("connected again in time");
    assert_echo(client).await;
}

/// An unused port.
fn free_port() -> u16 {
    std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port()
}

/// Log lines of this test's thread, where all of its tasks run.
#[derive(Clone, Default)]
struct Lines(std::sync::Arc<parking_lot::Mutex<Vec<u8>>>);

impl std::io::Write for Lines {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl Lines {
    /// Captures logs until the guard is dropped.
    fn catch(&self, level: &str) -> tracing::subscriber::DefaultGuard {
        use tracing_subscriber::layer::SubscriberExt;
        let filter = rhio_config::LogFilter::parse(level).unwrap().to_string();
        let lines = self.clone();
        let layer = tracing_subscriber::fmt::layer().with_ansi(false).without_time().with_writer(move || lines.clone());
        let registry = tracing_subscriber::registry().with(tracing_subscriber::EnvFilter::new(filter));
        tracing::subscriber::set_default(registry.with(layer))
    }

    fn text(&self) -> String {
        String::from_utf8(self.0.lock().clone()).unwrap()
    }

    async fn wait_for(&self, part: &str) {
        let found = async {
            while self.count(part) == 0 {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(15), found)
            .await
            .unwrap_or_else(|_| panic!("{part}:\n{}", self.text()));
    }

    fn count(&self, part: &str) -> usize {
        self.text().lines().filter(|line| line.contains(part)).count()
    }
}

#[tokio::test]
async fn connection_events_are_logged_once_and_without_secrets() {
    let lines = Lines::default();
    let _guard = lines.catch("DEBUG");
    let mut server = NatsServer::start(NatsOptions::new().password("me", "geheim")).await;
    let user = Credentials::UserPassword { username: "me".into(), password: secret("geheim") };
    let config = nats(&server, Some(user));
    let client = connect(&config, "test", ConnectSettings::default()).await.unwrap();
    assert_echo(&client).await;
    server.stop().await;
    lines.wait_for("Connection refused").await;
    server.configure(|options| options.password("me", "another"));
    server.restart().await;
    lines.wait_for("nats_login_failed").await;
    server.configure(|options| options.password("me", "geheim"));
    server.restart().await;
    assert_echo_soon(&client).await;
    lines.wait_for("nats_reconnected").await;

    let text = lines.text();
    let address = server.address();
    for (code, detail) in [
        ("nats_connected", "servers"),
        ("nats_disconnected", ""),
        ("nats_connect_failed", format!("{address}: IO error: Connection refused").as_str()),
        ("nats_login_failed", format!("{address}: ").as_str()),
        ("nats_reconnected", "reconnected to NATS after "),
    ] {
        assert!(text.lines().any(|line| line.contains(code) && line.contains(detail)), "{code} {detail}\n{text}");
    }
    // There were two outages with many attempts, which must not each be logged.
    assert!(lines.count("WARN") + lines.count("ERROR") <= 5, "{text}");
    assert!(!text.contains("geheim"), "{text}");
}

/// The login is logged at trace level, with its secrets redacted.
#[tokio::test]
async fn no_level_shows_a_secret() {
    let lines = Lines::default();
    let _guard = lines.catch("=TRACE");
    let server = NatsServer::start(NatsOptions::new().password("me", "geheim")).await;
    let user = Credentials::UserPassword { username: "me".into(), password: secret("geheim") };
    assert_works(&nats(&server, Some(user))).await;
    let server = NatsServer::start(NatsOptions::new().token("geheim")).await;
    assert_works(&nats(&server, Some(Credentials::Token(secret("geheim"))))).await;
    let text = lines.text();
    assert!(text.contains("CONNECT") && !text.contains("geheim"), "{text}");
}
