//! Makes a stream refuse producers, by a configuration that captures none of its subjects. No IO.
//!
//! The suspended settings move into the stream's metadata. So one update sets the fence, and it survives the loss of
//! rhio's state.

use rhio_core::id::PublicKey;
use rhio_core::mirrors::names;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::stream::{Config, Description};

const METADATA_KEY: &str = "rhio.demoted";
/// With these, the server would store messages, or delete paused consumers. It changes `duplicate_window` by itself when
/// a stream loses its sources.
const SUSPENDED: [&str; 4] = ["subjects", "subject_delete_marker_ttl", "consumer_limits", "duplicate_window"];

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Fence {
    /// When it was set, in nanoseconds since the Unix epoch.
    pub since: u64,
    /// The node whose stream continues this one.
    pub successor: Option<PublicKey>,
    /// That node has had every message up to this sequence.
    pub shared: u64,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    fence: Fence,
    /// Null for a setting that was absent.
    suspended: Config,
}

/// `None` also if an application or an operator has given the stream subjects again.
pub fn of(config: &Config) -> Option<Fence> {
    stored(config).filter(|_| captures_nothing(config)).map(|stored| stored.fence)
}

/// The application's configuration of a stream that may be fenced.
pub fn lifted(config: &Config) -> Config {
    let mut lifted = config.clone();
    if let Some(Value::Object(metadata)) = lifted.get_mut("metadata") {
        metadata.remove(METADATA_KEY);
    }
    for (key, value) in stored(config).filter(|_| captures_nothing(config)).into_iter().flat_map(|it| it.suspended) {
        if value.is_null() {
            lifted.remove(&key);
        } else {
            lifted.insert(key, value);
        }
    }
    lifted
}

/// The stream's configuration with this fence, in place of any other.
pub fn fenced(stream: &Description, fence: Fence) -> Config {
    let original = Description { config: lifted(&stream.config), ..stream.clone() };
    let sources = original.can_resume_sources().then_some("sources");
    let mut config = original.config;
    let suspend = |key: &str| (key.to_owned(), config.remove(key).unwrap_or_default());
    let suspended: Config = SUSPENDED.into_iter().chain(sources).map(suspend).collect();
    // Recent message ids must outlast a move that is cancelled.
    config.extend(suspended.get_key_value("duplicate_window").map(|(key, value)| (key.clone(), value.clone())));
    if !is_mirror(&config) {
        config.insert("subjects".to_owned(), unused_subjects(stream.text("name")));
    }
    if let Value::Object(metadata) = config.entry("metadata").or_insert_with(|| Map::new().into()) {
        metadata.insert(METADATA_KEY.to_owned(), json!(Stored { fence, suspended }).to_string().into());
    }
    config
}

/// A value for `subjects` to which nobody publishes. Without any, NATS would use the stream's name.
pub fn unused_subjects(stream: &str) -> Value {
    json!([names::unused_subject(stream)])
}

fn stored(config: &Config) -> Option<Stored> {
    serde_json::from_str(config.get("metadata")?.get(METADATA_KEY)?.as_str()?).ok()
}

fn is_mirror(config: &Config) -> bool {
    config.get("mirror").is_some_and(Value::is_object)
}

fn captures_nothing(config: &Config) -> bool {
    let name = config.get("name").and_then(Value::as_str).unwrap_or_default();
    let origin = config.get("mirror").and_then(|mirror| mirror.pointer("/external/api")?.as_str());
    // The metadata of rhio's mirrors comes from a peer.
    is_mirror(config) && origin.and_then(names::Subjects::parse).is_none()
        || config.get("subjects") == Some(&unused_subjects(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream(config: Value) -> Description {
        Description { config: config.as_object().unwrap().clone(), ..Description::default() }
    }

    #[test]
    fn a_fence_can_be_replaced_and_lifted() {
        let original = stream(json!({
            "name": "S", "sources": [{"name": "U"}], "duplicate_window": 0, "metadata": {"team": "a"},
        }));
        let first = stream(fenced(&original, Fence { since: 1, ..Fence::default() }).into());
        let fence = Fence { since: 1, successor: None, shared: 7 };
        let second = fenced(&first, fence);
        assert_eq!((of(&second), second.get("sources")), (Some(fence), None));
        assert_eq!(lifted(&second), original.config);
        assert_eq!(of(&original.config), None);
    }

    #[test]
    fn an_edit_of_the_subjects_ends_the_fence() {
        let mut config = fenced(&stream(json!({"name": "S", "subjects": ["a"]})), Fence::default());
        config.insert("subjects".to_owned(), json!(["b"]));
        assert_eq!(of(&config), None);
        assert_eq!(lifted(&config)["subjects"], json!(["b"]));
        assert_eq!(lifted(&config)["metadata"], json!({}));
    }
}
