//! Decisions after a restore, which keeps annotations but neither UIDs nor statuses.

use kube::core::DynamicObject;
use rhio_operator::api::{Kind, Resource};
use rhio_operator::plan::admission::{assign, binding_annotation};
use rhio_operator::plan::identities::Identity;
use rhio_operator::plan::restriction::Restriction;
use rhio_operator::plan::takeover::{current_owners, may_adopt_headless, must_recreate};
use rhio_operator::plan::workload::Workload;
use serde_json::{Value, from_value, json};

use crate::support::{resource, service_spec, stream};

fn identity(resource: &Resource, is_running: bool) -> Identity<'_> {
    Identity { resource, wanted: Some("key".into()), applied: is_running.then(|| "key".into()) }
}

fn reasons(all: &[Identity<'_>]) -> Vec<String> {
    all.iter().map(|it| it.refusal(all).map(|problem| problem.reason).unwrap_or_default()).collect()
}

#[test]
fn a_restored_resource_waits_for_the_service_that_it_had() {
    let mut publication = Resource::clone(&stream("p", 0, &["s"]));
    assert_eq!(binding_annotation(&publication, Some("b"), 1), None);
    publication.binding = binding_annotation(&publication, Some("b"), 2);
    assert_eq!(assign(&publication, None, &["a", "b"]), Ok("b"));
    assert_eq!(assign(&publication, Some("b"), &["a"]), Ok("a"), "without a restore, its service was deleted");

    publication.uid = "restored".into();
    assert_eq!(assign(&publication, None, &["a"]).unwrap_err().reason, "NoService");
    assert_eq!(binding_annotation(&publication, None, 1), publication.binding);
    assert_eq!(assign(&publication, None, &["a", "b"]), Ok("b"));
}

#[test]
fn a_key_stays_with_its_service_in_any_order_of_a_restore() {
    let [site, mut copy] =
        ["site", "copy"].map(|name| Resource::clone(&resource(Kind::Service, name, 0, service_spec())));
    assert_eq!(reasons(&[identity(&copy, false), identity(&site, false)]), ["KeyInUse", "KeyInUse"]);
    let annotation = {
        let all = [identity(&copy, false), identity(&site, true)];
        assert_eq!(reasons(&all), ["KeyInUse", ""]);
        assert_eq!(all[1].conflict_annotation(&all), None);
        all[0].conflict_annotation(&all)
    };
    copy.conflict = annotation;
    assert_eq!(reasons(&[identity(&copy, false)]), [""], "without a restore, its rival was deleted");

    copy.uid = "restored".into();
    assert_eq!(reasons(&[identity(&copy, false)]), ["RivalMissing"]);
    assert_eq!(reasons(&[identity(&copy, false), identity(&site, false)]), ["KeyInUse", ""]);
}

#[test]
fn a_restored_object_gets_its_services_new_uid() {
    let owned = |uid: &str| json!({"metadata": {"ownerReferences": [{"apiVersion": "v", "kind": "RhioService", "name": "s", "uid": uid}]}});
    let owners = |uid: &str| current_owners(&from_value(owned(uid)).unwrap(), &owned("new"));
    assert_eq!(json!(owners("old")), owned("new")["metadata"]["ownerReferences"]);
    assert_eq!(owners("new"), None);
}

/// The headless Service of `site`.
fn headless(site: &Resource) -> Value {
    Workload::new(site, &site.spec().unwrap(), Some("rhio")).unwrap().headless_service()
}

/// An object without its owners, and with other values at these JSON pointers.
fn restored(object: &Value, changes: &[(&str, Value)]) -> DynamicObject {
    let mut copy = object.clone();
    copy["metadata"]["ownerReferences"] = json!([]);
    for (pointer, value) in changes {
        *copy.pointer_mut(pointer).unwrap() = value.clone();
    }
    from_value(copy).unwrap()
}

const MANAGED_BY: &str = "/metadata/labels/app.kubernetes.io~1managed-by";

#[test]
fn a_restored_headless_service_is_adopted_and_a_users_is_not() {
    let desired = headless(&resource(Kind::Service, "site", 0, service_spec()));
    assert!(!must_recreate(&restored(&desired, &[]), &desired));

    let with_address = restored(&desired, &[("/spec/clusterIP", json!("10.0.0.7"))]);
    assert!(may_adopt_headless(&with_address, &desired) && must_recreate(&with_address, &desired));
    assert!(may_adopt_headless(&restored(&desired, &[(MANAGED_BY, json!("kustomize"))]), &desired));

    for changes in [
        &[(MANAGED_BY, json!("Helm"))][..],
        &[(MANAGED_BY, json!("kustomize")), ("/spec/publishNotReadyAddresses", json!(false))],
        &[("/metadata/labels", json!({}))],
    ] {
        assert!(!may_adopt_headless(&restored(&desired, changes), &desired), "{changes:?}");
    }
}

#[test]
fn an_invalid_service_adopts_only_its_own_orphans() {
    let site = resource(Kind::Service, "site", 0, service_spec());
    let desired = headless(&site);
    let plan = Restriction::new(&site);
    let patch = plan.adoption(&restored(&desired, &[])).unwrap();
    assert_eq!(patch["metadata"]["ownerReferences"], desired["metadata"]["ownerReferences"]);
    assert_eq!(plan.adoption(&restored(&desired, &[(MANAGED_BY, json!("Helm"))])), None);
    assert_eq!(plan.adoption(&from_value(desired).unwrap()), None);
}
