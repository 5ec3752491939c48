//! The daemon's `config.yaml`, written as JSON.

use std::path::{Path, PathBuf};

use rhio_config::{Config, Files, S3Endpoint};
use serde_json::{Map, Value, json};

use super::Problem;
use super::credentials::{API_CERT, API_KEY, API_TOKEN, Credentials, is_ca_file};
use super::entries::{Entry, LISTS, List};
use super::extra::{self, Extra, extend_entry};
use super::names::{BLOBS_DIR, KEY_DIR, KEY_FILE, copy_path};
use super::volumes::Volumes;
use crate::api::{Configuration, Node};

/// UDP port for peers.
pub const PEER_PORT: u16 = 9102;
/// HTTP port.
pub const HTTP_PORT: u16 = 8080;
/// Largest configuration, in bytes. A ConfigMap holds 1 MiB.
const MAX_CONFIG: usize = 900 << 10;

/// A configuration file.
#[derive(Clone, Debug)]
pub struct Rendered {
    /// Its content.
    pub text: String,
    /// Its `config_revision`, which the daemon reports once it has loaded the file.
    pub revision: String,
}

/// The configuration without credentials. Unset values and refused keys are left out.
pub(super) fn document<'a>(service: &Configuration, entries: impl Iterator<Item = &'a Entry> + Clone) -> Value {
    let nodes = service.nodes.iter().enumerate();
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
        "nodes": Value::from_iter(nodes.map(|(index, it)| node(index, it).0)),
        "nats": {
            "endpoint": service.nats.endpoint,
            "leaf_endpoint": service.nats.leaf_endpoint,
            "state": service.nats.state_replicas.map(|replicas| json!({"replicas": replicas})),
        },
        "s3": service.s3.as_ref().map(|s3| json!({"endpoint": s3.endpoint, "region": s3.region})),
    });
    for list in LISTS {
        let items = entries.clone().filter(|entry| entry.list == list).map(|entry| entry.config.clone());
        set_list(&mut config, list, items.collect());
    }
    // Merged last, because a null in a collection's schema has a meaning.
    let mut config = without_nulls(config);
    extra::merge(&mut config, Extra::of(service).settings.into());
    config
}

/// Leaves out an unused `streams`, because an older image would reject the key.
pub(super) fn set_list(config: &mut Value, list: List, items: Vec<Value>) {
    if !items.is_empty() || !list.has_whole_streams() {
        set(config, &list.path(), items.into());
    } else if let Some(Value::Object(section)) = config.get_mut(list.section) {
        section.remove(list.key);
    }
}

/// An item of `nodes`, and the keys that its `extraConfig` has added or why that is left out.
fn node(index: usize, node: &Node) -> (Value, Result<Vec<String>, Problem>) {
    let mut item = json!({"name": node.name, "public_key": node.public_key, "endpoints": node.endpoints});
    let field = format!("spec.configuration.nodes[{index}].extraConfig");
    let added = extend_entry(&mut item, "nodes", &[(field.as_str(), node.extra_config.as_ref())]);
    (item, added)
}

/// Checks the service's own settings and credentials with the daemon's rules. Returns a digest of the keys in `extraConfig`
/// that a reload cannot apply, if it has any. Fails on what the daemon would refuse, and on what would expose a secret.
pub fn check(service: &Configuration, credentials: &Credentials, volumes: &Volumes) -> Result<Option<String>, Problem> {
    check_logins(service)?;
    let Extra { settings, folders, refusal, .. } = Extra::of(service);
    refusal.map_or(Ok(()), Err)?;
    for (field, path) in &folders {
        volumes.check_folder(field, Path::new(path))?;
    }
    let mut node_keys = Vec::new();
    for (index, item) in service.nodes.iter().enumerate() {
        node_keys.extend(node(index, item).1?);
    }
    let config = with_files(document(service, [].into_iter()), credentials);
    check_size(&config)?;
    let files = credentials.files().map(|(key, content)| (PathBuf::from(copy_path(key)), content.to_vec()));
    let loaded = rhio_config::load_detached(&config.to_string(), files.collect()).map_err(|error| {
        let lines = error.problems().iter().map(|it| format!("{}: {}", field(it.key(), &node_keys), it.message()));
        Problem::invalid(lines.collect::<Vec<_>>().join("; "))
    })?;
    if let Some(S3Endpoint::Folder(root)) = loaded.s3.as_ref().map(|s3| &s3.endpoint) {
        volumes.check_bucket_root(root)?;
    }
    Ok(restart_digest(&loaded, &settings.into(), credentials))
}

fn check_logins(service: &Configuration) -> Result<(), Problem> {
    let endpoints = [
        ("nats.endpoint", Some(&service.nats.endpoint)),
        ("nats.leafEndpoint", service.nats.leaf_endpoint.as_ref()),
        ("s3.endpoint", service.s3.as_ref().map(|s3| &s3.endpoint)),
    ];
    if let Some((field, _)) = endpoints.iter().find(|(_, url)| url.is_some_and(|url| url.contains('@'))) {
        return Err(Problem::invalid(format!(
            "spec.configuration.{field}: credentials in the URL would end up in a ConfigMap; use credentialsSecret"
        )));
    }
    Ok(())
}

pub(super) fn check_size(config: &Value) -> Result<(), Problem> {
    if format!("{config:#}").len() <= MAX_CONFIG {
        return Ok(());
    }
    let message = format!("the service's configuration would exceed {MAX_CONFIG} bytes; use a second RhioService");
    Err(Problem::invalid(message))
}

/// Where the user has set a key. `node_keys` are those in the nodes' `extraConfig`.
fn field(key: &str, node_keys: &[String]) -> String {
    if extra::is_extra(key) {
        format!("{}.{key}", extra::FIELD)
    } else if key == API_TOKEN {
        "the Secret in api.tokenSecret".to_owned()
    } else if let Some((section, entry)) = key.split_once(".credentials") {
        format!("the Secret in {section}.credentialsSecret{}", entry.trim_end_matches("_file"))
    } else if let Some((item, rest)) = key.split_once(']') {
        format!("spec.configuration.{item}]{}", entry_field(rest, node_keys))
    } else {
        format!("spec.configuration.{}", camel_case(key))
    }
}

/// The field for a path below an entry, such as `.localPrefix` for `.local_prefix`.
pub(super) fn entry_field(path: &str, extra_keys: &[String]) -> String {
    let is_extra = path.split(['.', '[']).nth(1).is_some_and(|name| extra_keys.iter().any(|key| key == name));
    if is_extra { format!(".extraConfig{path}") } else { camel_case(path) }
}

/// The digest is visible in the pod template, so it covers the content of public files only.
fn restart_digest(loaded: &Config, extra: &Value, credentials: &Credentials) -> Option<String> {
    let mut settings = Map::new();
    for key in Config::default().needs_restart(loaded) {
        if key == "network.proxy" {
            // It may come from a Secret.
            settings.insert(key.to_owned(), json!(loaded.network.proxy.without_credentials()));
        } else if let Some(value) = get(extra, key) {
            let file = credentials.files().find(|(name, _)| *name == key && is_ca_file(key));
            settings.insert(key.to_owned(), file.map_or_else(|| value.clone(), |(_, pem)| digest(pem).into()));
        }
    }
    (!settings.is_empty()).then(|| digest(Value::from(settings).to_string().as_bytes()))
}

fn digest(content: &[u8]) -> String {
    blake3::hash(content).to_hex().chars().take(16).collect()
}

/// The file for these entries. It names the credentials' files, and its revision covers `credentials_version`, which must
/// change with their content without being derived from it.
pub fn render<'a>(
    service: &Configuration,
    entries: impl Iterator<Item = &'a Entry> + Clone,
    credentials: &Credentials,
    credentials_version: &str,
) -> Rendered {
    with_revision(with_files(document(service, entries), credentials), credentials_version)
}

fn with_files(mut config: Value, credentials: &Credentials) -> Value {
    for (key, _) in credentials.files().filter(|(key, _)| ![API_CERT, API_KEY].contains(key)) {
        set(&mut config, key, copy_path(key).into());
    }
    config
}

/// The container's variables for the API. In the file, these settings would also reach the older pods of a rollout, which
/// kubelet and the operator poll over plain HTTP.
pub(super) fn environment(service: &Configuration) -> Vec<Value> {
    let mut variables = Vec::new();
    if service.has_api_tls() {
        variables.push(json!({"name": "RHIO_API__TLS__CERT", "value": copy_path(API_CERT)}));
        variables.push(json!({"name": "RHIO_API__TLS__KEY", "value": copy_path(API_KEY)}));
    }
    if service.requires_token() {
        variables.push(json!({"name": "RHIO_API__REQUIRE_TOKEN", "value": "true"}));
    }
    variables
}

/// The port of the S3 gateway, if `extraConfig` has a valid one.
pub(super) fn gateway_port(service: &Configuration) -> Option<u16> {
    let section = Extra::of(service).settings.remove("s3_gateway")?;
    let config = json!({"http_bind_port": HTTP_PORT, "s3_gateway": section});
    Some(rhio_config::load_detached(&config.to_string(), Files::new()).ok()?.s3_gateway?.bind_port)
}

/// The file with a revision that covers `config` and `salt`.
pub(super) fn with_revision(mut config: Value, salt: &str) -> Rendered {
    let revision = digest(format!("{salt} {config}").as_bytes());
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

pub(super) fn get<'a>(config: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(config, |section, key| section.get(key))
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
        Value::Object(table) => {
            let kept = table.into_iter().filter(|(_, value)| !value.is_null());
            kept.map(|(key, value)| (key, without_nulls(value))).collect()
        }
        Value::Array(items) => items.into_iter().map(without_nulls).collect(),
        other => other,
    }
}
