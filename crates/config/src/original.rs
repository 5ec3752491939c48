//! Settings of the original rhio outside the file: its key sources, its unprefixed variables and its `-b`.

use std::io::ErrorKind;
use std::path::Path;

use rhio_core::secret::Secret;

use super::given::{Environment, Overrides, PRIVATE_KEY};
use super::key_info::KeyKind;
use super::reader::Notes;
use super::tree::Origin;

/// The default key file, relative to the working directory.
pub const DEFAULT_PRIVATE_KEY_PATH: &str = "private-key.txt";
/// The original's default key file.
pub const ORIGINAL_KEY_FILE: &str = "private.key";

/// The original's top-level keys. It read each from a variable of the same name, in any case, with dots between levels.
const TOP_LEVEL_KEYS: [&str; 12] = [
    "bind_port",
    "http_bind_port",
    "network_id",
    "private_key_path",
    "log_level",
    "nats",
    "s3",
    "nodes",
    "publish",
    "subscribe",
    "protocol",
    "discovery",
];

/// The variable `PRIVATE_KEY`. Its value is not validated until it is used.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KeyVariable {
    /// It is unset or empty.
    #[default]
    Unset,
    /// It is the node's key.
    Applies(Secret),
    /// `private_key_path` takes precedence.
    Ignored(Secret),
}

/// Only a path that is certainly free lets another key apply. A dangling link or an unreadable folder may hide the node's key.
fn is_absent(path: &Path) -> bool {
    path.symlink_metadata().is_err_and(|error| error.kind() == ErrorKind::NotFound)
}

fn variable<'a>(environment: &'a Environment, name: &str) -> Option<&'a String> {
    environment.get(name).filter(|text| !text.is_empty())
}

/// The name of the key file in `folder` while `private_key_path` is not set. As in the original, the variable wins over its file.
pub fn default_key_file(folder: &Path, environment: &Environment) -> &'static str {
    let is_inherited = variable(environment, PRIVATE_KEY).is_none()
        && is_absent(&folder.join(DEFAULT_PRIVATE_KEY_PATH))
        && !is_absent(&folder.join(ORIGINAL_KEY_FILE));
    if is_inherited { ORIGINAL_KEY_FILE } else { DEFAULT_PRIVATE_KEY_PATH }
}

/// A path in the file does not rule the variable out, because the original's chart and operator name one that does not exist.
pub(super) fn key_variable(path: &Path, overrides: &Overrides, environment: &Environment) -> KeyVariable {
    let is_chosen = overrides.private_key_path.is_some() || variable(environment, "RHIO_PRIVATE_KEY_PATH").is_some();
    match variable(environment, PRIVATE_KEY).map(Secret::new) {
        None => KeyVariable::Unset,
        Some(key) if !is_chosen && is_absent(path) => KeyVariable::Applies(key),
        Some(key) => KeyVariable::Ignored(key),
    }
}

/// Warns of what the original would have applied. Values are never shown, because sections contain credentials.
pub(super) fn warn_of_ignored(notes: &Notes, overrides: &Overrides, environment: &Environment) {
    for (name, text) in environment {
        // Kubernetes sets BIND_PORT=tcp://… for a Service named `bind`.
        let is_service_link = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
        let path = name.to_ascii_lowercase();
        let is_original = path.split('.').next().is_some_and(|top| TOP_LEVEL_KEYS.contains(&top));
        if !is_original || text.is_empty() || is_service_link && path.ends_with("_port") {
            continue;
        }
        let Some(key) = notes.keys.iter().find(|key| key.path == path) else { continue };
        let ours = format!("RHIO_{}", path.to_ascii_uppercase().replace('.', "__"));
        let fix = match key.kind() {
            KeyKind::Text => format!("set {ours} instead"),
            KeyKind::Yaml => format!("set {ours} instead, as YAML or JSON"),
            KeyKind::Field | KeyKind::Legacy => "it has no replacement".to_owned(),
        };
        notes.warning(&Origin::Env(name.clone()), "", format!("this variable of the original rhio is ignored; {fix}"));
    }
    if let Some(port) = overrides.blobs_dir.as_ref().and_then(|path| path.to_str()?.parse::<u16>().ok()) {
        let message = format!(
            "{port} is taken for a folder (--blobs-dir), while the original rhio read it as the HTTP port; pass \
             --http-bind-port {port}, or ./{port} for the folder"
        );
        notes.warning(&Origin::Flag("-b"), "", message);
    }
}

/// Where the conversion of the original rhio's configuration is described.
pub(super) const MIGRATION: &str = "to migrate a config.toml, see docs/guides/migration.md";

/// Whether a text starts as the original's TOML does: with `key =` or with `[section]`.
pub(super) fn is_toml(text: &str) -> bool {
    let is_key = |name: &str| !name.is_empty() && name.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_' | '.'));
    let Some(first) = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#')) else {
        return false;
    };
    let end = if first.starts_with('[') { ']' } else { '=' };
    first.trim_start_matches('[').split_once(end).is_some_and(|(name, _)| is_key(name.trim()))
}
