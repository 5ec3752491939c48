//! The daemon's `config.yaml`, written as JSON.

use serde_json::{Map, Value, json};

use super::Problem;
use super::credentials::{API_CERT, API_KEY, API_TOKEN, Credentials};
use super::entries::{Entry, LISTS};
use crate::api::Configuration;

/// UDP port for peers.
pub const PEER_PORT: u16 = 9102;
/// HTTP port.
pub const HTTP_PORT: u16 = 8080;
/// Mount point of the configuration and the credentials.
pub(super) const CONFIG_DIR: &str = "/etc/rhio";
pub(super) const KEY_DIR: &str = "/etc/rhio-key";
pub(super) const KEY_FILE: &str = "private-key";
pub(super) const BLOBS_DIR: &str = "/var/lib/rhio/blobs";

/// A configuration file.
#[derive(Clone, Debug)]
pub struct Rendered {
    /// Its content.
    pub text: String,
    /// Its `config_revision`, which the daemon reports once it has loaded the file.
    pub revision: String,
}

/// The configuration without credentials. Unset values are left out.
pub(super) fn document<'a>(service: &Configuration, entries: impl Iterator<Item = &'a Entry> + Clone) -> Value {
    let nodes = service.nodes.iter();
    let mut config = json!({
        "name": service.name,
        "network_id": service.network_id,
        "access": service.access,
        "log_level": service.log_level,
        "bind_port": PEER_PORT,
        "http_bind_port": HTTP_PORT,
        "ha": {"enabled": true},
        "private_key_path": format!("{KEY_DIR}/{KEY_FILE}"),
        "blobs_dir": BLOBS_DIR,
        "nodes": Value::from_iter(
            nodes.map(|node| json!({"name": node.name, "public_key": node.public_key, "endpoints": node.endpoints}))
        ),
        "nats": {
            "endpoint": service.nats.endpoint,
            "state": service.nats.state_replicas.map(|replicas| json!({"replicas": replicas})),
        },
        "s3": service.s3.as_ref().map(|s3| json!({"endpoint": s3.endpoint, "region": s3.region})),
    });
    for list in LISTS {
        let items = entries.clone().filter(|entry| entry.id.kind == list.kind).map(|entry| entry.config.clone());
        set(&mut config, &format!("{}.{}", list.section, list.key), items.collect());
    }
    without_nulls(config)
}

/// Checks the service's own settings and credentials with the daemon's rules.
///
/// # Errors
/// What the daemon would refuse.
pub fn check(service: &Configuration, credentials: &Credentials) -> Result<(), Problem> {
    let endpoints = [("nats", Some(&service.nats.endpoint)), ("s3", service.s3.as_ref().map(|s3| &s3.endpoint))];
    if let Some((section, _)) = endpoints.iter().find(|(_, url)| url.is_some_and(|url| url.contains('@'))) {
        return Err(Problem::invalid(format!(
            "spec.configuration.{section}.endpoint: credentials in the URL would end up in a ConfigMap; use credentialsSecret"
        )));
    }
    if service.requires_token() && !(service.has_api_tls() && credentials.files().any(|(key, _)| key == API_TOKEN)) {
        return Err(Problem::invalid(
            "spec.configuration.api.requireToken: needs tokenSecret and tlsSecret; the operator sends the token only \
             to a pod whose certificate it has verified",
        ));
    }
    let mut config = document(service, [].into_iter());
    // The files exist only in the pods, so secrets are checked in their inline form, where they have one.
    for (key, content) in credentials.files() {
        if let Some(inline) = key.strip_suffix("_file").filter(|key| !key.ends_with(".creds")) {
            // The daemon ignores a file's final newline.
            set(&mut config, inline, String::from_utf8_lossy(content).trim_end_matches(['\r', '\n']).into());
        }
    }
    rhio_config::validate(&config.to_string()).map_err(|error| {
        let describe = |problem: &rhio_config::Problem| match problem.key().split_once(".credentials") {
            Some((section, entry)) => {
                format!("the Secret in {section}.credentialsSecret{entry}: {}", problem.message())
            }
            None if problem.key() == "api.token" => format!("the Secret in api.tokenSecret: {}", problem.message()),
            None => format!("spec.configuration.{}: {}", camel_case(problem.key()), problem.message()),
        };
        Problem::invalid(error.problems().iter().map(describe).collect::<Vec<_>>().join("; "))
    })
}

/// The file for these entries. It names the credentials' files, and its revision covers `credentials_version`, which must
/// change with their content without being derived from it.
pub fn render<'a>(
    service: &Configuration,
    entries: impl Iterator<Item = &'a Entry> + Clone,
    credentials: &Credentials,
    credentials_version: &str,
) -> Rendered {
    let mut config = document(service, entries);
    for (key, _) in credentials.files().filter(|(key, _)| ![API_CERT, API_KEY].contains(key)) {
        set(&mut config, key, format!("{CONFIG_DIR}/{key}").into());
    }
    with_revision(config, credentials_version)
}

/// The container's variables, if any. In the file, these settings would also reach the older pods of a rollout, which
/// kubelet and the operator poll over plain HTTP.
pub(super) fn environment(service: &Configuration) -> Option<Vec<Value>> {
    let mut variables = Vec::new();
    if service.has_api_tls() {
        variables.push(json!({"name": "RHIO_API__TLS__CERT", "value": format!("{CONFIG_DIR}/{API_CERT}")}));
        variables.push(json!({"name": "RHIO_API__TLS__KEY", "value": format!("{CONFIG_DIR}/{API_KEY}")}));
    }
    if service.requires_token() {
        variables.push(json!({"name": "RHIO_API__REQUIRE_TOKEN", "value": "true"}));
    }
    (!variables.is_empty()).then_some(variables)
}

/// The file with a revision that covers `config` and `salt`.
pub(super) fn with_revision(mut config: Value, salt: &str) -> Rendered {
    let digest = blake3::hash(format!("{salt} {config}").as_bytes());
    let revision: String = digest.to_hex().chars().take(16).collect();
    set(&mut config, "config_revision", revision.clone().into());
    Rendered { text: format!("{config:#}\n"), revision }
}

/// `local_prefix` as `localPrefix`.
pub fn camel_case(key: &str) -> String {
    let mut words = key.split(['_', '-']);
    let mut text = words.next().unwrap_or_default().to_owned();
    for mut letters in words.map(str::chars) {
        text.extend(letters.next().map(|letter| letter.to_ascii_uppercase()));
        text.extend(letters);
    }
    text
}

pub(super) fn set(config: &mut Value, path: &str, value: Value) {
    let Value::Object(table) = config else { return };
    match path.split_once('.') {
        Some((key, rest)) => set(table.entry(key).or_insert_with(|| Map::new().into()), rest, value),
        None => drop(table.insert(path.into(), value)),
    }
}

/// Removes the members of objects that are `null`, at any depth.
pub(super) fn without_nulls(value: Value) -> Value {
    match value {
        Value::Object(table) => table
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .map(|(key, value)| (key, without_nulls(value)))
            .collect(),
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}
