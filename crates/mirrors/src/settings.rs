//! Derives a mirror's configuration from that of its source, which is untrusted input. No IO.
//!
//! Only the settings that are named here are taken. The others would refuse a message, block a removal, or act on a
//! message a second time.

use std::collections::BTreeMap;

use rhio_core::mirrors::capacity::Limits;
use rhio_core::mirrors::names::Subjects;
use rhio_core::mirrors::removals::Retention;
use rhio_core::settings::streams::StreamSetting;
use rhio_nats::jetstream::settings::{application_metadata, is_unset};
use rhio_nats::mirror::stream::{Config, Description};
use serde_json::{Value, json};

pub type Overrides = BTreeMap<&'static str, StreamSetting>;

const LIMITS: [&str; 5] = ["max_age", "max_bytes", "max_msg_size", "max_msgs", "max_msgs_per_subject"];
const OTHERS: [&str; 9] = [
    "allow_direct",
    "allow_msg_ttl",
    "allow_rollup_hdrs",
    "compression",
    "description",
    "discard",
    "duplicate_window",
    "max_consumers",
    "metadata",
];

/// How closely a mirror's limits follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// A limit is raised but not lowered, because that could be a mass removal.
    Loosen,
    Exact,
}

pub fn limits(stream: &Description) -> Limits {
    Limits { max_messages: stream.limit("max_msgs"), max_bytes: stream.limit("max_bytes") }
}

pub fn retention(stream: &Description) -> Retention {
    Retention { limits: limits(stream), max_age: stream.limit("max_age") }
}

/// Whether a mirror's limits remove only what the source has removed. That is certain if the source has no holes. One
/// with a limit per subject always has some, and its mirror removes the same ones.
pub fn may_evict(source: &Description) -> bool {
    let replaces = source.limit("max_msgs_per_subject").is_some() && !source.is_queue();
    source.state.holes() == 0 || replaces && source.text("discard") != "new"
}

/// The configuration of a new mirror.
pub fn initial(
    stream: &str,
    subjects: &Subjects,
    source: &Description,
    replicas: u64,
    overrides: &Overrides,
) -> Config {
    let mut config = base(stream, subjects, source, replicas);
    config.insert("retention".to_owned(), retention_policy(source).into());
    config.extend(followed(source, overrides));
    config.extend(overrides.get("num_replicas").map(|replicas| ("num_replicas".to_owned(), json!(replicas))));
    // NATS allows it only with one replica.
    if source.text("persist_mode") == "async" && config.get("num_replicas") == Some(&1.into()) {
        config.insert("persist_mode".to_owned(), "async".into());
    }
    set_discard(&mut config, source);
    config
}

/// The configuration of a mirror that keeps the messages of `original`, and lets none of them expire.
pub fn kept(stream: &str, subjects: &Subjects, original: &Description) -> Config {
    let mut config = base(stream, subjects, original, original.replicas());
    config.extend(["max_bytes", "compression"].iter().filter_map(|key| entry(&original.config, key)));
    config
}

fn base(stream: &str, subjects: &Subjects, source: &Description, replicas: u64) -> Config {
    let external = json!({ "api": subjects.origin(), "deliver": subjects.inbox_prefix(stream) });
    let entries = [
        ("name", json!(stream)),
        ("mirror", json!({ "name": stream, "external": external })),
        ("storage", json!(storage(source))),
        ("num_replicas", json!(replicas)),
    ];
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// A setting that NATS cannot update, and in which the mirror differs.
pub fn fixed_difference(mirror: &Description, source: &Description) -> Option<&'static str> {
    let differences = [("storage", storage(source)), ("retention", retention_policy(source))];
    differences.into_iter().find(|(key, wanted)| mirror.text(key) != *wanted).map(|(key, _)| key)
}

/// The mirror's next configuration.
pub fn updated(mirror: &Description, source: &Description, overrides: &Overrides, stage: Stage) -> Config {
    let mut wanted = followed(source, overrides);
    for key in LIMITS.into_iter().filter(|_| stage == Stage::Loosen) {
        let source_limit = wanted.remove(key).and_then(|limit| limit.as_u64()).filter(|limit| *limit > 0);
        let looser = source_limit.zip(mirror.limit(key)).map(|(one, other)| one.max(other));
        wanted.extend(looser.map(|limit| (key.to_owned(), limit.into())));
    }
    // A cluster removes it from every mirror.
    if mirror.is_clustered {
        wanted.remove("duplicate_window");
    }
    // NATS cannot turn it off.
    wanted.extend(entry(&mirror.config, "allow_msg_ttl"));
    let mut config = mirror.config.clone();
    config.retain(|key, _| !LIMITS.contains(&key.as_str()) && !OTHERS.contains(&key.as_str()));
    config.extend(wanted);
    set_discard(&mut config, source);
    config
}

/// Gives a configuration the limits that a stream has now.
pub fn keep_limits(config: &mut Config, stream: &Description) {
    config.retain(|key, _| !LIMITS.contains(&key.as_str()));
    config.extend(LIMITS.iter().filter_map(|key| entry(&stream.config, key)));
}

/// The first followed setting in which two configurations differ.
pub fn difference(one: &Config, other: &Config) -> Option<&'static str> {
    LIMITS.into_iter().chain(OTHERS).find(|key| entry(one, key) != entry(other, key))
}

fn followed(source: &Description, overrides: &Overrides) -> Config {
    let mut config: Config = LIMITS.iter().chain(&OTHERS).filter_map(|key| entry(&source.config, key)).collect();
    // A finished job may still be in the mirror, where it would displace an older one that is unfinished.
    let refuses = source.config.get("discard_new_per_subject") == Some(&Value::Bool(true));
    if (source.is_queue() || refuses) && source.limit("max_msgs_per_subject") > Some(1) {
        config.remove("max_msgs_per_subject");
    }
    let overridden = overrides.iter().filter(|(key, _)| OTHERS.contains(key));
    config.extend(overridden.map(|(key, value)| ((*key).to_owned(), json!(value))));
    config
}

/// A full mirror must evict. If a replicated one refused a message, it would store all later ones a sequence too low.
fn set_discard(config: &mut Config, source: &Description) {
    let is_limited = ["max_msgs", "max_bytes"].iter().any(|key| entry(config, key).is_some());
    let discard = if source.text("discard") == "new" && !is_limited { "new" } else { "old" };
    config.insert("discard".to_owned(), discard.into());
}

/// A mirror with interest retention would drop each message that no consumer wants yet.
fn retention_policy(source: &Description) -> &'static str {
    if source.text("retention") == "workqueue" { "workqueue" } else { "limits" }
}

fn storage(source: &Description) -> &'static str {
    if source.text("storage") == "memory" { "memory" } else { "file" }
}

/// A setting, unless it has its default.
fn entry(config: &Config, key: &str) -> Option<(String, Value)> {
    let value = config.get(key)?;
    let value = if key == "metadata" { application_metadata(value) } else { value.clone() };
    let is_default = is_unset(&value) || key == "compression" && value == "none";
    (!is_default).then(|| (key.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;

    fn stream(config: Value) -> Description {
        Description { config: config.as_object().unwrap().clone(), ..Description::default() }
    }

    fn mirror_of(source: &Description) -> Description {
        let key = SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        stream(initial("S", &Subjects::new(key, key), source, 3, &Overrides::new()).into())
    }

    #[test]
    fn a_mirror_takes_nothing_that_captures_publishes_or_refuses() {
        let source = stream(json!({
            "subjects": [">"], "republish": {"dest": "$JS.API.>"}, "sources": [{"name": "X"}], "unknown": 1,
            "sealed": true, "deny_delete": true, "retention": "interest", "discard": "new", "max_msgs": 5,
            "max_msgs_per_subject": 3, "metadata": {"_nats.ver": "2", "owner": "a"},
        }));
        let mut config = mirror_of(&source).config;
        assert_eq!(config.remove("mirror").unwrap()["name"], "S");
        let expected = json!({
            "name": "S", "num_replicas": 3, "storage": "file", "retention": "limits", "discard": "old", "max_msgs": 5,
            "metadata": {"owner": "a"},
        });
        assert_eq!(Value::from(config), expected);
    }

    #[test]
    fn limits_are_raised_at_once_and_lowered_later() {
        let mirror = mirror_of(&stream(json!({"max_msgs": 100, "max_bytes": 1000, "max_age": 50})));
        let source = stream(json!({"max_msgs": 10, "max_bytes": 2000, "max_age": 0, "max_msg_size": 8}));
        let limits = |stage| {
            let updated = stream(updated(&mirror, &source, &Overrides::new(), stage).into());
            ["max_msgs", "max_bytes", "max_age", "max_msg_size"].map(|key| updated.limit(key))
        };
        assert_eq!(limits(Stage::Loosen), [Some(100), Some(2000), None, None]);
        assert_eq!(limits(Stage::Exact), [Some(10), Some(2000), None, Some(8)]);
        assert_eq!(difference(&updated(&mirror, &mirror, &Overrides::new(), Stage::Exact), &mirror.config), None);
    }
}
