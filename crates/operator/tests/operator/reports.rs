//! Statuses, and when they are written.

use std::time::Duration;

use k8s_openapi::jiff::{SignedDuration, Timestamp};
use rhio_operator::api::{ConditionStatus, Kind, ReplicationStatus, ServiceStatus, State, Summary};
use rhio_operator::plan::pods::{Pod, Rollout};
use rhio_operator::report::daemon::Report;
use rhio_operator::report::history::{READY, notice, stamp, write_interval};
use rhio_operator::report::replication::{Context, assigned};
use rhio_operator::report::service::{self, Applied, Observed, Replica};
use serde_json::{Value, json};

use crate::support::{PEER, members, resource, service_spec, stream};

fn report(revision: &str, lag: u64, error: Option<&str>, problems: Value) -> Report {
    let publication = json!({
        "name": "s.a", "stream": "S", "state": if error.is_some() { "waiting" } else { "active" }, "lag": {"messages": lag},
        "waits_for": error, "code": error.map(|_| "stream-missing"),
    });
    let health = json!({"status": "Running", "problems": problems});
    let status = json!({
        "config_revision": revision, "public_key": "key", "ha": {"leader": "pod"}, "health": health,
        "publications": [publication], "subscriptions": [],
    });
    serde_json::from_value(status).unwrap()
}

/// The status of a publication while the ConfigMap has the revision `wanted`.
fn next(previous: &ReplicationStatus, wanted: &str, report: &Report, second: i64) -> ReplicationStatus {
    let context = Context { service: "site", revision: Ok(wanted), report: Ok(report) };
    let status = assigned(&members(&[stream("a", 0, &["s.a"])])[0], context, previous);
    stamp(status, previous, Timestamp::UNIX_EPOCH + SignedDuration::from_secs(second))
}

fn outline(summary: &Summary) -> (State, bool, &str) {
    let ready = summary.condition(READY).unwrap();
    (summary.state.unwrap(), ready.status == ConditionStatus::True, ready.reason.as_deref().unwrap())
}

#[test]
fn a_resource_is_ready_once_its_generation_is_loaded_and_stays_so_while_others_change() {
    let pending = next(&ReplicationStatus::default(), "1", &report("0", 0, None, json!([])), 0);
    assert_eq!(outline(&pending.summary), (State::Pending, false, "Reloading"));
    let loaded = report("1", 0, None, json!([]));
    let active = next(&pending, "1", &loaded, 1);
    assert_eq!(outline(&active.summary), (State::Active, true, "Replicating"));
    assert_eq!(write_interval(&active, &pending), Some(Duration::ZERO));
    assert_eq!(notice(&active.summary, &pending.summary), None);

    let stored = serde_json::from_value(json!(active)).unwrap();
    assert_eq!(write_interval(&next(&stored, "2", &loaded, 1000), &stored), None);
}

#[test]
fn a_problem_is_written_at_once_with_one_event_and_its_details_later() {
    let step = |previous, lag, error, second| next(previous, "1", &report("1", lag, error, json!([])), second);
    let empty = ReplicationStatus::default();
    let active = step(&empty, 0, None, 0);
    assert_eq!(write_interval(&step(&active, 5, None, 1), &active), Some(Duration::from_secs(10)));

    let waiting = step(&active, 0, Some("attempt 1"), 2);
    assert_eq!(outline(&waiting.summary), (State::Waiting, false, "StreamMissing"));
    assert_eq!(write_interval(&waiting, &active), Some(Duration::ZERO));
    assert!(notice(&waiting.summary, &active.summary).unwrap().is_warning);

    let reworded = step(&waiting, 0, Some("attempt 2"), 3);
    assert_eq!(write_interval(&reworded, &waiting), Some(Duration::from_secs(300)));
    assert_eq!(notice(&reworded.summary, &waiting.summary), None);
    assert_eq!(
        reworded.summary.condition(READY).unwrap().last_transition_time.as_deref(),
        Some("1970-01-01T00:00:02Z")
    );
    assert!(!notice(&step(&waiting, 0, None, 4).summary, &waiting.summary).unwrap().is_warning);
}

#[test]
fn an_unknown_reader_and_a_replica_as_provider_are_shown() {
    let status = |resource, report: &Report| {
        let context = Context { service: "site", revision: Ok("1"), report: Ok(report) };
        assigned(&members(&[resource])[0], context, &ReplicationStatus::default()).summary
    };
    let spec = json!({"streamName": "S", "subjects": ["s.a"], "allow": ["berlin", PEER, "berlim"]});
    let summary = status(resource(Kind::Stream, "a", 0, spec), &report("1", 0, None, json!([])));
    assert_eq!(outline(&summary), (State::Degraded, true, "UnknownReader"));
    assert!(summary.condition(READY).unwrap().message.as_ref().unwrap().contains("berlim"));

    let spec = json!({"node": "berlin", "subscriptions": [{"subject": "s.a", "stream": "S"}]});
    for (provider, reason) in [(PEER, "Replicating"), ("other", "ServedByReplica")] {
        let entry =
            json!({"name": "s.a", "stream": "S", "author": PEER, "provider": provider, "state": "active", "lag": {}});
        let report = json!({
            "config_revision": "1", "public_key": "key", "health": {"status": "Running", "problems": []},
            "publications": [], "subscriptions": [entry],
        });
        let summary =
            status(resource(Kind::StreamSubscription, "a", 0, spec.clone()), &serde_json::from_value(report).unwrap());
        assert_eq!(outline(&summary), (State::Active, true, reason));
    }
}

#[test]
fn a_service_is_ready_when_its_pods_are_current_and_its_credentials_work() {
    let resource = resource(Kind::Service, "site", 0, service_spec());
    let rollout = Rollout { replicas: 1, template: Some("new".into()) };
    let applied = Applied { revision: "1".into(), public_key: "key".into(), rollout };
    let status = |template: &str, revision: &str, code: Option<&str>| {
        let pod = Pod { template: template.into(), is_ready: true, ..Pod::default() };
        let problems = code.map(|code| json!({"what": "it", "problem": "fails", "code": code, "remedy": "fix it"}));
        let observed = Observed {
            resource: &resource,
            operation: Default::default(),
            applied: Ok(&applied),
            replicas: &[Replica { pod, revision: Some(revision.into()), waits_for: None }],
            report: Ok(&report(revision, 0, None, Value::from_iter(problems))),
            members: &[],
        };
        service::status(observed, &ServiceStatus::default()).summary
    };
    assert_eq!(outline(&status("old", "1", None)), (State::Pending, false, "RollingOut"));
    assert_eq!(outline(&status("new", "0", None)), (State::Pending, false, "Reloading"));
    assert_eq!(outline(&status("new", "1", Some("not-known-yet"))), (State::Running, true, "Running"));
    assert_eq!(outline(&status("new", "1", None)), (State::Running, true, "Running"));
    assert_eq!(outline(&status("new", "1", Some("stream-missing"))), (State::Degraded, true, "StreamMissing"));
    assert_eq!(
        outline(&status("new", "1", Some("config-reload-refused"))),
        (State::Degraded, false, "ConfigReloadRefused")
    );
}

#[test]
fn a_rollout_names_the_pod_that_it_waits_for() {
    let resource = resource(Kind::Service, "site", 0, service_spec());
    let rollout = Rollout { replicas: 2, template: Some("new".into()) };
    let leader = Pod { name: "site-0".into(), template: "old".into(), is_ready: true, ..Pod::default() };
    let standby = Pod { name: "site-1".into(), template: "new".into(), ..Pod::default() };
    let observed = Observed {
        resource: &resource,
        operation: Default::default(),
        applied: Ok(&Applied { revision: "1".into(), public_key: "key".into(), rollout }),
        replicas: &[
            Replica { pod: leader, revision: Some("1".into()), waits_for: None },
            Replica { pod: standby, revision: Some("1".into()), waits_for: Some("building indexes".into()) },
        ],
        report: Ok(&report("1", 0, None, json!([]))),
        members: &[],
    };
    let summary = service::status(observed, &ServiceStatus::default()).summary;
    assert_eq!(outline(&summary), (State::Pending, false, "RollingOut"));
    let message = summary.condition("Progressing").unwrap().message.as_deref().unwrap();
    assert_eq!(message, "0 of 2 pods are updated and ready; pod site-1: building indexes");
    assert_eq!(summary.condition("Available").unwrap().status, ConditionStatus::True);
}

fn unhealthy_report(status: &str, code: &str, leader: Option<&str>) -> Report {
    let problem = json!({"what": "it", "problem": "fails", "code": code, "remedy": "fix it"});
    let publication = json!({"name": "s.a", "stream": "S", "state": "active", "lag": {}});
    let status = json!({
        "config_revision": "1", "public_key": "key", "ha": {"leader": leader}, "health": {"status": status, "problems": [problem]},
        "publications": Vec::from_iter(leader.map(|_| publication)), "subscriptions": [],
    });
    serde_json::from_value(status).unwrap()
}

#[test]
fn a_service_without_a_leader_is_neither_ready_nor_available() {
    let resource = resource(Kind::Service, "site", 0, service_spec());
    let rollout = Rollout { replicas: 1, template: Some("new".into()) };
    let pod = Pod { template: "new".into(), is_ready: true, ..Pod::default() };
    let observed = Observed {
        resource: &resource,
        operation: Default::default(),
        applied: Ok(&Applied { revision: "1".into(), public_key: "key".into(), rollout }),
        replicas: &[Replica { pod, revision: Some("1".into()), waits_for: None }],
        report: Ok(&unhealthy_report("Degraded", "no-leader", None)),
        members: &[],
    };
    let summary = service::status(observed, &ServiceStatus::default()).summary;
    assert_eq!(outline(&summary), (State::Degraded, false, "NoLeader"));
    assert_eq!(summary.condition("Available").unwrap().status, ConditionStatus::False);
}

#[test]
fn an_active_entry_is_not_ready_while_its_node_lacks_nats() {
    let status = next(&ReplicationStatus::default(), "1", &unhealthy_report("Error", "nats-silent", Some("pod")), 0);
    assert_eq!(outline(&status.summary), (State::Pending, false, "ServiceNotReady"));
}
