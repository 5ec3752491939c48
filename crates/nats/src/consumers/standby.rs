//! Suspends the settings that NATS applies even to a paused consumer. For failover between sites, rhio keeps consumers
//! paused at the standby site: *copies* of the primary site's, and the *demoted* ones of a site that was the primary.
//!
//! `inactive_threshold` would delete it, and a push consumer would keep sending heartbeats. Their values wait in the consumer's
//! metadata, so they survive the loss of rhio's state.

use serde_json::{Map, Value};

const METADATA_KEY: &str = "rhio.suspended";
const THRESHOLD: &str = "inactive_threshold";
/// NATS cannot update these. Flow control requires heartbeats.
pub(super) const HEARTBEATS: [&str; 2] = ["idle_heartbeat", "flow_control"];

/// Which settings a consumer has in effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// All of them.
    Live,
    /// It does not expire. It keeps its heartbeats, because only re-creating it would stop them.
    Demoted,
    /// It does not expire, and sends nothing.
    Copy,
}

impl Mode {
    /// The settings that it suspends.
    pub(super) fn suspends(self) -> &'static [&'static str] {
        match self {
            Self::Live => &[],
            Self::Demoted => &[THRESHOLD],
            Self::Copy => &[THRESHOLD, HEARTBEATS[0], HEARTBEATS[1]],
        }
    }
}

/// The configuration to send to the server.
pub(super) fn suspend(config: &Map<String, Value>, mode: Mode) -> Map<String, Value> {
    let mut config = config.clone();
    let removed: Map<String, Value> = mode.suspends().iter().filter_map(|key| config.remove_entry(*key)).collect();
    if !removed.is_empty()
        && let Value::Object(metadata) = config.entry("metadata").or_insert_with(|| Map::new().into())
    {
        metadata.insert(METADATA_KEY.to_owned(), Value::Object(removed).to_string().into());
    }
    config
}

/// Turns the server's configuration into the application's. Returns the settings that are suspended.
pub(super) fn restore(config: &mut Map<String, Value>) -> Vec<&'static str> {
    let stored = config.get_mut("metadata").and_then(Value::as_object_mut).and_then(|it| it.remove(METADATA_KEY));
    let mut values: Map<String, Value> =
        stored.and_then(|stored| serde_json::from_str(stored.as_str()?).ok()).unwrap_or_default();
    let mut suspended = Vec::new();
    for &key in Mode::Copy.suspends() {
        if let Some(value) = values.remove(key).filter(|_| !config.contains_key(key)) {
            config.insert(key.to_owned(), value);
            suspended.push(key);
        }
    }
    suspended
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(value: Value) -> Map<String, Value> {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn suspended_settings_are_restored() {
        let original = object(json!({ "inactive_threshold": 40, "idle_heartbeat": 5, "metadata": { "a": "b" } }));
        for (mode, expected) in [(Mode::Live, 0), (Mode::Demoted, 1), (Mode::Copy, 2)] {
            let mut stored = suspend(&original, mode);
            assert_eq!(stored.len(), original.len() - expected);
            assert_eq!(restore(&mut stored).len(), expected);
            assert_eq!(stored, original);
        }
    }

    #[test]
    fn metadata_restores_no_other_setting() {
        let mut config = object(json!({ "metadata": { METADATA_KEY: r#"{"deliver_subject": "$KV.a.b"}"# } }));
        assert!(restore(&mut config).is_empty());
        assert_eq!(config, object(json!({ "metadata": {} })));
    }
}
