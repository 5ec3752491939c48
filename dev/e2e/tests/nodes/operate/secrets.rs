//! A secret in the wrong place appears in no error, log line or `rhio check` output.

use std::process::Output;

use common::SOON;
use testkit::Cluster;

use crate::operate::cli::{command, err, out, rhio};

const HEX: &str = "1f7c0a9e5b3d4f6071829aabbccddeeff00112233445566778899aabbccddee0";
const SEED: &str = "SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY";

#[track_caller]
fn assert_no_secret(text: &str) {
    let text = text.to_lowercase();
    for secret in ["sesame", &HEX[8..24], &SEED[8..24].to_lowercase()] {
        assert!(!text.contains(secret), "{secret} in {text}");
    }
}

#[track_caller]
fn assert_refused(output: &Output, words: &str) {
    let said = out(output) + &err(output);
    assert!(output.status.code() == Some(2) && said.contains(words), "{words}: {}: {said}", output.status);
    assert_no_secret(&said);
}

#[test]
fn typing_errors_in_the_file() {
    let folder = tempfile::tempdir().unwrap();
    for (text, words) in [
        ("nats: {credentials: {username: u, password:sesame}}", "\"password: …\", with a colon and a space"),
        ("nats: {credentials: {username: u, password=sesame}}", "config.yaml:1: nats.credentials.[redacted]: "),
        ("nats: {credentials: {username: u, password sesame}}", "with a colon and a space"),
        ("nats: {credentials: {username: u, password: open,sesame}}", "is not a key"),
        ("nats: {credentials: {sesame: x}}", "is not a key"),
        ("nats: {credentials: {sesame, sesame}}", "is not a key"),
        ("nats: {credentials: {token: sesame, token: sesame}}", "nats.credentials.token: is set a second time"),
        ("nats: {credentials: {user: u, pasword: sesame}}", "nats.credentials.pasword: "),
        ("nats: {credentials: {password: {sesame: x}}}", "found a section"),
        ("nats: {credentials: [sesame]}", "found a list"),
        ("nats: {credentials: {password: *sesame}}", "not valid YAML"),
        ("nats: {credentials: {password: \"sesame}}", "not valid YAML"),
        ("nats:\n  credentials:\n    username: u\n    password:sesame\n", "not valid YAML"),
        ("nats: {token:sesame}", "is not a key"),
        ("nats: {endpoint: nats://u:open,sesame@h}", "is not a key"),
        ("nats: {endpoint: 'nats://u:sesame,x@h'}", "has the port [redacted]"),
        ("nats: {endpoint: 'u:sesame://x@h'}", "has the unsupported scheme [redacted]"),
        ("nats: {endpoint: 'http://u:sesame@h'}", "has the unsupported scheme \"http://\""),
        ("s3: {credentials: {access_key: a, secret_key:sesame}}", "\"secret_key: …\""),
        ("s3: {credentials: {secret_access_key: sesame}}", "s3.credentials.secret_access_key: "),
        ("tracing: {otlp_endpoint: 'http://h', headers: {Authorization:Bearer sesame}}", "tracing.headers."),
        ("tracing: {otlp_endpoint: 'http://h', headers: {sesame, sesame}}", "a second time"),
        ("access: known\n  password:sesame\n", "known or open"),
        ("nodes: [sesame]", "found a single value"),
        ("network: {relays: ['ftp://u:sesame@h'], addresses: ['u:sesame@h']}", "network.relays[0]"),
        (&format!("private_key: {HEX}"), "private_key: is not a key"),
        (&format!("{HEX}: x"), "is not a key"),
        (&format!("nodes: [{{public_key: {SEED}}}]"), "is not a public key"),
    ] {
        std::fs::write(folder.path().join("config.yaml"), text).unwrap();
        assert_refused(&rhio(folder.path(), &["id"]), words);
    }
}

#[test]
fn typing_errors_in_the_environment() {
    let folder = tempfile::tempdir().unwrap();
    for (name, value, words) in [
        ("RHIO_NATS__CREDENTIALS", "{username: u, password:sesame}", "RHIO_NATS__CREDENTIALS: nats.credentials."),
        ("RHIO_NATS__CREDENTIALS", "sesame", "found a single value"),
        ("RHIO_NATS__CREDENTIALS__PASWORD", "sesame", "RHIO_NATS__CREDENTIALS__PASSWORD"),
        ("RHIO_NATS__CREDENTIALS__PASSWORD:sesame", "=", "sets no key"),
        ("RHIO_NATS__ENDPOINT", "nats://u:sesame", "nats.endpoint"),
        ("RHIO_LOG_LEVEL", HEX, "is not a log level"),
        ("RHIO_PRIVATE_KEY_PATH", HEX, "looks like a key"),
    ] {
        assert_refused(&command(folder.path(), &["id"]).env(name, value).output().unwrap(), words);
    }
}

#[test]
fn a_key_in_place_of_a_path_is_refused_and_makes_no_file() {
    let folder = tempfile::tempdir().unwrap();
    for key in [HEX, SEED, &format!("0x{HEX}\n"), "-----BEGIN PRIVATE KEY-----\nsesame"] {
        let (option, file) = (format!("--private-key={key}"), format!("--config={key}"));
        for arguments in [&[&option, "keygen"][..], &[&option, "check"], &[&file, "id"], &["keygen", "--", key]] {
            assert_refused(&rhio(folder.path(), arguments), "looks like a key");
        }
        for text in ["private_key_path: X", "nats: {credentials: {creds_file: X}}", "relay: {tls: {cert: c, key: X}}"] {
            std::fs::write(folder.path().join("config.yaml"), text.replace('X', &format!("{key:?}"))).unwrap();
            assert_refused(&rhio(folder.path(), &["keygen"]), "looks like a key");
        }
    }
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1, "only the configuration");
    let deliberate = rhio(folder.path(), &["keygen", &format!("./{HEX}")]);
    assert!(deliberate.status.success(), "{}", err(&deliberate));
}

#[test]
fn mistakes_on_the_command_line() {
    let folder = tempfile::tempdir().unwrap();
    for (arguments, words) in [
        (&[HEX][..], "unrecognized subcommand"),
        (&["id", SEED], "unexpected argument"),
        (&["id", "nats://u:sesame@h"], "unexpected argument"),
        (&["keygen", &format!("--key{HEX}")], "unexpected argument"),
        (&["--password=sesame"], "'--password'"),
        (&["-p", HEX], "--bind-port"),
        (&["check", &format!("--json={HEX}")], "--json"),
        (&["-p", "many"], "'many'"),
    ] {
        assert_refused(&rhio(folder.path(), arguments), words);
    }
    for url in ["ftp://u:sesame@localhost", "http://u:sesame@localhost:port", "u:sesame"] {
        let output = rhio(folder.path(), &["status", "--url", url]);
        assert!(output.status.code() == Some(1) && err(&output).contains("is not a valid HTTP address"), "{output:?}");
        assert_no_secret(&err(&output));
    }
}

#[tokio::test]
async fn a_running_node_and_its_check_show_no_credentials() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_events([
        "bucket-missing",
        "bucket-unavailable",
        "config_reload_failed",
        "config_warning",
        "s3-permission",
        "s3-refuses",
    ]);
    // At this level libraries warn too, without a code.
    a.rhio.allow_event(testkit::LogEvent::code(""));
    // The node's own HTTP port stands in for S3 and for a relay.
    let own = format!("127.0.0.1:{}", a.rhio.config.http_bind_port);
    a.rhio.set_env(
        "RHIO_S3",
        &format!("{{endpoint: 'http://{own}', credentials: {{access_key: a, secret_key: sesame}}}}"),
    );
    a.rhio.set_env("RHIO_NATS__ENDPOINT", &format!("nats://u:sesame@{}", a.nats.address()));
    a.rhio.set_env("RHIO_LOG_LEVEL", "=TRACE");
    a.publish_bucket("out");
    a.start().await;
    assert_no_secret(&a.rhio.get("/api/v1/status").await.json().to_string());

    let mut check = command(a.rhio.folder(), &["check"]);
    check.env("RHIO_NETWORK__RELAYS", format!("['http://u:sesame@{own}/?token=sesame']"));
    check.env("RHIO_S3", format!("{{endpoint: 'http://{own}', credentials: {{access_key: a, secret_key: sesame}}}}"));
    let said = out(&tokio::task::spawn_blocking(move || check.output().unwrap()).await.unwrap());
    assert!(said.contains(&format!("relay 'http://{own}")) && said.contains("in the address are ignored"), "{said}");
    assert_no_secret(&said);

    a.rhio.write_config_text("nats: {credentials: {username: u, password:sesame}}");
    a.rhio.wait_for_text("with a colon and a space", SOON).await;
    assert_eq!(a.rhio.terminate().await.code(), Some(0));
    assert_no_secret(&std::fs::read_to_string(a.rhio.log_path()).unwrap());
}
