//! The applied objects, their takeover, and the pods that get deleted.

use std::collections::HashSet;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rhio_operator::api::{Kind, ServiceSpec};
use rhio_operator::plan::pods::{Pod, Removal, Rollout, removal};
use rhio_operator::plan::takeover::{may_adopt, transfer_fields};
use rhio_operator::plan::workload::Workload;
use rhio_operator::plan::{Problem, names};
use serde_json::{Value, from_value, json};

use crate::support::{resource, service, service_spec};

fn build(name: &str, spec: &ServiceSpec, object: impl FnOnce(&Workload) -> Value) -> Result<Value, Problem> {
    let resource = resource(Kind::Service, name, 0, service_spec());
    Ok(object(&Workload::new(&resource, spec, Some("example.org/rhio:2"))?))
}

fn stateful_set(spec: &ServiceSpec) -> Value {
    build("site", spec, |workload| workload.stateful_set("key", None)).unwrap()
}

#[test]
fn the_stateful_set_has_only_fields_that_kubernetes_knows() {
    let manifest = stateful_set(&service());
    assert_eq!(json!(from_value::<StatefulSet>(manifest.clone()).unwrap()), manifest);
    assert_eq!(manifest["spec"]["template"]["spec"]["terminationGracePeriodSeconds"], 90);
}

#[test]
fn the_leaf_ports_own_login_comes_from_its_secret() {
    let mut spec = service();
    spec.configuration.nats.leaf_endpoint_secret = Some("leaf".into());
    let manifest = stateful_set(&spec);
    let variables = manifest["spec"]["template"]["spec"]["containers"][0]["env"].as_array().unwrap();
    let source = json!({"secretKeyRef": {"name": "leaf", "key": "endpoint"}});
    assert!(variables.contains(&json!({"name": "RHIO_NATS__LEAF_ENDPOINT", "valueFrom": source})), "{variables:?}");
}

#[test]
fn only_the_readiness_probe_waits_for_the_indexes() {
    let manifest = stateful_set(&service());
    let container = &manifest["spec"]["template"]["spec"]["containers"][0];
    let paths = ["startupProbe", "livenessProbe", "readinessProbe"].map(|probe| &container[probe]["httpGet"]["path"]);
    assert_eq!(json!(paths), json!(["/livez", "/livez", "/livez?require=indexes"]));
}

#[test]
fn only_the_original_image_is_replaced() {
    let image = |image: Value| {
        let spec = ServiceSpec { image: from_value(image).unwrap(), ..service() };
        stateful_set(&spec)["spec"]["template"]["spec"]["containers"][0]["image"].clone()
    };
    assert_eq!(image(service_spec()["image"].clone()), "example.org/rhio:2");
    assert_eq!(image(json!({"productVersion": "1"})), "example.org/rhio:2");
    assert_eq!(image(json!({"custom": "example.org/mine:1"})), "example.org/mine:1");
    assert_eq!(image(json!({"repo": "example.org/team", "productVersion": "1"})), "example.org/team/rhio:1");
}

#[test]
fn reloadable_settings_are_not_in_the_pod_template() {
    let mut spec = service();
    let configuration = &mut spec.configuration;
    (configuration.s3, configuration.log_level, configuration.nodes) = (None, None, Vec::new());
    configuration.nats.credentials_secret = Some("other".into());
    assert_eq!(stateful_set(&spec), stateful_set(&service()));
    spec.configuration.network_id = "other".into();
    assert_ne!(stateful_set(&spec), stateful_set(&service()));
}

#[test]
fn every_legal_name_gives_valid_and_distinct_objects() {
    let mut seen = HashSet::new();
    for name in ["a-b", "a.b", "2024", &"a".repeat(38), &"a".repeat(252), &"a".repeat(253)] {
        let all =
            build(name, &service(), |it| json!([it.service(), it.headless_service(), it.stateful_set("key", None)]))
                .unwrap();
        for (object, max) in [(&all[0], 63), (&all[2], 52)] {
            let derived = object["metadata"]["name"].as_str().unwrap();
            assert!(names::is_valid(derived) && derived.len() <= max && !derived.contains('.'), "{derived}");
            assert!(derived.starts_with(char::is_alphabetic) && seen.insert(derived.to_owned()), "{derived}");
            assert!(object["metadata"]["labels"]["app.kubernetes.io/instance"].as_str().unwrap().len() <= 63);
        }
        assert_eq!(all[1]["metadata"]["name"], all[2]["spec"]["serviceName"]);
    }
    let longest_kept = "a".repeat(37);
    assert_eq!(names::stateful_set(&longest_kept), format!("{longest_kept}-server-default"));
}

#[test]
fn the_pods_can_read_their_files_without_an_fs_group() {
    for (context, mode) in [(None, 0o440), (Some(json!({"fsGroup": 7})), 0o440), (Some(json!({"runAsUser": 7})), 0o444)]
    {
        let mut spec = service();
        spec.cluster_config.pod_security_context = context;
        let manifest = stateful_set(&spec);
        let volumes = &manifest["spec"]["template"]["spec"]["volumes"];
        assert_eq!(volumes[0]["projected"]["defaultMode"], json!(mode));
        assert_eq!(volumes[1]["secret"]["defaultMode"], json!(mode));
    }
}

#[test]
fn the_indexes_stay_within_the_storage_limit() {
    let budget = |limit: Option<Value>, extra: Value| {
        let mut spec = service_spec();
        spec["configuration"]["extraConfig"] = extra;
        spec["clusterConfig"]["resources"] = json!(limit.map(|limit| json!({"limits": {"ephemeral-storage": limit}})));
        let manifest = stateful_set(&from_value(spec).unwrap());
        let variables = manifest["spec"]["template"]["spec"]["containers"][0]["env"].as_array();
        let found = variables.into_iter().flatten().find(|variable| variable["name"] == "RHIO_INDEX_MAX_SIZE");
        json!(found.map(|variable| &variable["value"]))
    };
    assert_eq!(budget(None, json!({})), "10240Mi");
    assert_eq!(budget(None, json!({"blobs_max_size": "512MiB"})), "10240Mi");
    assert_eq!(budget(None, json!({"index_max_size": "40GiB"})), Value::Null);
    assert_eq!(budget(Some(json!("4Gi")), json!({"blobs_max_size": "1536MiB"})), "2304Mi");
    assert_eq!(budget(Some(json!(1 << 30)), json!({})), "102Mi");
    assert_eq!(budget(Some(json!("1Ti")), json!({})), "10240Mi");
}

#[test]
fn a_grace_period_that_is_no_duration_is_refused() {
    let mut spec = service();
    spec.cluster_config.graceful_shutdown_timeout = Some("soon".into());
    assert!(build("site", &spec, |it| it.service()).unwrap_err().message.contains("gracefulShutdownTimeout"));
}

#[test]
fn only_objects_of_this_service_are_adopted() {
    let desired = build("site", &service(), |it| it.service()).unwrap();
    let adopts = |object: Value| may_adopt(&from_value(object).unwrap(), &desired);
    let owned = |kind, name| json!({"metadata": {"ownerReferences": [{"apiVersion": "v", "kind": kind, "name": name, "uid": "old"}]}});
    let selector = &desired["spec"]["selector"];
    assert!(adopts(owned("RhioService", "site")));
    assert!(adopts(json!({"metadata": {"labels": selector}})));
    assert!(adopts(json!({"metadata": {}, "spec": {"selector": selector}})));
    assert!(!adopts(owned("RhioService", "other")) && !adopts(owned("Cluster", "site")));
    assert!(!adopts(json!({"metadata": {}, "spec": {"selector": {"app": "nats"}}})));
    let helm = json!({"labels": {"app.kubernetes.io/managed-by": "Helm"}});
    assert!(!adopts(json!({"metadata": helm, "data": {"config.yaml": "network_id: a"}})));
}

#[test]
fn a_takeover_claims_the_fields_of_the_creator_and_no_others() {
    let entry = |manager, operation, fields| json!({"manager": manager, "operation": operation, "fieldsV1": fields});
    let other = entry("cloud", "Update", json!({"f:metadata": {"f:annotations": {}}}));
    let before = json!([
        entry("original", "Update", json!({"f:spec": {"f:selector": {}, "f:ports": {}}})),
        other,
        entry("rhio-operator", "Apply", json!({"f:spec": {"f:type": {}}})),
    ]);
    let after = transfer_fields(&from_value::<Vec<_>>(before).unwrap()).unwrap();
    let ours = entry("rhio-operator", "Apply", json!({"f:spec": {"f:selector": {}, "f:ports": {}, "f:type": {}}}));
    assert_eq!(json!(after), json!([other, ours]));
    assert_eq!(transfer_fields(&after), None);
}

#[test]
fn only_pods_that_block_the_stateful_set_are_deleted() {
    let (now, rollout) = (Timestamp::now(), Rollout { replicas: 1, template: Some("new".into()) });
    let old = Pod { template: "old".into(), is_ours: true, ..Pod::default() };
    assert_eq!(removal(&old, false, &rollout, now), Some(Removal::Outdated));
    assert_eq!(removal(&old, true, &rollout, now), None, "a standby that builds its indexes");
    assert_eq!(removal(&old, false, &Rollout { template: None, ..rollout }, now), None);
    assert_eq!(removal(&Pod { is_ready: true, ..old.clone() }, false, &rollout, now), None);
    assert_eq!(removal(&Pod { template: "new".into(), ..old.clone() }, false, &rollout, now), None);

    let (deleted, later) = (Pod { deadline: Some(now), ..old }, now + SignedDuration::from_secs(6));
    assert_eq!(removal(&deleted, false, &rollout, now), None);
    assert_eq!(removal(&deleted, false, &rollout, later), Some(Removal::Lost));
    // The original rhio has no lease that would fence it.
    assert_eq!(removal(&Pod { is_ours: false, ..deleted.clone() }, false, &rollout, later), None);
    assert_eq!(removal(&Pod { is_forced: true, ..deleted }, false, &rollout, later), None);
}
