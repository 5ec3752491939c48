//! Compares the JSON with that of async-nats, an independent client, whose form of it also crosses links from 0.6.

use std::time::{Duration, UNIX_EPOCH};

use async_nats::jetstream::{consumer, stream};
use serde_json::{Value, json};

use super::*;

fn stream_config(more: &Value) -> Value {
    let mut config =
        json!({"name": "S", "retention": "limits", "storage": "file", "discard": "old", "num_replicas": 1});
    config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    config
}

#[test]
fn a_stream_config_is_written_as_async_nats_writes_it() {
    let unset = json!({
        "max_msgs": -1, "max_bytes": -1, "max_age": 0, "max_msg_size": -1, "compression": "none", "sealed": false,
        "allow_direct": false, "consumer_limits": {},
    });
    let set = r#"{
        "description": "d", "metadata": {"a": "b"}, "subjects": ["s.>"], "retention": "workqueue", "storage": "memory",
        "compression": "s2", "first_seq": 7, "max_bytes": 1, "max_msgs": 2, "max_msgs_per_subject": 3,
        "max_msg_size": 4, "max_consumers": 5, "max_age": 6, "discard": "new", "discard_new_per_subject": true,
        "duplicate_window": 8, "consumer_limits": {"inactive_threshold": 9}, "subject_delete_marker_ttl": 10,
        "no_ack": true, "sealed": true, "deny_delete": true, "deny_purge": true, "allow_rollup_hdrs": true,
        "allow_direct": true, "allow_msg_ttl": true, "allow_atomic": true, "allow_batched": true,
        "allow_msg_schedules": true, "allow_msg_counter": true, "subject_transform": {"src": "a", "dest": "b"},
        "republish": {"src": "a", "dest": "b", "headers_only": true}, "mirror": {"name": "M"}, "sources": [{"name": "T"}]
    }"#;
    for config in [json!({}), unset, serde_json::from_str(set).unwrap()].iter().map(stream_config) {
        let ours: StreamConfig = serde_json::from_value(config.clone()).unwrap();
        let theirs: stream::Config = serde_json::from_value(config).unwrap();
        assert_eq!(ours.other, serde_json::Map::new());
        assert_eq!(json!(ours), json!(theirs));
        assert_eq!(serde_json::from_value::<StreamConfig>(json!(theirs)).unwrap(), ours);
    }
}

#[test]
fn a_stream_config_keeps_unknown_settings() {
    let config = stream_config(&json!({"placement": {"tags": ["ssd"]}, "later": 1}));
    let written = json!(serde_json::from_value::<StreamConfig>(config.clone()).unwrap());
    assert_eq!(written["placement"], config["placement"]);
    assert_eq!(written["later"], 1);
}

#[test]
fn async_nats_reads_a_consumer_config() {
    let start_time = UNIX_EPOCH + Duration::from_nanos(1_800_000_000_000_000_001);
    let ours = ConsumerConfig {
        durable_name: Some("d".into()),
        name: Some("n".into()),
        description: Some("text".into()),
        deliver_policy: DeliverPolicy::ByStartTime { start_time },
        ack_policy: AckPolicy::None,
        ack_wait: Duration::from_nanos(1),
        max_deliver: 2,
        filter_subject: "s.>".into(),
        max_ack_pending: 3,
        headers_only: true,
        inactive_threshold: Duration::from_nanos(4),
        num_replicas: 5,
        memory_storage: true,
    };
    let by_sequence = DeliverPolicy::ByStartSequence { start_sequence: 9 };
    for ours in [ours, ConsumerConfig::default(), ConsumerConfig { deliver_policy: by_sequence, ..Default::default() }]
    {
        let mut theirs = json!(serde_json::from_value::<consumer::Config>(json!(ours)).unwrap());
        // The server's default.
        assert_eq!(theirs.as_object_mut().unwrap().remove("replay_policy"), Some(json!("instant")));
        assert_eq!(json!(ours), theirs);
    }
}

#[test]
fn an_empty_stream_has_no_times_and_a_malformed_time_is_an_error() {
    let info = |created: &str| {
        let state = json!({
            "messages": 0, "bytes": 0, "first_seq": 0, "last_seq": 0, "consumer_count": 0,
            "first_ts": "0001-01-01T00:00:00Z", "last_ts": "0001-01-01T00:00:00Z",
        });
        let info = json!({"config": stream_config(&json!({})), "created": created, "state": state});
        serde_json::from_value::<StreamInfo>(info)
    };
    let empty = info("1970-01-01T01:00:01.000000002+01:00").unwrap();
    assert_eq!(unix_nanos(empty.created), 1_000_000_002);
    assert_eq!(unix_nanos(empty.state.first_timestamp), 0);
    assert!(info("yesterday").is_err());
}
