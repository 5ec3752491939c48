//! Fields without a value.

use rhio_operator::api::{Kind, Resource};
use rhio_operator::plan::empty_fields::check;
use rhio_operator::plan::entries::entries;
use serde_json::{Value, json};

use crate::support::{resource, service};

/// A resource after `kubectl apply` of the spec `written`.
fn applied(kind: Kind, written: &Value, stored: &Value) -> Resource {
    let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": json!({"spec": written}).to_string()});
    let object = json!({"metadata": {"name": "a", "annotations": annotations}, "spec": stored});
    Resource::new(kind, serde_json::from_value(object).unwrap()).unwrap()
}

#[test]
fn an_emptied_allow_admits_nobody() {
    for (kind, spec) in [
        (Kind::Stream, json!({"streamName": "S", "subjects": ["s"]})),
        (Kind::Stream, json!({"streams": [{"match": "*"}]})),
        (Kind::Store, json!({"buckets": ["b"]})),
    ] {
        let with = |allow: Value| {
            let mut spec = spec.clone();
            spec["allow"] = allow;
            spec
        };
        let entry = |resource: &Resource| entries(resource, &service().configuration).unwrap().remove(0);
        let emptied = with(Value::Null);
        for emptied in [entry(&resource(kind, "a", 0, emptied.clone())), entry(&applied(kind, &emptied, &spec))] {
            assert_eq!(emptied.config["allow"], json!([]));
            assert_eq!(emptied.warning.unwrap().reason, "NoReaders");
        }
        assert_eq!(entry(&applied(kind, &emptied, &with(json!(["berlin"])))).config["allow"], json!(["berlin"]));
        assert_eq!(entry(&applied(kind, &spec, &spec)).config["allow"], Value::Null);
    }
}

#[test]
fn a_restriction_without_a_value_is_refused() {
    let bucket = json!({"remoteBucket": "b", "localBucket": "b", "extraConfig": {"require": null}});
    for (kind, spec, field) in [
        (Kind::Store, json!({"buckets": ["b"], "prefix": null}), "prefix"),
        (Kind::Store, json!({"buckets": ["b"], "extraConfig": {"allow": null}}), "extraConfig.allow"),
        (Kind::StoreSubscription, json!({"node": "berlin", "buckets": [bucket]}), "buckets[].extraConfig.require"),
    ] {
        let problem = entries(&resource(kind, "a", 0, spec), &service().configuration).unwrap_err();
        assert_eq!(problem.message, format!("spec.{field}: has no value; set or remove it"));
    }

    let extra = |extra: Value| resource(Kind::Service, "a", 0, json!({"configuration": {"extraConfig": extra}}));
    assert!(check(&extra(json!({"network": {"rate_schedule": [{"days": null}]}}))).is_err());
    assert!(check(&extra(json!({"forwarding": {"enabled": null}}))).is_err());
    assert_eq!(check(&extra(json!({"forwarding": null, "log_format": null}))), Ok(()));
    let api = |value: Value| json!({"configuration": {"api": {"requireToken": value}}});
    assert!(check(&applied(Kind::Service, &api(Value::Null), &api(false.into()))).is_err());
    assert_eq!(check(&applied(Kind::Service, &api(false.into()), &api(false.into()))), Ok(()));
}
