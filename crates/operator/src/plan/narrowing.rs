//! The intersection of two configurations.

use std::collections::{HashMap, HashSet};

use rhio_config::patterns::matches;
use rhio_config::{Config, Files, KeyInfo, MAX_MEMBERS};
use serde_json::{Value, json};

use super::config::{get, set, set_list};
use super::entries::{LISTS, is_key};

const VALID_FOR: &str = "forwarding.valid_for";

/// `running` without the peers, entries, readers and other grants that `wanted` lacks. The result is valid even if `wanted` is not.
pub(super) fn narrow(running: &Value, wanted: &Value) -> Value {
    let mut config = running.clone();
    let nodes = items(running, "/nodes").filter(|node| is_known(wanted, &key_of(node)));
    set(&mut config, "nodes", nodes.cloned().collect());
    match (wanted.get("access"), &mut config) {
        (None, Value::Object(config)) => drop(config.remove("access")),
        (Some(_), config) if is_open(running) && !is_open(wanted) => set(config, "access", "known".into()),
        _ => {}
    }
    // A node that remains in both must not become the only peer.
    let loses_peers = (needs_allow(running) || needs_allow(wanted)) && !needs_allow(&config);
    let is_same_network = running.get("network_id") == wanted.get("network_id");
    let has_validation = is_same_network && wanted.get("validation").is_some_and(Value::is_object);
    for list in LISTS {
        let path = format!("/{}/{}", list.section, list.key);
        // The resources of an invalid service are not checked for duplicates.
        let mut successors: HashMap<_, Vec<_>> = HashMap::new();
        for entry in items(wanted, &path).filter(|_| is_same_network) {
            successors.entry(scope(entry)).or_default().push(entry);
        }
        let usable = items(running, &path).filter(|entry| has_validation || entry.get("require").is_none());
        let entries = usable.filter(|entry| has_wanted_authors(entry, &config, wanted)).filter_map(|entry| {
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
            if loses_peers && list.section == "publish" && entry.get("allow").is_none() {
                set(&mut entry, "allow", json!([]));
            }
            Some(entry)
        });
        let entries = entries.collect();
        set_list(&mut config, list, entries);
    }
    for key in rhio_config::keys().filter(|key| key.grants_access) {
        if let Some(value) = common_grant(key, running, wanted) {
            set(&mut config, key.path, value);
        }
    }
    if let Some(validity) = shorter_validity(running, wanted) {
        set(&mut config, VALID_FOR, validity);
    }
    let result = config.clone();
    let groups = Groups { running, wanted, result: &result };
    if let Some(Value::Array(collections)) = config.get_mut("collections") {
        collections.retain_mut(|collection| is_same_network && groups.narrow_collection(collection));
    }
    if let Some(voters) = config.pointer_mut("/validation/voters") {
        *voters = groups.common(items(running, "/validation/voters"), items(wanted, "/validation/voters")).into();
    }
    if !has_validation && let Value::Object(sections) = &mut config {
        sections.remove("validation");
    }
    config
}

/// Whether every node that an entry's pattern matches in `result` also matches in `wanted`, where it may have another name.
fn has_wanted_authors(entry: &Value, result: &Value, wanted: &Value) -> bool {
    let Some(pattern) = entry.get("node").and_then(Value::as_str) else { return true };
    let is_match = |node: &&Value| node.get("name").and_then(Value::as_str).is_some_and(|name| matches(pattern, name));
    let authors = |config| items(config, "/nodes").filter(is_match).map(key_of).collect::<HashSet<_>>();
    authors(result).is_subset(&authors(wanted))
}

/// The part of a key's running value that is still wanted; `None` leaves the key as it is.
fn common_grant(key: &KeyInfo, running: &Value, wanted: &Value) -> Option<Value> {
    let default = key.default.and_then(|text| serde_json::from_str(text).ok()).unwrap_or(Value::Null);
    let [before, after] = [running, wanted].map(|config| get(config, key.path).unwrap_or(&default));
    match before {
        Value::Null | Value::Bool(false) => None,
        Value::Array(list) => {
            Some(list.iter().filter(|item| items(after, "").any(|it| it == *item)).cloned().collect())
        }
        Value::Object(table) => {
            Some(table.clone().into_iter().filter(|(name, item)| after.get(name) == Some(item)).collect())
        }
        _ => (before != after && after.as_bool() != Some(true)).then_some(Value::Bool(false)),
    }
}

/// The wanted validity of forwarding grants, if it is valid and shorter than the running one.
fn shorter_validity(running: &Value, wanted: &Value) -> Option<Value> {
    let default = Value::from(rhio_config::keys().find(|key| key.path == VALID_FOR)?.default?);
    let [before, after] = [running, wanted].map(|config| get(config, VALID_FOR).unwrap_or(&default));
    let duration = |value: &Value| load(&json!({"forwarding": {"valid_for": value}})).map(|it| it.forwarding.valid_for);
    (duration(after)? < duration(before)?).then(|| after.clone())
}

/// Narrows lists of members. `result` has the nodes that remain.
struct Groups<'a> {
    running: &'a Value,
    wanted: &'a Value,
    result: &'a Value,
}

impl Groups<'_> {
    /// Returns whether the collection is still wanted. The deltas of a member that is retired keep counting.
    fn narrow_collection(&self, collection: &mut Value) -> bool {
        let before = collection.clone();
        let Some(after) = items(self.wanted, "/collections").find(|it| it.get("name") == before.get("name")) else {
            return false;
        };
        let members = self.common(items(&before, "/members"), items(after, "/members"));
        let [old, new] = [&before, after].map(|it| items(it, "/former_members").chain(items(it, "/members")));
        let former: Vec<_> =
            self.common(old, new).into_iter().filter(|it| !members.contains(it)).take(MAX_MEMBERS).collect();
        for (key, peers) in [("members", members), ("former_members", former)] {
            if !peers.is_empty() || before.get(key).is_some() {
                set(collection, key, peers.into());
            }
        }
        true
    }

    /// The peers that are in both lists, in the names of `result`.
    fn common<'v>(
        &self,
        before: impl Iterator<Item = &'v Value>,
        after: impl Iterator<Item = &'v Value>,
    ) -> Vec<Value> {
        // The daemon also takes a number for a name.
        let text = |item: &Value| item.as_str().map_or_else(|| item.to_string(), str::to_owned);
        let wanted: HashSet<_> = after.map(|item| resolve(self.wanted, &text(item))).collect();
        let common = before.filter_map(|item| {
            let peer = wanted.get(&resolve(self.running, &text(item)))?;
            Some(if resolve(self.result, &text(item)) == *peer { item.clone() } else { Value::from(peer.as_str()) })
        });
        common.collect()
    }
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
            None if needs_allow(self.config) => false,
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
    load(&config).is_some()
}

fn load(config: &Value) -> Option<Config> {
    rhio_config::load_detached(&config.to_string(), Files::new()).ok()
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

/// Whether an entry without `allow` admits nobody.
fn needs_allow(config: &Value) -> bool {
    config.get("access").is_none() && items(config, "/nodes").count() > 1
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_bucket_stays_only_with_the_same_target() {
        let running = json!({"s3_gateway": {"buckets": {"same": "a/x", "moved": "a/y", "gone": "a/z"}}});
        let wanted = json!({"s3_gateway": {"buckets": {"same": "a/x", "moved": "b/y", "new": "a/z"}}});
        assert_eq!(narrow(&running, &wanted)["s3_gateway"]["buckets"], json!({"same": "a/x"}));
        assert_eq!(narrow(&running, &json!({}))["s3_gateway"]["buckets"], json!({}));
        assert_eq!(narrow(&json!({}), &wanted).get("s3_gateway"), None);
    }
}
