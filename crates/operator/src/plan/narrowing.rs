//! The intersection of two configurations.

use std::collections::HashMap;

use serde_json::{Value, json};

use super::config::set;
use super::entries::{LISTS, is_key};

/// `running` without the peers, entries and readers that `wanted` lacks. The result is valid even if `wanted` is not.
pub(super) fn narrow(running: &Value, wanted: &Value) -> Value {
    let mut config = running.clone();
    let nodes = items(running, "/nodes").filter(|node| is_known(wanted, &key_of(node)));
    set(&mut config, "nodes", nodes.cloned().collect());
    if is_open(running) && !is_open(wanted) {
        set(&mut config, "access", "known".into());
    }
    let is_same_network = running.get("network_id") == wanted.get("network_id");
    for list in LISTS {
        let path = format!("/{}/{}", list.section, list.key);
        // The resources of an invalid service are not checked for duplicates.
        let mut successors: HashMap<_, Vec<_>> = HashMap::new();
        for entry in items(wanted, &path).filter(|_| is_same_network) {
            successors.entry(scope(entry)).or_default().push(entry);
        }
        let entries = items(running, &path).filter_map(|entry| {
            let mut entry = entry.clone();
            for successor in successors.get(&scope(&entry))? {
                if successor.get("paused") == Some(&Value::Bool(true)) {
                    set(&mut entry, "paused", true.into());
                }
                let before = Readers { config: running, entry: &entry };
                if let Some(allow) = common_readers(before, Readers { config: wanted, entry: successor }, &config) {
                    set(&mut entry, "allow", allow.into());
                }
            }
            Some(entry)
        });
        let entries = entries.collect();
        set(&mut config, &format!("{}.{}", list.section, list.key), entries);
    }
    config
}

/// What an entry replicates, and how.
fn scope(entry: &Value) -> String {
    let fields = entry.as_object().into_iter().flatten();
    let fields = fields.filter(|(name, _)| !matches!(name.as_str(), "allow" | "paused" | "name"));
    Value::from_iter(fields.map(|(name, value)| (name.clone(), value.clone()))).to_string()
}

/// Who may read an entry of a configuration.
#[derive(Clone, Copy)]
struct Readers<'a> {
    config: &'a Value,
    entry: &'a Value,
}

impl<'a> Readers<'a> {
    fn allow(self) -> Option<impl Iterator<Item = &'a str>> {
        Some(self.entry.get("allow")?.as_array()?.iter().filter_map(Value::as_str))
    }

    fn admit(self, peer: &str) -> bool {
        match self.allow() {
            Some(mut allow) => allow.any(|reader| resolve(self.config, reader) == peer),
            // A name that is no node's can only be a joined peer's, and those are known.
            None => is_open(self.config) || is_known(self.config, peer) || !is_key(peer),
        }
    }
}

/// The `allow` of the peers that both admit, in the names of `result`; `None` if neither has one.
fn common_readers(before: Readers<'_>, after: Readers<'_>, result: &Value) -> Option<Vec<String>> {
    let is_new = before.allow().is_none();
    let (listing, other) = if is_new { (after, before) } else { (before, after) };
    let common = listing.allow()?.filter_map(|reader| {
        let peer = resolve(listing.config, reader);
        let name = [reader, &peer].into_iter().find(|name| resolve(result, name) == peer)?;
        (other.admit(&peer) && (!is_new || is_valid_reader(name))).then(|| name.to_owned())
    });
    Some(common.collect())
}

fn is_valid_reader(reader: &str) -> bool {
    let config = json!({"publish": {"nats_subjects": [{"subject": "s", "stream": "s", "allow": [reader]}]}});
    rhio_config::validate(&config.to_string()).is_ok()
}

/// A reader's public key in lower case, or its name if no node has that.
fn resolve(config: &Value, reader: &str) -> String {
    if is_key(reader) {
        return reader.to_ascii_lowercase();
    }
    let node = items(config, "/nodes").find(|node| node.get("name").is_some_and(|name| name == reader));
    node.map_or_else(|| reader.to_owned(), key_of)
}

fn is_open(config: &Value) -> bool {
    config.get("access").is_some_and(|access| access == "open")
}

fn is_known(config: &Value, key: &str) -> bool {
    items(config, "/nodes").any(|node| key_of(node) == key)
}

fn key_of(node: &Value) -> String {
    node.get("public_key").and_then(Value::as_str).unwrap_or_default().to_ascii_lowercase()
}

fn items<'a>(config: &'a Value, path: &str) -> std::slice::Iter<'a, Value> {
    config.pointer(path).and_then(Value::as_array).map(|items| items.iter()).unwrap_or_default()
}
