//! TLS and the token on the pods' HTTP port.

use std::time::{Duration, Instant};

use rhio_operator::api::{Kind, ServiceSpec};
use rhio_operator::plan::config;
use rhio_operator::plan::credentials::{Credentials, Purpose, SecretData};
use rhio_operator::plan::keyring::Keyring;
use rhio_operator::plan::pods::Pod;
use rhio_operator::plan::volumes::Volumes;
use rhio_operator::plan::workload::Workload;
use serde_json::{Value, from_value, json};
use testkit::login::Certificates;

use crate::support::{resource, service, service_spec};

fn secret(entries: &[(&str, &str)]) -> SecretData {
    entries.iter().map(|(entry, content)| ((*entry).to_owned(), content.as_bytes().to_vec())).collect()
}

fn key_pair() -> [String; 2] {
    let certificates = Certificates::new();
    ["server.pem", "server-key.pem"].map(|name| std::fs::read_to_string(certificates.file(name)).unwrap())
}

fn with_api(api: Value) -> ServiceSpec {
    let mut spec = service();
    spec.configuration.api = from_value(api).unwrap();
    spec
}

fn secured(secret: &str) -> ServiceSpec {
    with_api(json!({"tokenSecret": secret, "tlsSecret": secret, "requireToken": true}))
}

fn template(spec: &ServiceSpec) -> Value {
    let resource = resource(Kind::Service, "site", 0, service_spec());
    Workload::new(&resource, spec, Some("rhio")).unwrap().stateful_set("key", None)["spec"]["template"].clone()
}

#[test]
fn a_half_issued_tls_secret_is_refused() {
    let ([cert, key], [_, other_key]) = (key_pair(), key_pair());
    let add = |entries: &[(&str, &str)]| Credentials::default().add(Purpose::ApiTls, "tls", &secret(entries));
    let pair = |cert: &str, key: &str| add(&[("tls.crt", cert), ("tls.key", key)]);
    pair(&cert, &key).unwrap();
    let truncated_chain = format!("{cert}{}", &cert[..100]);
    let only_key = add(&[("tls.key", key.as_str())]);
    for result in [only_key, pair("", &key), pair(&cert, ""), pair(&cert, &other_key), pair(&truncated_chain, &key)] {
        assert_eq!(result.unwrap_err().reason, "InvalidSecret");
    }
}

#[test]
fn only_nats_and_s3_credentials_that_parse_are_copied() {
    let [cert, key] = key_pair();
    let creds = testkit::login::creds(&nkeys::KeyPair::new_account(), &nkeys::KeyPair::new_user());
    let (cert, key, creds) = (cert.as_str(), key.as_str(), creds.as_str());
    for (purpose, data, is_valid) in [
        (Purpose::NatsTls, secret(&[("ca.crt", cert), ("tls.crt", cert), ("tls.key", key)]), true),
        (Purpose::NatsTls, secret(&[("ca.crt", cert), ("tls.crt", ""), ("tls.key", key)]), false),
        (Purpose::NatsTls, secret(&[("ca.crt", cert)]), true),
        (Purpose::NatsTls, secret(&[("ca.crt", &cert[..100])]), false),
        (Purpose::S3Tls, secret(&[("ca.crt", key)]), false),
        (Purpose::NatsLogin, secret(&[("creds", creds)]), true),
        (Purpose::NatsLogin, secret(&[("creds", &creds[..creds.len() - 40])]), false),
    ] {
        assert_eq!(Credentials::default().add(purpose, "s", &data).is_ok(), is_valid, "{purpose:?} {:?}", data.keys());
    }
}

#[test]
fn a_service_without_a_token_secret_gets_a_stable_token_of_its_own() {
    let token = |mut credentials: Credentials, key: &str| {
        credentials.ensure_api_token(key.repeat(64).as_bytes());
        let settings = with_api(json!({"requireToken": true})).configuration;
        config::check(&settings, &credentials, &Volumes::default()).unwrap();
        credentials.files().find(|(name, _)| *name == "api.token_file").unwrap().1.to_vec()
    };
    let made = token(Credentials::default(), "a");
    assert!(made.len() == 64 && made != "a".repeat(64).as_bytes());
    assert_eq!(token(Credentials::default(), "a"), made);
    assert_ne!(token(Credentials::default(), "b"), made);
    let mut given = Credentials::default();
    given.add(Purpose::ApiToken, "s", &secret(&[("token", "mine")])).unwrap();
    assert_eq!(token(given, "a"), b"mine");
}

#[test]
fn a_pod_without_tls_is_polled_with_the_status_token() {
    let mut keyring = Keyring::default();
    keyring.update(&secret(&[("private-key", &"01".repeat(32)), ("api.token_file", "whole")]));
    let expected = rhio_key::status_token(&p2panda_core::SigningKey::from_bytes(&[1; 32]));
    assert_eq!(keyring.status_token(), Some(expected.expose()));
}

#[test]
fn the_shared_configuration_leaves_older_pods_reachable() {
    let ([cert, key], settings) = (key_pair(), secured("a").configuration);
    let data = secret(&[("tls.crt", cert.as_str()), ("tls.key", key.as_str()), ("token", "0123456789abcdef\n")]);
    let mut credentials = Credentials::default();
    credentials.add(Purpose::ApiTls, "a", &data).unwrap();
    credentials.add(Purpose::ApiToken, "a", &data).unwrap();
    config::check(&settings, &credentials, &Volumes::default()).unwrap();
    let text = config::render(&settings, [].into_iter(), &credentials, "1").text;
    assert_eq!(serde_json::from_str::<Value>(&text).unwrap()["api"], json!({"token_file": "/etc/rhio/api.token_file"}));
}

#[test]
fn the_probes_and_the_operator_use_each_pods_own_scheme() {
    for (spec, has_tls) in [(service(), false), (secured("a"), true)] {
        let mut pod = template(&spec);
        let container = &pod["spec"]["containers"][0];
        for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
            assert_eq!(container[probe]["httpGet"]["scheme"].as_str(), has_tls.then_some("HTTPS"));
        }
        assert_eq!(container["env"].as_array().map(Vec::len), Some(if has_tls { 4 } else { 1 }));
        pod["metadata"]["uid"] = json!("u");
        pod["metadata"]["ownerReferences"] =
            json!([{"apiVersion": "v", "kind": "StatefulSet", "name": "s", "uid": "s"}]);
        assert_eq!(Pod::new(&from_value(pod).unwrap()).unwrap().has_tls, has_tls);
    }
}

#[test]
fn other_secrets_do_not_replace_the_pods() {
    assert_eq!(template(&secured("a")), template(&secured("b")));
    assert_eq!(template(&with_api(json!({"tokenSecret": "a", "tlsSecret": ""}))), template(&service()));
}

#[test]
fn earlier_credentials_are_tried_until_the_pods_have_caught_up() {
    let (old, new) = ("old".as_bytes(), "new".as_bytes());
    let mut keyring = Keyring::default();
    keyring.update(&secret(&[("api.token_file", "0")]));
    assert!(keyring.attempts().is_empty());
    keyring.update(&secret(&[("api.tls.cert", "old"), ("api.token_file", "1\n")]));
    keyring.update(&secret(&[("api.tls.cert", "new"), ("api.token_file", "2")]));

    let (start, minute) = (Instant::now(), Duration::from_secs(60));
    keyring.retire(false, start);
    keyring.retire(true, start + minute);
    assert_eq!(keyring.attempts(), [(new, Some("2")), (new, Some("1")), (old, Some("1"))]);
    keyring.retire(true, start + minute * 2);
    assert_eq!(keyring.attempts(), [(new, Some("2"))]);
}
