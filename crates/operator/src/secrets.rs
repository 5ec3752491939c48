//! Manifests of the Secrets that a service refers to.

use std::collections::BTreeMap;

use k8s_openapi::ByteString;
use p2panda_core::SigningKey;
use serde_json::json;

use crate::plan::credentials::PRIVATE_KEY_ENTRY;

/// A Secret with a new private key. It is immutable, because the key is the node's identity.
pub fn private_key(name: &str) -> anyhow::Result<String> {
    let key = SigningKey::generate();
    manifest(name, &[(PRIVATE_KEY_ENTRY, &key.to_hex()), ("publicKey", &key.verifying_key().to_hex())], true)
}

/// A Secret with these entries.
pub fn credentials(name: &str, entries: &[(&str, &str)]) -> anyhow::Result<String> {
    manifest(name, entries, false)
}

fn manifest(name: &str, entries: &[(&str, &str)], immutable: bool) -> anyhow::Result<String> {
    let data: BTreeMap<_, _> = entries.iter().map(|(key, value)| (key, ByteString(value.as_bytes().into()))).collect();
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "immutable": immutable, "data": data});
    // The name is always quoted, because kubectl reads YAML 1.1, in which `y` and `0b1` are not text.
    Ok(format!("{}metadata:\n  name: {}\n", serde_saphyr::to_string(&secret)?, json!(name)))
}
