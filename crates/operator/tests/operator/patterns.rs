//! Resources that select streams, buckets and nodes by pattern.

use std::sync::Arc;

use rhio_operator::api::{Kind, MatchCounts, ReplicationStatus, Resource, State};
use rhio_operator::plan::admission::{Standing, accepted, admit};
use rhio_operator::plan::config;
use rhio_operator::plan::credentials::Credentials;
use rhio_operator::report::history::READY;
use rhio_operator::report::replication::{Context, assigned};
use serde_json::{Value, json};

use crate::support::{PEER, members, resource, service, stream};

fn rendered(resources: &[Arc<Resource>]) -> Value {
    let members = members(resources);
    assert_eq!(members.iter().find_map(|member| member.refusal.as_ref()), None);
    let text = config::render(&service().configuration, accepted(&members), &Credentials::default(), "1").text;
    rhio_config::validate(&text).unwrap();
    serde_json::from_str(&text).unwrap()
}

#[test]
fn every_field_reaches_the_configuration() {
    let published =
        json!({"streams": [{"name": "o", "match": "o*", "exclude": ["o1"]}], "allow": ["berlin"], "consumers": ["*"]});
    let whole = json!({"match": "*", "maxStreams": 9, "create": {"num_replicas": 3}, "strictOrder": true});
    let bucket = json!({"remoteBucket": "c*", "localBucket": "{node}-{bucket}", "create": true});
    let config = rendered(&[
        resource(Kind::Stream, "a", 0, published),
        resource(Kind::Store, "b", 0, json!({"buckets": ["cam-*"]})),
        resource(Kind::StreamSubscription, "c", 0, json!({"node": "berlin", "paused": true, "streams": [whole]})),
        resource(Kind::StoreSubscription, "d", 0, json!({"node": "Edge-*", "buckets": [bucket]})),
    ]);
    let publish = json!({
        "streams": [{"name": "o", "match": "o*", "exclude": ["o1"], "allow": ["berlin"], "consumers": ["*"]}],
        "s3_buckets": [{"bucket": "cam-*"}],
        "nats_subjects": [],
    });
    let subscribe = json!({
        "streams": [{
            "public_key": PEER, "match": "*", "max_streams": 9, "create": {"num_replicas": 3}, "strict_order": true,
            "paused": true,
        }],
        "s3_buckets": [{"node": "Edge-*", "remote_bucket": "c*", "local_bucket": "{node}-{bucket}", "create": true}],
        "nats_subjects": [],
    });
    assert_eq!(config["publish"], publish);
    assert_eq!(config["subscribe"], subscribe);
}

#[test]
fn a_subscription_with_mirror_needs_the_leaf_endpoint() {
    let streams = json!([{"match": "*", "mirror": true}]);
    let resources = vec![
        resource(Kind::Stream, "a", 0, json!({"streams": streams})),
        resource(Kind::StreamSubscription, "b", 0, json!({"node": "berlin", "streams": streams})),
    ];
    let refusals: Vec<_> = members(&resources).into_iter().filter_map(|member| member.refusal).collect();
    assert!(matches!(&refusals[..], [only] if only.message.contains("leaf_endpoint")), "{refusals:?}");

    let mut service = service().configuration;
    service.nats.leaf_endpoint = Some("nats:7422".into());
    let members = admit(&service, resources, &[], |_| Standing::default());
    let text = config::render(&service, accepted(&members), &Credentials::default(), "1").text;
    rhio_config::validate(&text).unwrap();
    let config: Value = serde_json::from_str(&text).unwrap();
    assert_eq!([&config["publish"]["streams"][0]["mirror"], &config["subscribe"]["streams"][0]["mirror"]], [true; 2]);
}

#[test]
fn an_older_image_gets_no_new_key() {
    assert!(!rendered(&[stream("a", 0, &["s"])]).to_string().contains("streams"));
}

#[test]
fn a_refusal_names_the_field() {
    let overriding = json!({"node": "berlin", "streams": [{"match": "a", "extraConfig": {"node": "*"}}]});
    for (kind, spec, start) in [
        (Kind::Stream, json!({}), "set spec.streamName"),
        (Kind::Stream, json!({"streamName": "S", "streams": []}), "set spec.streamName"),
        (Kind::Stream, json!({"streams": [{"match": "RHIO"}]}), "spec.streams[0], match: "),
        (
            Kind::Stream,
            json!({"streamName": "S", "subjects": ["s"], "streams": [{"match": "s.>"}]}),
            "spec.streams[0], match: ",
        ),
        (Kind::StreamSubscription, json!({"node": "berlin"}), "set spec.subscriptions"),
        (Kind::StreamSubscription, json!({"node": "a.*", "streams": [{"match": "*"}]}), "spec.node: "),
        (Kind::StreamSubscription, json!({"publicKey": "*", "streams": []}), "spec.publicKey: "),
        (Kind::StreamSubscription, overriding, "spec.streams[0].extraConfig.node: "),
    ] {
        let message = members(&[resource(kind, "a", 0, spec)]).remove(0).refusal.unwrap().message;
        assert!(message.starts_with(start), "{message}");
    }
}

/// Whether two resources conflict. Whichever of them runs has to win.
fn conflict(kind: Kind, one: &Value, other: &Value) -> bool {
    let resources = vec![resource(kind, "a", 0, one.clone()), resource(kind, "b", 0, other.clone())];
    let verdicts = [0, 1].map(|running| {
        let standing =
            |it: &Resource| Standing { is_running: it.name == resources[running].name, ..Standing::default() };
        let members = admit(&service().configuration, resources.clone(), &[], standing);
        assert_eq!(members[running].refusal, None);
        let new = &members[1 - running];
        assert_eq!(new.rival, new.refusal.as_ref().map(|_| resources[running].to_string()));
        new.refusal.is_some()
    });
    assert_eq!(verdicts[0], verdicts[1]);
    verdicts[0]
}

#[test]
fn a_pattern_cannot_publish_what_another_resource_does() {
    let whole = |pattern: &str| json!({"streams": [{"match": pattern}], "allow": ["berlin"]});
    let rest = json!({"streams": [{"match": "*", "exclude": ["pay-*"]}]});
    assert!(conflict(Kind::Stream, &rest, &whole("orders")));
    assert!(conflict(Kind::Stream, &whole("a*"), &whole("*b")));
    assert!(conflict(Kind::Stream, &rest, &json!({"streamName": "S", "subjects": [">"]})));
    assert!(!conflict(Kind::Stream, &rest, &whole("pay-eu-*")));
    assert!(!conflict(Kind::Stream, &rest, &json!({"streamName": "S", "subjects": ["s.a"]})));

    let buckets = |name: &str| json!({"buckets": [name]});
    assert!(conflict(Kind::Store, &buckets("cam-*"), &buckets("cam-private")));
    assert!(!conflict(Kind::Store, &buckets("cam-*"), &buckets("scans-*")));
}

#[test]
fn a_pattern_shares_no_destination_with_another_resource() {
    let site = |node: &str| json!({"node": node, "streams": [{"match": "*"}]});
    let subject = json!({"publicKey": PEER, "subscriptions": [{"subject": "s.a", "stream": "S"}]});
    assert!(conflict(Kind::StreamSubscription, &site("b*"), &subject));
    assert!(!conflict(Kind::StreamSubscription, &site("edge-*"), &site("berlin")));

    let into = |node: &str, remote: &str, local: &str, prefix: &str| json!({"node": node, "buckets": [{"remoteBucket": remote, "localBucket": local, "localPrefix": prefix}]});
    let edges = into("edge-*", "scans", "archive", "{node}/");
    assert!(conflict(Kind::StoreSubscription, &edges, &into("berlin", "a*", "{bucket}", "")));
    assert!(conflict(Kind::StoreSubscription, &edges, &into("berlin", "b", "archive", "edge-1/b/")));
    assert!(!conflict(Kind::StoreSubscription, &edges, &into("berlin", "b", "archive", "berlin/")));
    assert!(!conflict(Kind::StoreSubscription, &edges, &into("berlin", "c*", "{bucket}", "")));
}

fn status(resource: Arc<Resource>, pattern: &Value, subscriptions: &[Value]) -> ReplicationStatus {
    let response = json!({
        "config_revision": "1", "public_key": "key", "health": {"status": "Running", "problems": []},
        "publications": [], "subscriptions": subscriptions, "patterns": [pattern],
    });
    let report = serde_json::from_value(response).unwrap();
    let context = Context { service: "site", revision: Ok("1"), report: Ok(&report) };
    assigned(&members(&[resource])[0], context, &ReplicationStatus::default())
}

#[test]
fn a_pattern_that_awaits_a_move_is_not_degraded() {
    let spec = json!({"node": "berlin", "streams": [{"match": "*"}]});
    let pattern = json!({
        "name": "*", "section": "subscribe.streams", "selects": "*", "node": PEER,
        "is_current": true, "awaits_move": true, "matches": [],
    });
    assert_eq!(
        status(resource(Kind::StreamSubscription, "a", 0, spec), &pattern, &[]).summary.state,
        Some(State::Active)
    );
}

#[test]
fn the_state_follows_the_matches_and_their_entries() {
    let spec = json!({"node": "berlin", "streams": [{"match": "*"}]});
    for (states, code, state, reason) in [
        (vec!["active", "starting", "skipped", "gone"], None, State::Active, "Replicating"),
        (vec!["starting"], None, State::Pending, "Starting"),
        (vec!["paused"], None, State::Paused, "Paused"),
        (vec!["active", "waiting"], None, State::Degraded, "StreamFull"),
        (vec!["waiting"], None, State::Waiting, "StreamFull"),
        (vec!["active", "refused"], None, State::Degraded, "PatternRefused"),
        (vec!["refused"], None, State::Waiting, "PatternRefused"),
        (vec!["skipped"], None, State::Degraded, "NoMatches"),
        (vec![], None, State::Pending, "Starting"),
        (vec![], Some("nats-timeout"), State::Waiting, "NatsTimeout"),
        (vec!["active"], Some("nats-timeout"), State::Degraded, "NatsTimeout"),
    ] {
        let has_entry = |state: &str| !["skipped", "refused", "gone"].contains(&state);
        let matches =
            states.iter().map(|it| json!({"source": it, "state": if has_entry(it) { "matched" } else { it }}));
        let pattern = json!({
            "name": "*", "section": "subscribe.streams", "selects": "*", "node": PEER,
            "is_current": code.is_none() && !states.is_empty(),
            "code": code, "error": code, "matches": Value::from_iter(matches),
        });
        let entries = states.iter().filter(|it| has_entry(it)).map(|state| {
            let code = (*state == "waiting").then_some("stream-full");
            json!({
                "pattern": "*", "name": ">", "stream": state, "author": PEER, "state": state, "lag": {},
                "code": code, "waits_for": code,
            })
        });
        let resource = resource(Kind::StreamSubscription, "a", 0, spec.clone());
        let summary = status(resource, &pattern, &Vec::from_iter(entries)).summary;
        assert_eq!(summary.state, Some(state), "{states:?}");
        assert_eq!(summary.condition(READY).unwrap().reason.as_deref(), Some(reason), "{states:?}");
    }
}

#[test]
fn the_lag_covers_only_its_own_entries_among_patterns_of_one_name() {
    let bucket = json!({"remoteBucket": "scans", "localBucket": "archive", "localPrefix": "{node}/"});
    let resource = resource(Kind::StoreSubscription, "a", 0, json!({"node": "edge-*", "buckets": [bucket]}));
    let matched = json!({"source": "scans", "state": "matched"});
    let pattern = json!({
        "name": "edge-*", "section": "subscribe.s3_buckets", "selects": "scans", "node": "edge-*", "is_current": true,
        "matches": [matched, matched],
    });
    let entry = |node: &str, bucket: &str, lag: u64| {
        json!({
            "pattern": "edge-*", "name": "scans", "bucket": bucket, "local_prefix": format!("{node}/"),
            "author": format!("key of {node}"), "author_name": node, "state": "active", "lag": {"objects": lag},
        })
    };
    let entries = [entry("edge-1", "archive", 1), entry("edge-2", "archive", 2), entry("edge-1", "other", 4)];
    let status = status(resource, &pattern, &entries);
    assert_eq!(status.summary.lag, Some(3));
    assert_eq!(status.buckets.unwrap()[0].matches, Some(MatchCounts { matched: 2, skipped: 0, refused: 0, gone: 0 }));
}
