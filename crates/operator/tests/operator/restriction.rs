//! What applies while a service is invalid or lacks a Secret.

use std::sync::Arc;

use kube::core::DynamicObject;
use rhio_operator::api::{Kind, Resource, ServiceSpec};
use rhio_operator::plan::admission::{Member, accepted};
use rhio_operator::plan::config;
use rhio_operator::plan::credentials::{Credentials, Purpose};
use rhio_operator::plan::restriction::Restriction;
use rhio_operator::plan::workload::Workload;
use serde_json::{Value, json};

use crate::support::{PEER, members, resource, service_spec, stream};

const OTHER: &str = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";

fn site(settings: &Value) -> Arc<Resource> {
    let mut spec = service_spec();
    spec["configuration"].as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    resource(Kind::Service, "site", 0, spec)
}

fn object(site: &Resource, build: impl FnOnce(&Workload<'_>) -> Value) -> DynamicObject {
    serde_json::from_value(build(&Workload::new(site, &site.spec().unwrap(), Some("rhio")).unwrap())).unwrap()
}

/// The ConfigMap of a valid service with a NATS login.
fn applied(settings: &Value, resources: &[Arc<Resource>]) -> DynamicObject {
    let site = site(settings);
    let mut credentials = Credentials::default();
    credentials.add(Purpose::NatsLogin, "nats", &[("token".into(), "secret".into())].into()).unwrap();
    let settings = site.spec::<ServiceSpec>().unwrap().configuration;
    let text = config::render(&settings, accepted(&members(resources)), &credentials, "1").text;
    object(&site, |workload| workload.config_map(&text))
}

fn content(config_map: &DynamicObject) -> Value {
    serde_json::from_str(config_map.data["data"]["config.yaml"].as_str().unwrap()).unwrap()
}

/// The configuration after a restriction, which must be valid, keep the login and need no second patch.
fn restricted(before: &DynamicObject, settings: &Value, resources: &[Arc<Resource>]) -> Value {
    let site = site(settings);
    let plan = Restriction::new(&site);
    let members: Vec<_> = resources.iter().cloned().map(Member::new).collect();
    let Some(data) = plan.config_map(before, &members) else { return content(before) };
    let after = DynamicObject { data, ..before.clone() };
    assert_eq!(plan.config_map(&after, &members), None);
    assert_ne!(plan.revision(&after).unwrap(), plan.revision(before).unwrap());
    let mut config = content(&after);
    assert_eq!(config.as_object_mut().unwrap().remove("nats").unwrap(), content(before)["nats"]);
    rhio_config::validate(&config.to_string()).unwrap();
    config
}

fn publication(allow: &Value) -> Arc<Resource> {
    let mut spec = json!({"streamName": "S", "subjects": ["s.>"]});
    if !allow.is_null() {
        spec["allow"] = allow.clone();
    }
    resource(Kind::Stream, "p", 0, spec)
}

fn subscription(paused: bool) -> Arc<Resource> {
    let spec = json!({"node": "berlin", "paused": paused, "subscriptions": [{"subject": "m", "stream": "M"}]});
    resource(Kind::StreamSubscription, "s", 0, spec)
}

#[test]
fn removals_apply_while_the_service_is_invalid_or_malformed() {
    let bucket = |prefix| resource(Kind::Store, "b", 0, json!({"buckets": ["own"], "prefix": prefix}));
    let all = [stream("a", 0, &["s.a", "s.b"]), bucket("a/"), subscription(false)];
    let before = applied(&json!({"access": "open"}), &all);
    let nothing = json!({"nats_subjects": [], "s3_buckets": []});
    for nats in [json!({"endpoint": "nats://other", "credentialsSecret": "gone"}), json!({"endpoint": "?"}), json!(5)] {
        assert_eq!(restricted(&before, &json!({"nats": nats, "access": "open"}), &all), content(&before));

        let config = restricted(&before, &json!({"nats": nats, "nodes": []}), &all);
        assert_eq!([&config["nodes"], &config["access"], &config["subscribe"]], [&json!([]), &Value::Null, &nothing]);
        assert_eq!(config["publish"], content(&before)["publish"]);

        let edited = [stream("a", 0, &["s.a"]), bucket("a/b/"), subscription(true)];
        let config = restricted(&before, &json!({"nats": nats}), &edited);
        assert_eq!(config["publish"], json!({"nats_subjects": [{"subject": "s.a", "stream": "S"}], "s3_buckets": []}));
        assert_eq!(config["subscribe"]["nats_subjects"][0]["paused"], true);

        assert_eq!(restricted(&before, &json!({"nats": nats}), &[])["publish"], nothing);
        assert_eq!(restricted(&before, &json!({"nats": nats, "networkId": "new"}), &all)["publish"], nothing);
    }
}

#[test]
fn nothing_is_widened() {
    let before = applied(&json!({}), &[publication(&json!(["berlin"])), subscription(true)]);
    let wider = json!({"access": "open", "nodes": [{"name": "berlin", "publicKey": PEER}, {"publicKey": OTHER}]});
    let resources = [publication(&Value::Null), stream("new", 0, &["t"]), subscription(false)];
    assert_eq!(restricted(&before, &wider, &resources), content(&before));
}

#[test]
fn a_node_that_remains_does_not_become_the_only_peer() {
    let with = |key: &str| json!({"nodes": [{"name": "berlin", "publicKey": PEER}, {"publicKey": key}]});
    let resources = [publication(&Value::Null)];
    let config = restricted(&applied(&json!({}), &resources), &with(OTHER), &resources);
    assert_eq!(config["publish"]["nats_subjects"][0]["allow"], json!([]));
}

#[test]
fn a_reader_stays_only_if_both_configurations_admit_its_key() {
    let node = |name, key| json!({"nodes": [{"name": name, "publicKey": key}]});
    for (old, settings, new, expected) in [
        (json!(["berlin", OTHER]), json!({}), json!([PEER.to_uppercase()]), json!(["berlin"])),
        (json!(["berlin", OTHER]), json!({}), Value::Null, json!(["berlin"])),
        (json!(["berlin"]), node("berlin", OTHER), json!(["berlin"]), json!([])),
        (json!(["berlin"]), json!({"nodes": []}), json!([PEER]), json!([PEER])),
        (Value::Null, json!({}), json!(["berlin", OTHER, "not a name!"]), json!(["berlin"])),
        (Value::Null, node("paris", PEER), json!(["paris"]), json!([PEER])),
        (Value::Null, node("paris", PEER), json!(["berlin"]), json!([])),
    ] {
        let config = restricted(&applied(&json!({}), &[publication(&old)]), &settings, &[publication(&new)]);
        assert_eq!(config["publish"]["nats_subjects"][0]["allow"], expected, "{old} to {new} with {settings}");
    }
}

#[test]
fn a_malformed_service_stops_and_withdraws_only_its_own_objects() {
    let mut spec = service_spec();
    spec["clusterConfig"]["listenerClass"] = json!("external-unstable");
    let exposed = resource(Kind::Service, "site", 0, spec);
    let pods = object(&exposed, |workload| workload.stateful_set(PEER, None));
    let service = object(&exposed, |workload| workload.service());
    let config_map = applied(&json!({}), &[]);
    let patches = |resource: &Resource| {
        let plan = Restriction::new(resource);
        (plan.stateful_set(&pods), plan.service(&service), plan.config_map(&config_map, &[]).is_some())
    };
    let stopped = |name| resource(Kind::Service, name, 0, json!({"clusterOperation": {"stopped": true}}));
    assert_eq!(patches(&exposed), (None, None, false));
    assert_eq!(patches(&stopped("other")), (None, None, false));
    let expected = (Some(json!({"spec": {"replicas": 0}})), Some(json!({"spec": {"type": "ClusterIP"}})), true);
    assert_eq!(patches(&stopped("site")), expected);
}

#[test]
fn grants_in_extra_config_narrow_but_do_not_widen() {
    let wide = json!({"extraConfig": {
        "collections": [{"name": "a", "members": ["berlin", OTHER, "joined"]}, {"name": "b"}],
        "validation": {"voters": ["berlin", OTHER]},
        "import": {"dirs": ["/a", "/b"]},
        "network": {"discovery": true},
    }});
    let extra = json!({
        "collections": [{"name": "a", "members": ["berlin"], "former_members": [OTHER]}],
        "validation": {"voters": [OTHER]},
        "import": {"dirs": ["/b"]},
        "network": {"discovery": false},
        "forwarding": {"enabled": false, "valid_for": "1h"},
    });
    let narrow = json!({"extraConfig": extra});
    let before = applied(&wide, &[]);
    assert_eq!(restricted(&before, &wide, &[]), content(&before));
    let config = restricted(&before, &narrow, &[]);
    for (section, expected) in extra.as_object().unwrap() {
        assert_eq!(&config[section], expected);
    }
    let config = restricted(&before, &json!({}), &[]);
    assert!(
        config["collections"] == json!([]) && config["import"]["dirs"] == json!([]) && config["validation"].is_null()
    );

    let before = applied(&narrow, &[]);
    assert_eq!(restricted(&before, &wide, &[]), content(&before));
}

#[test]
fn patterns_lose_readers_streams_and_authors_but_gain_none() {
    let streams = |allow: Value, exclude: Value| {
        resource(Kind::Stream, "p", 0, json!({"streams": [{"match": "*", "exclude": exclude}], "allow": allow}))
    };
    let before = applied(&json!({}), &[streams(json!(["berlin", OTHER]), json!(["a"]))]);
    let published = |resource| restricted(&before, &json!({}), &[resource])["publish"]["streams"].clone();
    assert_eq!(published(streams(json!(["berlin"]), json!(["a"])))[0]["allow"], json!(["berlin"]));
    assert_eq!(published(streams(json!(["berlin", OTHER]), json!(["b"]))), Value::Null);

    let fleet = [resource(Kind::StreamSubscription, "s", 0, json!({"node": "b*", "streams": [{"match": "*"}]}))];
    let before = applied(&json!({}), &fleet);
    let renamed = |name| restricted(&before, &json!({"nodes": [{"name": name, "publicKey": PEER}]}), &fleet);
    assert_eq!(renamed("bonn"), content(&before));
    assert_eq!(renamed("retired")["subscribe"]["streams"], Value::Null);
}
