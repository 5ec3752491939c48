//! `rhio config`.

use std::fs;

use rhio_config::Role;
use serde_json::{Value, json};

use crate::operate::cli::{command, err, out};

/// Everything that the text form prints, and the JSON form.
fn config(file: &str, variables: &[(&str, &str)], flags: &[&str]) -> (String, Value) {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("config.yaml"), file).unwrap();
    fs::write(folder.path().join("mounted"), "sesame").unwrap();
    let run = |arguments: &[&str]| {
        command(folder.path(), arguments).args(flags).envs(variables.iter().copied()).output().unwrap()
    };
    let text = run(&["config"]);
    assert!(text.status.success(), "{file} {variables:?}: {}", err(&text));
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 2, "it writes nothing");
    (out(&text) + &err(&text), serde_json::from_slice(&run(&["config", "--json"]).stdout).unwrap())
}

/// A key's value, source and origin; null if it is not listed.
pub fn setting(shown: &Value, key: &str) -> Value {
    let found = shown["settings"].as_array().unwrap().iter().find(|setting| setting["key"] == key);
    found.map_or(Value::Null, |setting| json!([setting["value"], setting["source"], setting["origin"]]))
}

#[test]
fn each_value_names_its_source() {
    let file = "name: berlin\nbind_port: 1\nhttp_bind_port: 1\nha: { enabled: yes }\napi: { token: old }\ns3: {}\n\
                publish: { s3_buckets: [out, { bucket: closed, allow: [] }] }\n";
    let variables = [("RHIO_BIND_PORT", "2"), ("RHIO_HTTP_BIND_PORT", "2"), ("AWS_REGION", "us-east-2")];
    let (text, shown) = config(file, &variables, &["-p", "3", "--token-file", "mounted"]);
    for (key, expected) in [
        ("name", json!(["berlin", "file", "config.yaml:1"])),
        ("bind_port", json!([3, "flag", "--bind-port"])),
        ("http_bind_port", json!([2, "environment", "RHIO_HTTP_BIND_PORT"])),
        ("ha.enabled", json!([true, "file", "config.yaml:4"])),
        ("api.token", Value::Null),
        ("api.token_file", json!(["mounted", "flag", "--token-file"])),
        ("nats.state.stream", json!(["RHIO", "default", null])),
        ("s3.region", json!(["us-east-2", "environment", "AWS_REGION"])),
        ("publish.s3_buckets[0]", json!(["out", "file", "config.yaml:7"])),
        ("publish.s3_buckets[1].allow", json!([[], "file", "config.yaml:7"])),
        ("publish.s3_buckets[1].max_direct", json!([8, "default", null])),
        ("s3_gateway.bind_port", Value::Null),
    ] {
        assert_eq!(setting(&shown, key), expected, "{key}");
    }
    assert!(
        text.lines().any(|line| line.starts_with("bind_port: 3 ") && line.ends_with("# flag --bind-port")),
        "{text}"
    );
}

#[test]
fn a_patterns_stream_settings_keep_their_types() {
    let (_, shown) = config("subscribe: { streams: [{ node: a, match: '*', create: { num_replicas: 3 } }] }", &[], &[]);
    assert_eq!(setting(&shown, "subscribe.streams[0].create.num_replicas")[0], 3);
}

/// Every secret in these tests contains "sesame". The output must not even depend on it, which rules out any encoding.
fn assert_redacted(file: &str, variable: (&str, &str)) -> Value {
    let shown = config(file, &[variable], &[]);
    assert!(!format!("{shown:?}").contains("sesame"), "{}", shown.0);
    let other = |text: &str| text.replace("sesame", "anotherword");
    assert_eq!(shown, config(&other(file), &[(variable.0, &other(variable.1))], &[]));
    shown.1
}

#[test]
fn every_declared_secret_is_redacted() {
    let file = "\
api: { token: sesame }
nats: { credentials: { username: sesame, password: sesame, token: sesame, nkey: sesame } }
s3: { credentials: { access_key: sesame, secret_key: sesame, session_token: sesame, security_token: sesame, expiration: sesame } }
s3_gateway: { credentials: { access_key: sesame, secret_key: sesame } }
tracing: { otlp_endpoint: 'http://collector', headers: { Authorization: Bearer sesame, X-sesame: x } }
";
    let shown = assert_redacted(file, ("PRIVATE_KEY", "sesame"));
    for key in rhio_config::keys().filter(|key| key.role() == Role::Secret).map(|key| key.path).chain(["private_key"]) {
        assert_eq!(setting(&shown, key)[0], "[redacted]", "{key} belongs in this test's file");
    }
    assert_redacted(file, ("RHIO_TRACING__HEADERS", "{ X-Key: sesame }"));
    assert_redacted("api: { token_file: mounted }", ("RHIO_NATS", "{ credentials: { token: sesame } }"));
    assert_redacted("s3: {}", ("AWS_SECRET_ACCESS_KEY", "sesame"));
    assert_redacted("", ("HTTPS_PROXY", "http://me:sesame@proxy"));
}

#[test]
fn addresses_are_shown_without_credentials() {
    for (key, value, expected) in [
        ("nats.endpoint", "a:1,b:2", "a:1,b:2"),
        ("nats.endpoint", "u:sesame@a:1,u:sesame@b:2", "[redacted]@a:1,[redacted]@b:2"),
        ("nats.endpoint", "sesame@a:1", "[redacted]@a:1"),
        ("nats.endpoint", "tls://me:sesame@a, tls://sesame@b", "tls://[redacted]@a,tls://[redacted]@b"),
        ("nats.endpoint", "nats://me:sesame \"/@sesame@a", "nats://[redacted]@a"),
        ("nats.endpoint", "nats://sesame,sesame@a", "nats://[redacted]@a"),
        ("nats.endpoint", "nats://me:sesame#sesame@a", "nats://[redacted]"),
        ("network.proxy", "http://me:sesame%2F@proxy:3128", "http://[redacted]@proxy:3128"),
        ("network.relays[0]", "['https://me:sesame@relay/?sesame']", "https://[redacted]@relay/?[redacted]"),
        ("s3.endpoint", "https://s3/?signature=sesame", "https://s3/?[redacted]"),
        ("config_revision", "https://sesame@git/repo", "https://[redacted]@git/repo"),
    ] {
        let variable = format!("RHIO_{}", key.trim_end_matches("[0]").replace('.', "__").to_uppercase());
        assert_eq!(setting(&assert_redacted("", (&variable, value)), key)[0], expected);
    }
}
