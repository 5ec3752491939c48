//! `extraConfig`: the daemon's keys that have no typed field.
//!
//! A key is screened by the [`Role`] that the configuration crate declares for it. Unknown keys and invalid values pass, and
//! fail the daemon's validation afterwards. No message quotes a value.

use rhio_config::{KeyInfo, Role};
use serde_json::{Map, Value};

use super::names::copy_path;
use super::{Problem, names};
use crate::api::Configuration;

/// The service's field.
pub(super) const FIELD: &str = "spec.configuration.extraConfig";

const OPERATOR: &str = "the operator controls this key";

/// The keys that the service's `extraConfig` cannot set, and why.
const OWNED: &[(&str, &str)] = &[
    ("access", "use spec.configuration.access"),
    ("api.tls", "use spec.configuration.api.tlsSecret"),
    ("api.token", "use spec.configuration.api.tokenSecret"),
    ("api.token_file", "use spec.configuration.api.tokenSecret"),
    ("bind_address", OPERATOR),
    ("bind_port", OPERATOR),
    ("blobs_dir", OPERATOR),
    ("config_revision", OPERATOR),
    ("ha.enabled", OPERATOR),
    ("http_bind_address", OPERATOR),
    ("http_bind_port", OPERATOR),
    ("log_level", "use spec.configuration.logLevel"),
    ("name", "use spec.configuration.name"),
    ("nats.credentials", "use spec.configuration.nats.credentialsSecret"),
    ("nats.endpoint", "use spec.configuration.nats.endpoint"),
    ("nats.leaf_endpoint", "use spec.configuration.nats.leafEndpoint"),
    ("nats.state.replicas", "use spec.configuration.nats.stateReplicas"),
    ("nats.tls.ca", "use spec.configuration.nats.tlsSecret"),
    ("nats.tls.cert", "use spec.configuration.nats.tlsSecret"),
    ("nats.tls.key", "use spec.configuration.nats.tlsSecret"),
    ("network_id", "use spec.configuration.networkId"),
    ("nodes", "use spec.configuration.nodes, whose items have their own extraConfig"),
    ("private_key_path", "use spec.configuration.privateKeySecret"),
    ("publish", "use a ReplicatedMessageStream or a ReplicatedObjectStore"),
    ("relay", "the pods do not run 'rhio relay'; to use a relay, set network.relays"),
    ("s3.ca", "use spec.configuration.s3.tlsSecret"),
    ("s3.credentials", "use spec.configuration.s3.credentialsSecret"),
    ("s3.endpoint", "use spec.configuration.s3.endpoint"),
    ("s3.region", "use spec.configuration.s3.region"),
    ("subscribe", "use a ReplicatedMessageStreamSubscription or a ReplicatedObjectStoreSubscription"),
];

/// A file that a key names. The daemon reads the operator's copy, so a bad edit of the source never reaches it.
#[derive(Debug)]
pub struct File {
    /// The key's path.
    pub key: &'static str,
    /// Where the content is.
    pub source: Source,
}

/// Where a file's content is.
#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    /// A path in the pod, which has to be in a ConfigMap volume.
    Path(String),
    /// The Secret of this name, in the entry that is named like the key. No other entry can be read this way.
    Secret(String),
}

/// A screened `extraConfig`.
#[derive(Debug, Default)]
pub struct Extra {
    /// The keys that are not refused.
    pub(super) settings: Map<String, Value>,
    /// The files to copy.
    pub files: Vec<File>,
    /// Each folder with its field. It has to be in a volume.
    pub(super) folders: Vec<(String, String)>,
    /// The first refusal.
    pub(super) refusal: Option<Problem>,
}

impl Extra {
    /// Of a service.
    pub fn of(service: &Configuration) -> Self {
        let mut extra = Self::new(service.extra_config.as_ref(), "", FIELD);
        if service.s3.is_none() && extra.settings.remove("s3").is_some() {
            extra.refuse(&format!("{FIELD}.s3"), "needs spec.configuration.s3");
        }
        extra
    }

    fn new(value: Option<&Value>, parent: &str, field: &str) -> Self {
        let mut extra = Self::default();
        match value {
            Some(Value::Object(table)) => extra.settings = extra.section(table, parent, field),
            Some(_) => extra.refuse(field, "expected a map of the daemon's keys"),
            None => {}
        }
        extra
    }

    fn refuse(&mut self, field: &str, why: &str) {
        self.refusal.get_or_insert_with(|| Problem::invalid(format!("{field}: {why}")));
    }

    /// `parent` is the path of a section or list.
    fn section(&mut self, table: &Map<String, Value>, parent: &str, field: &str) -> Map<String, Value> {
        let mut kept = Map::new();
        for (name, value) in table {
            let field = format!("{field}.{name}");
            let screened = match rhio_config::keys().find(|key| key.name() == name && key.parent() == parent) {
                Some(_) if value.is_null() => continue,
                Some(key) => self.screen(key, value, &field),
                None => Ok(value.clone()),
            };
            match screened {
                Ok(value) => drop(kept.insert(name.clone(), value)),
                Err(why) => self.refuse(&field, why),
            }
        }
        kept
    }

    fn screen(&mut self, key: &KeyInfo, value: &Value, field: &str) -> Result<Value, &'static str> {
        if let Some(&(_, why)) = OWNED.iter().find(|(path, _)| *path == key.path) {
            return Err(why);
        }
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let has_credentials = || items.iter().filter_map(Value::as_str).any(|url| url.contains(['@', '?', '#']));
        match key.role() {
            _ if key.is_legacy => Err("is a key of the original rhio; remove it"),
            Role::Setting => Ok(self.children(key, value, field)),
            Role::Secret => Err("a secret would end up in a ConfigMap; set its _file key to {secretName: NAME}"),
            Role::Url if has_credentials() => {
                Err("credentials or a query in a URL would end up in a ConfigMap; remove them")
            }
            Role::SecretUrl if has_credentials() => {
                Err("credentials would end up in a ConfigMap; set its _file key to {secretName: NAME}")
            }
            Role::Url | Role::SecretUrl => Ok(value.clone()),
            Role::File | Role::CaFile | Role::Folder if key.path.contains("[]") => Err("an entry cannot name a path"),
            Role::File | Role::CaFile => {
                let source = source(value).ok_or("expected a path in a ConfigMap volume, or {secretName: NAME}")?;
                self.files.push(File { key: key.path, source });
                Ok(copy_path(key.path).into())
            }
            Role::Folder => {
                for item in items {
                    self.folders.push((field.to_owned(), item.as_str().ok_or("expected absolute paths")?.to_owned()));
                }
                Ok(value.clone())
            }
        }
    }

    fn children(&mut self, key: &KeyInfo, value: &Value, field: &str) -> Value {
        match value {
            Value::Object(table) => self.section(table, key.path, field).into(),
            Value::Array(items) => {
                items.iter().enumerate().map(|(at, item)| self.children(key, item, &format!("{field}[{at}]"))).collect()
            }
            other => other.clone(),
        }
    }
}

fn source(value: &Value) -> Option<Source> {
    match value {
        Value::String(path) => Some(Source::Path(path.clone())),
        Value::Object(table) if table.len() == 1 => {
            let name = table.get("secretName")?.as_str().filter(|name| names::is_valid(name))?;
            Some(Source::Secret(name.to_owned()))
        }
        _ => None,
    }
}

/// Adds `extraConfig` fields to an entry of `list`; a later one overrides the keys of an earlier one. `entry` has a key for
/// every typed field, which is null if that is unset. Returns the added keys.
pub(super) fn extend_entry(
    entry: &mut Value,
    list: &str,
    fields: &[(&str, Option<&Value>)],
) -> Result<Vec<String>, Problem> {
    let mut settings = Map::new();
    for &(field, value) in fields {
        let mut extra = Extra::new(value, list, field);
        if let Some(name) = extra.settings.keys().find(|name| entry.get(name.as_str()).is_some()) {
            return Err(Problem::invalid(format!("{field}.{name}: the spec has a field for this key; use that")));
        }
        extra.refusal.map_or(Ok(()), Err)?;
        settings.append(&mut extra.settings);
    }
    let keys = settings.keys().cloned().collect();
    merge(entry, settings.into());
    Ok(keys)
}

/// Merges sections, and replaces anything else.
pub(super) fn merge(config: &mut Value, extra: Value) {
    match (config, extra) {
        (Value::Object(table), Value::Object(extra)) => {
            for (name, value) in extra {
                merge(table.entry(name).or_insert(Value::Null), value);
            }
        }
        (config, extra) => *config = extra,
    }
}

/// Whether only the service's `extraConfig` can have set the key at this path.
pub(super) fn is_extra(path: &str) -> bool {
    let is_below =
        |owned: &str| path.strip_prefix(owned).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']));
    !OWNED.iter().any(|(owned, _)| is_below(owned))
}
