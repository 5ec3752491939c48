//! Derives the configuration of a paused standby copy from that of the source site's consumer, which is untrusted input.
//!
//! rhio moves such a copy along with the source's ack floor, so that applications can *move* to this site. It marks the
//! consumers that it controls with a pause until the year 2200 (`is_standby`).

use std::time::SystemTime;

use anyhow::{Context as _, Result, ensure};
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use rhio_nats::consumers::{self, ConsumerSnapshot};
use serde_json::{Map, Value};

pub type Config = Map<String, Value>;

/// Prefixes of the subjects of NATS and rhio, to which no push consumer may deliver.
const RESERVED_TARGETS: [&str; 4] = ["$", "rhio.", "rhio-deltas.", "rhio-index."];

/// The settings that are copied and kept up to date.
const COPIED: &[&str] = &[
    "ack_policy",
    "ack_wait",
    "backoff",
    "deliver_group",
    "deliver_policy",
    "deliver_subject",
    "description",
    "filter_subject",
    "filter_subjects",
    "flow_control",
    "headers_only",
    "idle_heartbeat",
    "inactive_threshold",
    "max_ack_pending",
    "max_batch",
    "max_bytes",
    "max_deliver",
    "max_expires",
    "max_waiting",
    "mem_storage",
    "metadata",
    "priority_groups",
    "priority_policy",
    "priority_timeout",
    "rate_limit_bps",
    "replay_policy",
    "sample_freq",
];

/// The settings that need not be equal at both sites.
const SITE_SPECIFIC: &[&str] = &["durable_name", "name", "num_replicas", "pause_until"];

/// The copied settings, without the server's own metadata.
pub fn portable(config: &Config) -> Config {
    let mut config = config.clone();
    config.retain(|key, _| COPIED.contains(&key.as_str()));
    if let Some(Value::Object(mut metadata)) = config.remove("metadata") {
        metadata.retain(|key, _| !key.starts_with("_nats."));
        if !metadata.is_empty() {
            config.insert("metadata".to_owned(), Value::Object(metadata));
        }
    }
    config
}

/// The first setting in which the `local` consumer differs from the `source`'s, whose copy should be as `wanted`. That
/// includes those that rhio does not know.
pub fn differing_setting(source: &Config, wanted: &Config, local: &Config) -> Option<String> {
    let comparable = |copied: &Config, others: &Config| {
        let mut config = others.clone();
        config.retain(|key, _| !COPIED.contains(&key.as_str()) && !SITE_SPECIFIC.contains(&key.as_str()));
        config.extend(portable(copied));
        config.retain(|_, value| !is_zero(value));
        config
    };
    let expected = comparable(wanted, source);
    let found = comparable(local, local);
    expected.keys().chain(found.keys()).find(|key| expected.get(*key) != found.get(*key)).cloned()
}

/// Whether a value means the same as an absent one.
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

/// Whether a copy needs an update to be as `wanted`, in a stream with this number of `replicas`.
pub fn is_outdated(local: &Config, wanted: &Config, replicas: u64) -> bool {
    let replicas_of =
        |it: &Config| it.get("num_replicas").and_then(Value::as_u64).filter(|n| *n > 0).unwrap_or(replicas);
    portable(local) != portable(wanted) || replicas_of(local) != replicas_of(wanted)
}

/// The sorted filters; empty for all subjects.
pub fn filters(config: &Config) -> Result<Vec<Filter>> {
    let mut filters = consumers::filters(config).context("it has an invalid filter")?;
    filters.sort();
    Ok(filters)
}

/// A warning if an operator has paused the consumer, because a move does not keep that pause.
pub fn pause_warning(consumer: &ConsumerSnapshot) -> Option<String> {
    let until = paused_until(consumer)?;
    Some(format!(
        "consumer '{}' was paused until {until}; a move drops that pause, so pause it again after the promotion",
        consumer.name
    ))
}

/// The end of an operator's pause.
pub fn paused_until(consumer: &ConsumerSnapshot) -> Option<&str> {
    let until = consumer.config.get("pause_until")?.as_str()?;
    (!consumer.is_standby && rhio_dates::parse_rfc3339(until)? > SystemTime::now()).then_some(until)
}

/// The subject to which a push consumer delivers.
pub fn target(config: &Config) -> Option<&str> {
    config.get("deliver_subject")?.as_str()
}

/// Whether it is durable and starts at the end of the stream. NATS cannot reset such a consumer to the source's ack
/// floor, so it has no standby copy, but it can be created during a move.
pub fn starts_at_end(config: &Config) -> bool {
    config.contains_key("durable_name") && config.get("deliver_policy").is_some_and(|policy| policy == "new")
}

/// Fails if NATS would refuse to reset the consumer, or would not keep it.
pub fn check_movable(config: &Config) -> Result<()> {
    ensure!(config.contains_key("durable_name"), "it has no 'durable_name'");
    ensure!(config.get("deliver_policy").and_then(Value::as_str) == Some("all"), "its deliver policy is not 'all'");
    Ok(())
}

/// The configuration of the copy, in a local stream with this number of `replicas`. `map` translates the source's
/// subjects to local ones. The error explains why the consumer cannot be copied.
pub fn derive(source: &ConsumerSnapshot, subscribed: &Filter, map: &SubjectMap, replicas: u64) -> Result<Config> {
    ensure!(!consumers::is_reserved(&source.name), "its name is reserved for rhio");
    let mut config = portable(&source.config);
    let target = target(&config).unwrap_or_default();
    ensure!(!RESERVED_TARGETS.iter().any(|prefix| target.starts_with(prefix)), "it delivers to a reserved subject");
    map_filters(&mut config, subscribed, map)?;
    // With 0, NATS gives the consumer as many replicas as its stream has.
    let wanted = source.config.get("num_replicas").and_then(Value::as_u64).filter(|wanted| *wanted <= replicas);
    config.insert("num_replicas".to_owned(), wanted.unwrap_or(0).into());
    config.insert("durable_name".to_owned(), source.name.as_str().into());
    Ok(config)
}

fn map_filters(config: &mut Config, subscribed: &Filter, map: &SubjectMap) -> Result<()> {
    let mut filters = filters(config)?;
    if filters.is_empty() {
        filters.push(subscribed.clone());
    }
    let to_local = |filter: &Filter| map.filter_to_local(&filter.intersection(subscribed)?);
    let local: Vec<Value> = filters.iter().filter_map(to_local).map(|filter| Value::from(filter.as_str())).collect();
    let first = local.first().cloned().context("its filter matches no subscribed subject")?;
    if !map.is_identity() {
        config.remove("filter_subject");
        match config.remove("filter_subjects") {
            Some(_) => config.insert("filter_subjects".to_owned(), Value::Array(local)),
            None => config.insert("filter_subject".to_owned(), first),
        };
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn derived(settings: Value, local: &str) -> Result<Config> {
        let mut config: Config = serde_json::from_value(settings).unwrap();
        config.entry("deliver_policy").or_insert(json!("all"));
        let source = ConsumerSnapshot { name: "c".to_owned(), config, ..ConsumerSnapshot::default() };
        let subscribed = Filter::parse("s.>").unwrap();
        derive(&source, &subscribed, &SubjectMap::new(&subscribed, &Filter::parse(local).unwrap()).unwrap(), 1)
    }

    #[test]
    fn filters_change_only_with_a_local_subject() {
        let several = json!({ "filter_subjects": ["*.a", "t.b"] });
        assert_eq!(derived(several.clone(), "s.>").unwrap()["filter_subjects"], several["filter_subjects"]);
        assert_eq!(derived(several, "e.>").unwrap()["filter_subjects"], json!(["e.a"]));
        assert_eq!(derived(json!({}), "e.>").unwrap()["filter_subject"], "e.>");
    }

    #[test]
    fn site_specific_settings_are_left_out() {
        let source = json!({ "num_replicas": 3, "pause_until": "x", "metadata": { "_nats.ver": "2", "a": "b" } });
        let expected =
            json!({ "durable_name": "c", "deliver_policy": "all", "num_replicas": 0, "metadata": { "a": "b" } });
        assert_eq!(Value::Object(derived(source, "s.>").unwrap()), expected);
    }

    #[test]
    fn unsupported_consumers_are_refused() {
        for settings in [
            json!({ "deliver_subject": "$KV.a.b" }),
            json!({ "deliver_subject": "rhio.status" }),
            json!({ "deliver_subject": "rhio-deltas.users" }),
            json!({ "filter_subject": "t.a" }),
            json!({ "filter_subject": 7 }),
        ] {
            assert!(derived(settings.clone(), "s.>").is_err(), "{settings}");
        }
    }
}
