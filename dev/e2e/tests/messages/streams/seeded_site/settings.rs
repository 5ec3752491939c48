//! The fields of JetStream's configuration in NATS 2.15, and the values that the generator draws for them.
//!
//! In a value, `SELF` stands for the stream, `ORIGIN` for one that it reads, `TARGET` for one that captures what it
//! republishes, and `CONSUMER` for the consumer. Durations are in nanoseconds, and none expires data during a test.

use common::dice::Dice;
use serde_json::{Value, json};

pub const STREAM_FIELDS: &str = "name description subjects retention max_consumers max_msgs max_bytes max_age \
    max_msgs_per_subject max_msg_size discard storage num_replicas no_ack duplicate_window placement mirror sources \
    compression first_seq subject_transform republish allow_direct mirror_direct discard_new_per_subject sealed \
    deny_delete deny_purge allow_rollup_hdrs consumer_limits allow_msg_ttl subject_delete_marker_ttl allow_msg_counter \
    allow_atomic allow_msg_schedules persist_mode allow_batched metadata";

pub const CONSUMER_FIELDS: &str = "durable_name name description deliver_policy opt_start_seq opt_start_time \
    ack_policy ack_wait max_deliver backoff filter_subject filter_subjects replay_policy rate_limit_bps sample_freq \
    max_waiting max_ack_pending flow_control headers_only max_batch max_expires max_bytes deliver_subject \
    deliver_group idle_heartbeat inactive_threshold num_replicas mem_storage direct sourcing metadata pause_until \
    priority_groups priority_policy priority_timeout";

pub const ORDINARY_STREAMS: &[&str] = &[
    r#"{"description": "orders"}"#,
    r#"{"subjects": ["SELF.c", "SELF.b", "SELF.a"]}"#,
    r#"{"max_msgs": 12}"#,
    r#"{"max_bytes": 1048576}"#,
    r#"{"max_age": 86400000000000}"#,
    r#"{"max_msgs_per_subject": 4}"#,
    r#"{"max_msg_size": 2048}"#,
    r#"{"discard": "new"}"#,
    r#"{"storage": "memory"}"#,
    r#"{"num_replicas": 1}"#,
    r#"{"duplicate_window": 600000000000}"#,
    r#"{"compression": "s2"}"#,
    r#"{"allow_direct": true}"#,
    r#"{"deny_delete": true}"#,
    r#"{"deny_purge": true}"#,
    r#"{"allow_rollup_hdrs": true}"#,
    r#"{"consumer_limits": {"inactive_threshold": 7200000000000, "max_ack_pending": 500}}"#,
    r#"{"allow_msg_ttl": true}"#,
    r#"{"allow_atomic": true}"#,
    r#"{"allow_batched": true}"#,
    r#"{"metadata": {"team": "billing"}}"#,
];

/// `sealed` is among the changes, because only an update can set it.
pub const UNUSUAL_STREAMS: &[&str] = &[
    r#"{"retention": "workqueue"}"#,
    r#"{"retention": "interest"}"#,
    r#"{"max_consumers": 5}"#,
    r#"{"no_ack": true}"#,
    r#"{"placement": {"tags": ["ssd"]}}"#,
    r#"{"subjects": [], "mirror": {"name": "ORIGIN"}, "mirror_direct": true}"#,
    r#"{"subjects": [], "sources": [{"name": "ORIGIN"}]}"#,
    r#"{"sources": [{"name": "ORIGIN"}]}"#,
    r#"{"first_seq": 1000}"#,
    r#"{"subject_transform": {"src": "SELF.a", "dest": "SELF.renamed"}}"#,
    r#"{"republish": {"src": "SELF.>", "dest": "TARGET.>"}}"#,
    r#"{"discard": "new", "max_msgs_per_subject": 6, "discard_new_per_subject": true}"#,
    r#"{"allow_msg_ttl": true, "allow_rollup_hdrs": true, "subject_delete_marker_ttl": 3600000000000}"#,
    r#"{"allow_msg_counter": true}"#,
    r#"{"allow_rollup_hdrs": true, "allow_msg_schedules": true}"#,
    r#"{"persist_mode": "async"}"#,
];

pub const KV_BUCKETS: &[&str] = &[
    r#"{"description": "settings"}"#,
    r#"{"max_msgs_per_subject": 5}"#,
    r#"{"max_age": 86400000000000}"#,
    r#"{"max_bytes": 1048576}"#,
    r#"{"max_msg_size": 2048}"#,
    r#"{"storage": "memory"}"#,
    r#"{"compression": "s2"}"#,
    r#"{"allow_msg_ttl": true, "subject_delete_marker_ttl": 3600000000000}"#,
];

pub const OBJECT_STORES: &[&str] = &[
    r#"{"description": "invoices"}"#,
    r#"{"max_age": 86400000000000}"#,
    r#"{"max_bytes": 1048576}"#,
    r#"{"compression": "s2"}"#,
];

pub const ORDINARY_CONSUMERS: &[&str] = &[
    r#"{"name": "CONSUMER"}"#,
    r#"{"description": "billing"}"#,
    r#"{"ack_policy": "all"}"#,
    r#"{"ack_policy": "none"}"#,
    r#"{"ack_wait": 600000000000}"#,
    r#"{"max_deliver": 5}"#,
    r#"{"backoff": [600000000000, 1200000000000]}"#,
    r#"{"filter_subject": "SELF.a"}"#,
    r#"{"filter_subjects": ["SELF.c", "SELF.b"]}"#,
    r#"{"sample_freq": "50%"}"#,
    r#"{"max_waiting": 16}"#,
    r#"{"max_ack_pending": 3}"#,
    r#"{"headers_only": true}"#,
    r#"{"max_batch": 10}"#,
    r#"{"max_expires": 600000000000}"#,
    r#"{"max_bytes": 65536}"#,
    r#"{"deliver_subject": "push.CONSUMER", "deliver_group": "workers"}"#,
    r#"{"deliver_subject": "push.CONSUMER", "rate_limit_bps": 100000000}"#,
    r#"{"deliver_subject": "push.CONSUMER", "idle_heartbeat": 5000000000, "flow_control": true}"#,
    r#"{"inactive_threshold": 3600000000000}"#,
    r#"{"num_replicas": 1}"#,
    r#"{"mem_storage": true}"#,
    r#"{"metadata": {"team": "billing"}}"#,
    r#"{"priority_groups": ["jobs"], "priority_policy": "overflow"}"#,
    r#"{"priority_groups": ["jobs"], "priority_policy": "pinned_client", "priority_timeout": 600000000000}"#,
];

pub const UNUSUAL_CONSUMERS: &[&str] = &[
    r#"{"deliver_policy": "new"}"#,
    r#"{"deliver_policy": "last"}"#,
    r#"{"deliver_policy": "last_per_subject", "filter_subject": "SELF.*"}"#,
    r#"{"deliver_policy": "by_start_sequence", "opt_start_seq": 2}"#,
    r#"{"deliver_policy": "by_start_time", "opt_start_time": "2020-01-01T00:00:00Z"}"#,
    r#"{"replay_policy": "original"}"#,
    r#"{"pause_until": "2100-01-01T00:00:00Z"}"#,
    r#"{"ack_policy": "flow_control", "deliver_subject": "push.CONSUMER"}"#,
];

/// These end with their client, so they neither move nor prevent a move.
pub const EPHEMERAL_CONSUMERS: &[&str] = &[
    r#"{"name": "CONSUMER", "inactive_threshold": 3600000000000}"#,
    r#"{"deliver_subject": "push.CONSUMER", "ack_policy": "explicit", "direct": true, "sourcing": true}"#,
];

/// NATS rejects the first field together with any of the others.
const CONFLICTS: &[(&str, &str)] = &[
    ("deny_purge", "allow_rollup_hdrs"),
    ("allow_msg_counter", "discard allow_msg_ttl"),
    ("allow_msg_schedules", "discard"),
    ("persist_mode", "storage allow_atomic"),
    ("mirror", "allow_atomic allow_batched"),
    ("filter_subject", "filter_subjects"),
    ("deliver_subject", "ack_policy max_waiting max_batch max_expires max_bytes priority_groups"),
];

pub fn parse(settings: &str) -> Value {
    serde_json::from_str(settings).unwrap()
}

pub fn fields(settings: &Value) -> impl Iterator<Item = &str> {
    settings.as_object().unwrap().keys().map(String::as_str)
}

pub fn merge(mut base: Value, settings: &Value) -> Value {
    for field in fields(settings) {
        base[field] = settings[field].clone();
    }
    base
}

fn are_compatible(one: &Value, other: &Value) -> bool {
    let excludes = |left: &Value, right: &Value| {
        let mut conflicts = CONFLICTS.iter().filter(|conflict| left.get(conflict.0).is_some());
        conflicts.any(|conflict| conflict.1.split(' ').any(|field| right.get(field).is_some()))
    };
    fields(one).all(|field| other.get(field).is_none()) && !excludes(one, other) && !excludes(other, one)
}

pub fn shuffled(dice: &mut Dice, choices: &[&str]) -> Vec<Value> {
    let mut all: Vec<_> = choices.iter().copied().map(parse).collect();
    for last in 1..all.len() {
        all.swap(last, dice.draw(last as u64 + 1) as usize);
    }
    all
}

/// Uses every choice once, in valid combinations of about `size` fields.
pub fn combinations(dice: &mut Dice, choices: &[&str], size: usize) -> Vec<Value> {
    let mut combinations: Vec<Value> = Vec::new();
    for choice in shuffled(dice, choices) {
        match combinations.iter_mut().find(|one| fields(one).count() < size && are_compatible(one, &choice)) {
            Some(combination) => *combination = merge(combination.take(), &choice),
            None => combinations.push(choice),
        }
    }
    combinations
}

/// Adds one compatible choice, half of the time.
pub fn vary(dice: &mut Dice, settings: Value, choices: &[&str]) -> Value {
    let choice = shuffled(dice, choices).into_iter().find(|choice| are_compatible(&settings, choice));
    let choice = choice.filter(|_| dice.draw(2) == 0);
    merge(settings, &choice.unwrap_or_else(|| json!({})))
}
