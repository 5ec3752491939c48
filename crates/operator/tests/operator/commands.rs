//! The commands that print manifests.

use std::process::Command;

use k8s_openapi::api::core::v1::Secret;
use rhio_operator::plan::credentials::{self, Credentials, Purpose, SecretData};

fn run(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_rhio-operator")).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn secret(arguments: &[&str]) -> SecretData {
    let secret: Secret = serde_saphyr::from_str(&run(arguments)).unwrap();
    secret.data.unwrap().into_iter().map(|(entry, content)| (entry, content.0)).collect()
}

#[test]
fn the_chart_has_the_current_crds() {
    testkit::check_generated("charts/rhio-operator/crds/crds.yaml", &run(&["crd"]));
}

#[test]
fn printed_secrets_are_what_the_operator_reads() {
    let key = secret(&["create-private-key-secret"]);
    assert_eq!(credentials::public_key("key", &key).unwrap().as_bytes(), key["publicKey"]);
    assert_ne!(key, secret(&["create-private-key-secret"]));

    let mut credentials = Credentials::default();
    credentials.add(Purpose::NatsLogin, "nats", &secret(&["create-nats-secret", "-u", "u", "-p", "-p: #"])).unwrap();
    credentials.add(Purpose::S3Login, "s3", &secret(&["create-s3-secret", "-a", "a", "-s", "0123"])).unwrap();
    let contents: Vec<_> = credentials.files().map(|(_, content)| str::from_utf8(content).unwrap()).collect();
    assert_eq!(contents, ["-p: #", "u", "a", "0123"]);
}
