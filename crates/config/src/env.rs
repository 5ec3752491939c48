//! Environment variables and options, laid over what the file says.

#![expect(clippy::indexing_slicing, reason = "an index that was just found, or made")]

use rhio_key::redact::REDACTED;

use super::given::{Environment, Overrides};
use super::key_info::{KeyInfo, KeyKind, WhenEmpty};
use super::reader::{Notes, nearest};
use super::tree::{self, Key, Node, Origin, Value};
use super::{empty, names, sections};

const PREFIX: &str = "RHIO_";

/// Every key that a variable can set.
fn settable() -> impl Iterator<Item = &'static KeyInfo> {
    sections::keys().filter(|key| matches!(key.kind(), KeyKind::Text | KeyKind::Yaml))
}

/// The ways to authenticate at NATS: a variable that sets one takes the place of whatever the file has.
const AUTH: &[&[&str]] = &[
    &["username", "username_file", "password", "password_file"],
    &["token", "token_file"],
    &["nkey", "nkey_file"],
    &["creds_file"],
];

/// Lays the variables over the tree. An empty variable counts as not set.
pub(super) fn overlay_environment(notes: &Notes, root: &mut Node, environment: &Environment) {
    let mut found = Vec::new();
    for (name, text) in environment {
        let Some(rest) = name.strip_prefix(PREFIX) else { continue };
        if text.is_empty() {
            continue;
        }
        let key = path_of(rest);
        match settable().find(|known| known.path == key) {
            // A nested key's variable is never a service link, whatever it holds.
            known if is_foreign(rest, text) && !(known.is_some() && key.contains('.')) => {}
            Some(_) if text.contains(char::REPLACEMENT_CHARACTER) => {
                notes.problem(&Origin::Env(name.clone()), &key, "is not valid UTF-8; re-encode the value".into());
            }
            Some(known) => found.push((known.path, known.kind(), name, text)),
            None => unknown(notes, name, &key),
        }
    }
    // A whole section first, then what is in it.
    found.sort_by_key(|(key, ..)| key.matches('.').count());
    for &(key, kind, name, text) in &found {
        let origin = Origin::Env(name.clone());
        let node = if kind == KeyKind::Text {
            Node::new(origin.clone(), Value::Text { text: text.clone(), plain: true })
        } else {
            match tree::parse(text, |_| origin.clone()) {
                Ok(node) => node,
                Err(error) => {
                    notes.problem(&origin, key, error.message);
                    continue;
                }
            }
        };
        insert(root, key, node, &origin);
        // Either form of a secret overrides the other one too, unless that has a variable of its own.
        let other_form = key.strip_suffix("_file").map_or_else(|| format!("{key}_file"), str::to_owned);
        if settable().any(|known| known.path == other_form) && !found.iter().any(|(key, ..)| *key == other_form) {
            remove(root, &other_form);
        }
        if let Some(way) = key.strip_prefix("nats.credentials.") {
            drop_other_ways(root, way);
        }
    }
}

/// Reports each empty variable whose key nothing else sets.
pub(super) fn report_empty_variables(notes: &Notes, root: &mut Node, environment: &Environment) {
    for (name, _) in environment.iter().filter(|(_, text)| text.is_empty()) {
        let path = name.strip_prefix(PREFIX).map(path_of);
        let Some(key) = settable().find(|key| Some(key.path) == path.as_deref()) else { continue };
        if key.path.split('.').try_fold(&mut *root, child).is_some() {
            continue;
        }
        let origin = Origin::Env(name.clone());
        match key.when_empty {
            WhenEmpty::Refused => notes.problem(&origin, key.path, empty::refusal(key)),
            WhenEmpty::Unset | WhenEmpty::Nobody => notes.warning(&origin, key.path, empty::warning(key)),
        }
    }
}

/// The key that a variable sets, given its name without the prefix.
fn path_of(variable: &str) -> String {
    variable.to_ascii_lowercase().replace("__", ".")
}

/// Lays the options over the tree.
pub(super) fn overlay_options(root: &mut Node, overrides: &Overrides) {
    let port = |port: Option<u16>| port.map(|port| port.to_string());
    let path = |path: &Option<std::path::PathBuf>| path.as_ref().map(|path| path.to_string_lossy().into_owned());
    let options = [
        ("bind_port", "--bind-port", port(overrides.bind_port)),
        ("http_bind_port", "--http-bind-port", port(overrides.http_bind_port)),
        ("private_key_path", "--private-key-path", path(&overrides.private_key_path)),
        ("blobs_dir", "--blobs-dir", path(&overrides.blobs_dir)),
        ("log_level", "--log-level", overrides.log_level.clone()),
        ("api.token_file", "--token-file", path(&overrides.token_file)),
    ];
    if overrides.token_file.is_some() {
        remove(root, "api.token");
    }
    for (key, flag, text) in options {
        if let Some(text) = text {
            let origin = Origin::Flag(flag);
            insert(root, key, Node::new(origin.clone(), Value::Text { text, plain: true }), &origin);
        }
    }
}

/// Variables that begin like ours but are not: what Kubernetes sets in every pod for a service named `rhio` or
/// `rhio-something`, and what our own tests use.
fn is_foreign(rest: &str, text: &str) -> bool {
    let ports = ["_TCP", "_UDP", "_SCTP"];
    let link = rest.ends_with("SERVICE_HOST")
        || rest.contains("SERVICE_PORT")
        || ports.iter().any(|port| rest.ends_with(port) || rest.contains(&format!("{port}_")));
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| text.starts_with(scheme));
    link || is_url && rest.ends_with("PORT") || rest.starts_with("TEST_") || rest == "FAILPOINTS"
}

/// A name with `__` must be meant for rhio, and a near match of a key is a typo: both are errors. Any other name may
/// belong to another program, and is a warning.
fn unknown(notes: &Notes, name: &str, key: &str) {
    // A mistyped assignment can leave the value in the name.
    if names::shown(name, names::Context::default(), &notes.keys) == REDACTED {
        let origin = Origin::Env(format!("{PREFIX}{REDACTED}"));
        let message = "sets no key in the configuration; its name is hidden because it may contain a secret".to_owned();
        return if key.contains('.') {
            notes.problem(&origin, "", message)
        } else {
            notes.warning(&origin, "", message)
        };
    }
    let origin = Origin::Env(name.to_owned());
    let known: Vec<&str> = settable().map(|key| key.path).collect();
    let variable = |key: &str| format!("{PREFIX}{}", key.to_ascii_uppercase().replace('.', "__"));
    let guess = nearest(key, &known).or_else(|| known.iter().copied().find(|known| known.replace('.', "_") == key));
    match guess {
        Some(guess) => {
            let message = format!("sets no key in the configuration; did you mean {}?", variable(guess));
            notes.problem(&origin, key, message);
        }
        None if key.contains('.') => {
            let section = key.split('.').next().unwrap_or_default();
            let inside = known.iter().filter(|known| known.split('.').next() == Some(section)).count() > 1;
            let shown = known.iter().filter(|known| !inside || known.split('.').next() == Some(section));
            let names: Vec<String> = shown.map(|key| variable(key)).collect();
            let message = format!("sets no key in the configuration, expected one of {}", names.join(", "));
            notes.problem(&origin, key, message);
        }
        None => notes.warning(&origin, key, "sets no key in the configuration and is ignored".into()),
    }
}

/// Puts a node at a path, in place of what is there. Where something else than a section is in the way, it stays, for
/// the reader to complain about.
fn insert(root: &mut Node, path: &str, node: Node, origin: &Origin) {
    let mut place = root;
    for key in path.split('.') {
        if matches!(place.value, Value::Null) {
            *place = Node::new(origin.clone(), Value::Map(Vec::new()));
        }
        let Value::Map(entries) = &mut place.value else { return };
        let index = entries.iter().position(|(entry, _)| entry.name == key).unwrap_or_else(|| {
            let name = Key { name: key.to_owned(), origin: origin.clone() };
            entries.push((name, Node::new(origin.clone(), Value::Null)));
            entries.len() - 1
        });
        place = &mut entries[index].1;
    }
    *place = node;
}

fn remove(root: &mut Node, path: &str) {
    let Some((section, key)) = path.rsplit_once('.') else { return };
    if let Some(Node { value: Value::Map(entries), .. }) = section.split('.').try_fold(root, child) {
        entries.retain(|(entry, _)| entry.name != key);
    }
}

fn drop_other_ways(root: &mut Node, way: &str) {
    let Some(credentials) = child(root, "nats").and_then(|nats| child(nats, "credentials")) else { return };
    let Value::Map(entries) = &mut credentials.value else { return };
    let mine = AUTH.iter().find(|keys| keys.contains(&way)).copied().unwrap_or_default();
    let is_other = |key: &str| AUTH.iter().any(|keys| keys.contains(&key)) && !mine.contains(&key);
    entries.retain(|(key, node)| !(is_other(&key.name) && matches!(node.origin, Origin::File(_))));
}

fn child<'a>(node: &'a mut Node, key: &str) -> Option<&'a mut Node> {
    let Value::Map(entries) = &mut node.value else { return None };
    entries.iter_mut().find(|(entry, _)| entry.name == key).map(|(_, node)| node)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kubernetes_variables_are_not_ours() {
        assert!(is_foreign("SERVICE_HOST", "10.0.0.1"));
        assert!(is_foreign("NATS_SERVICE_PORT_CLIENT", "4222"));
        assert!(is_foreign("PORT", "tcp://10.0.0.1:3000"));
        assert!(is_foreign("PORT_9102_UDP_ADDR", "10.0.0.1"));
        assert!(is_foreign("PORT_9102_UDP", "udp://10.0.0.1:9102"));
        assert!(is_foreign("BIND_PORT", "tcp://10.0.0.1:3000"));
        assert!(!is_foreign("BIND_PORT", "9102"));
        assert!(!is_foreign("NATS__ENDPOINT", "nats://10.0.0.1:4222"));
    }
}
