//! Which resources enter the configuration, and what it then says.

use std::sync::Arc;

use rhio_operator::api::{Kind, Resource, ServiceSpec};
use rhio_operator::plan::Problem;
use rhio_operator::plan::admission::{Member, Standing, accepted, admit, service_of};
use rhio_operator::plan::config;
use rhio_operator::plan::credentials::{Credentials, Purpose, SecretData};
use rhio_operator::plan::volumes::Volumes;
use rhio_operator::plan::workload::Workload;
use rhio_operator::report::replication::{self, Context};
use serde_json::{Value, json};

use crate::support::{PEER, members, resource, service, stream};

fn refusals(members: &[Member]) -> Vec<String> {
    let line =
        |member: &Member| member.refusal.as_ref().map(|it| format!("{} {}: {it}", member.resource.name, it.reason));
    members.iter().filter_map(line).collect()
}

fn running(name: &str) -> impl Fn(&Resource) -> Standing {
    move |resource| Standing { is_running: resource.name == name, ..Standing::default() }
}

fn secret(entries: &[(&str, &str)]) -> SecretData {
    entries.iter().map(|(entry, content)| (entry.to_string(), content.as_bytes().into())).collect()
}

#[test]
fn every_optional_field_reaches_a_configuration_that_the_daemon_accepts() {
    let subject = json!({"name": "m", "subject": "m.>", "stream": "M", "localSubject": "berlin.m.>", "start": 7});
    let bucket =
        json!({"remoteBucket": "far", "localBucket": "near", "prefix": "a/", "localPrefix": "b/", "deletes": "follow"});
    let members = members(&[
        resource(Kind::Stream, "a", 0, json!({"streamName": "S", "subjects": ["s.>"], "allow": ["berlin"]})),
        resource(Kind::Store, "b", 0, json!({"buckets": ["own"], "prefix": "p/", "exclude": ["*.tmp"]})),
        resource(
            Kind::StreamSubscription,
            "c",
            0,
            json!({"node": "berlin", "paused": true, "subscriptions": [subject]}),
        ),
        resource(Kind::StoreSubscription, "d", 0, json!({"publicKey": PEER.to_uppercase(), "buckets": [bucket]})),
    ]);
    assert_eq!(refusals(&members), [""; 0]);
    let text = config::render(&service().configuration, accepted(&members), &Credentials::default(), "1").text;
    rhio_config::validate(&text).unwrap();
    let config: Value = serde_json::from_str(&text).unwrap();
    let publish = json!({
        "nats_subjects": [{"subject": "s.>", "stream": "S", "allow": ["berlin"]}],
        "s3_buckets": [{"bucket": "own", "prefix": "p/", "exclude": ["*.tmp"]}],
    });
    let subscribe = json!({
        "nats_subjects": [{
            "name": "m", "public_key": PEER, "subject": "m.>", "stream": "M", "local_subject": "berlin.m.>", "start": 7, "paused": true,
        }],
        "s3_buckets": [{
            "public_key": PEER, "remote_bucket": "far", "local_bucket": "near", "prefix": "a/", "local_prefix": "b/", "deletes": "follow",
        }],
    });
    assert_eq!((&config["publish"], &config["subscribe"]), (&publish, &subscribe));
}

#[test]
fn the_examples_in_the_guide_are_accepted() {
    let guide = include_str!("../../../../docs/guides/operator.md").replace("<public key of lisbon>", PEER);
    let blocks = guide.split("```yaml\n").map(|rest| rest.split("```").next().unwrap());
    let examples: Vec<_> = blocks.filter(|block| block.starts_with("apiVersion: rhio.")).collect();
    assert!(!examples.is_empty());
    for example in examples {
        let mut resources = example.split("---\n").map(|document| {
            let manifest: Value = serde_saphyr::from_str(document).unwrap();
            let kind = Kind::ALL.into_iter().find(|kind| manifest["kind"] == kind.api_resource().kind).unwrap();
            resource(kind, manifest["metadata"]["name"].as_str().unwrap(), 0, manifest["spec"].clone())
        });
        let site = resources.next().unwrap();
        let spec: ServiceSpec = site.spec().unwrap();
        let workload = Workload::new(&site, &spec, Some("rhio")).unwrap();
        config::check(&spec.configuration, &Credentials::default(), workload.volumes()).unwrap();
        assert_eq!(refusals(&admit(&spec.configuration, resources.collect(), &[], running(""))), [""; 0]);
    }
}

#[test]
fn invalid_resources_fail_alone_among_many() {
    let mut resources: Vec<_> = (0..100).map(|n| stream(&format!("ok-{n}"), n, &[&format!("s.{n}")])).collect();
    resources.extend([
        stream("bad-subject", 3, &["t.a", "t..b"]),
        // It conflicts only with a resource that is refused itself.
        stream("ok-beside-bad", 50, &["t.a"]),
        stream("duplicate", 200, &["s.42"]),
        resource(Kind::Stream, "malformed", 9, json!({"subjects": 5})),
        resource(Kind::StoreSubscription, "no-key", 9, json!({"publicKey": "", "buckets": []})),
        resource(Kind::StoreSubscription, "no-node", 9, json!({"node": "paris", "buckets": []})),
    ]);
    let members = admit(&service().configuration, resources, &[], running("ok-42"));
    assert_eq!(accepted(&members).count(), 101);
    let expected = [
        ("bad-subject InvalidSpec: spec.subjects[1]", "t..b"),
        ("duplicate Conflict: spec.subjects[0]", "published by ReplicatedMessageStream/ok-42, expected"),
        ("malformed InvalidSpec", "spec: invalid type"),
        ("no-key InvalidSpec", "spec.publicKey"),
        ("no-node InvalidSpec", "paris"),
    ];
    let found = refusals(&members);
    assert_eq!(found.len(), expected.len(), "{found:#?}");
    for (line, (start, part)) in found.iter().zip(expected) {
        assert!(line.starts_with(start) && line.contains(part), "{line}");
    }
}

#[test]
fn a_running_resource_wins_a_conflict_with_an_older_one_that_was_edited() {
    let resources = vec![stream("edited", 0, &["s.a"]), stream("running", 1, &["s.a"])];
    let members = admit(&service().configuration, resources, &[], running("running"));
    assert!(refusals(&members)[0].starts_with("edited Conflict"));
}

#[test]
fn the_loser_of_a_conflict_stays_out_until_the_winner_is_deleted_or_gives_way() {
    let (loser, winner) = (stream("loser", 0, &["s.a"]), |subject| stream("winner", 1, &[subject]));
    let service = service().configuration;
    let rival = admit(&service, vec![loser.clone(), winner("s.a")], &[], running("winner"))[0].rival.clone();
    assert_eq!(rival.as_deref(), Some("ReplicatedMessageStream/winner"));
    let admitted = |winner: Option<_>, unassigned: &[String]| {
        let standing =
            |it: &Resource| Standing { rival: rival.clone().filter(|_| it.name == "loser"), ..Standing::default() };
        let members = admit(&service, winner.into_iter().chain([loser.clone()]).collect(), unassigned, standing);
        assert_eq!(members[0].rival, rival.clone().filter(|_| members[0].refusal.is_some()));
        members.iter().filter(|it| it.refusal.is_none()).map(|it| it.resource.name.clone()).collect::<Vec<_>>()
    };
    assert_eq!(admitted(Some(winner("s..typo")), &[]), [""; 0]);
    assert_eq!(admitted(None, rival.as_slice()), [""; 0]);
    assert_eq!(admitted(Some(winner("s.a")), &[]), ["winner"]);
    assert_eq!(admitted(Some(winner("s.b")), &[]), ["loser", "winner"]);
    assert_eq!(admitted(None, &[]), ["loser"]);
}

/// Admits with the statuses that `earlier` results in while no pod runs.
fn readmit(earlier: &[Member], resources: &[Arc<Resource>]) -> Vec<Member> {
    let context = Context { service: "site", revision: Ok("1"), report: Err(&Problem::new("NoPods", "")) };
    admit(&service().configuration, resources.to_vec(), &[], |resource| {
        let member = earlier.iter().find(|member| std::ptr::eq(&*member.resource, resource));
        let status = member.map(|member| replication::assigned(member, context, &Default::default()));
        replication::standing(resource, &status.unwrap_or_default(), "site")
    })
}

#[test]
fn neither_side_of_a_restored_conflict_runs_until_it_is_resolved() {
    let narrow =
        |subject| resource(Kind::Stream, "narrow", 1, json!({"streamName": "S", "subjects": [subject], "allow": []}));
    for second in 0..3 {
        let open = stream("open", second, &["s.a"]);
        let both = [narrow("s.a"), open.clone()];
        let tied = members(&both);
        assert_eq!(accepted(&tied).count(), 0);
        assert!(refusals(&tied).iter().all(|line| line.contains("AmbiguousConflict")), "{tied:?}");
        // An edit or a failed write leaves only one of the statuses.
        for statuses in [&tied[..], &tied[..1], &tied[1..]] {
            assert_eq!(refusals(&readmit(statuses, &both)), refusals(&tied));
        }
        let typo = readmit(&tied, &[narrow("s..a"), open.clone()]);
        assert_eq!(accepted(&typo).count(), 0);
        assert_eq!(accepted(&readmit(&typo, &both)).count(), 0);
        assert_eq!(accepted(&readmit(&tied, &both[..1])).count(), 1);
        assert_eq!(accepted(&readmit(&tied, &[narrow("s.b"), open])).count(), 2);
    }
}

#[test]
fn a_loser_that_is_restored_before_its_rival_stays_out() {
    let annotated = |uid| {
        let mut open = Resource::clone(&stream("open", 0, &["s.a"]));
        open.conflict = Some(format!("ReplicatedMessageStream/narrow {uid}"));
        Arc::new(open)
    };
    let open = annotated("former-uid");
    let alone = readmit(&[], std::slice::from_ref(&open));
    assert!(refusals(&alone)[0].starts_with("open RivalMissing"), "{alone:?}");
    assert_eq!(accepted(&readmit(&alone, &[stream("narrow", 1, &["s..a"]), open.clone()])).count(), 0);
    let both = refusals(&readmit(&alone, &[stream("narrow", 1, &["s.a"]), open]));
    assert!(both.len() == 1 && both[0].starts_with("open Conflict"), "{both:?}");
    assert_eq!(accepted(&readmit(&[], &[annotated("open")])).count(), 1, "without a restore, the rival was deleted");
}

#[test]
fn a_tie_covers_every_resource_in_the_conflict_and_no_other() {
    let chain =
        [stream("a", 0, &["s.a"]), stream("b", 1, &["s.a", "s.c"]), stream("c", 2, &["s.c"]), stream("d", 3, &["s.d"])];
    let subjects = |members: &[Member]| accepted(members).map(|entry| entry.id.name.clone()).collect::<Vec<_>>();
    assert_eq!(subjects(&members(&chain)), ["s.d"]);
    assert_eq!(subjects(&admit(&service().configuration, chain.to_vec(), &[], running("c"))), ["s.a", "s.c", "s.d"]);

    let mut copies = ["a", "b", "c"].map(|name| stream(name, 0, &["s.a"]));
    let tied = members(&copies);
    copies[2] = stream("c", 0, &["s..a"]);
    assert_eq!(subjects(&readmit(&tied, &copies)), [""; 0]);
}

#[test]
fn the_revision_follows_entries_and_credentials_but_not_priority() {
    let (service, resources) = (service().configuration, vec![stream("a", 0, &["s.a"]), stream("b", 1, &["s.b"])]);
    let revision = |members: &[Member], version| {
        config::render(&service, accepted(members), &Credentials::default(), version).revision
    };
    let first = revision(&members(&resources), "1");
    assert_eq!(first, revision(&admit(&service, resources.clone(), &[], running("b")), "1"));
    assert_ne!(first, revision(&members(&resources), "2"));
    assert_ne!(first, revision(&members(&resources[..1]), "1"));
}

#[test]
fn a_resource_that_would_overflow_the_config_map_is_refused() {
    let subjects: Vec<_> = (0..5000).map(|n| format!("big.{n}.{}", "x".repeat(150))).collect();
    let big = stream("big", 0, &subjects.iter().map(String::as_str).collect::<Vec<_>>());
    let members = members(&[big, stream("small", 1, &["s.a"])]);
    assert_eq!(accepted(&members).count(), 1);
    assert!(refusals(&members)[0].contains("would exceed"));
}

#[test]
fn secrets_are_checked_but_appear_in_no_configuration_or_message() {
    let mut service = service().configuration;
    let mut credentials = Credentials::default();
    let login = secret(&[("access_key", "AK-hidden"), ("secret_key", "SK-hidden\n"), ("security_token", "")]);
    credentials.add(Purpose::S3Login, "s3", &login).unwrap();
    config::check(&service, &credentials, &Volumes::default()).unwrap();
    let text = config::render(&service, [].into_iter(), &credentials, "1").text;
    assert!(
        text.contains("/etc/rhio/s3.credentials.secret_key_file")
            && !text.contains("hidden")
            && !text.contains("token")
    );

    credentials.add(Purpose::NatsLogin, "nats", &secret(&[("nkey", "not-a-seed-hidden")])).unwrap();
    let message = config::check(&service, &credentials, &Volumes::default()).unwrap_err().message;
    assert!(message.contains("nats.credentialsSecret") && !message.contains("hidden"), "{message}");

    let problem = credentials.add(Purpose::S3Login, "s3", &secret(&[("accessKey", "hidden")])).unwrap_err();
    assert!(problem.message.contains("none of the entries access_key, secret_key"), "{problem}");

    service.nats.endpoint = "nats://user:hidden@nats:4222".into();
    let message = config::check(&service, &Credentials::default(), &Volumes::default()).unwrap_err().message;
    assert!(message.contains("nats.endpoint") && !message.contains("hidden"), "{message}");
}

#[test]
fn an_invalid_service_is_not_blamed_on_its_resources() {
    let mut service = service().configuration;
    service.log_level = Some("rhio=loud".into());
    let problem = config::check(&service, &Credentials::default(), &Volumes::default()).unwrap_err();
    assert!(problem.message.starts_with("spec.configuration.logLevel: "), "{problem}");
    assert_eq!(refusals(&admit(&service, vec![stream("a", 0, &["s.a"])], &[], running(""))), [""; 0]);
}

#[test]
fn a_second_service_takes_no_resource_from_the_first() {
    assert_eq!(service_of(None, None, &["a"]), Ok("a"));
    assert_eq!(service_of(None, Some("b"), &["a", "b"]), Ok("b"));
    assert_eq!(service_of(Some("a"), Some("b"), &["a", "b"]), Ok("a"));
    assert_eq!(service_of(None, None, &["a", "b"]).unwrap_err().reason, "AmbiguousService");
    assert_eq!(service_of(Some("c"), None, &["a"]).unwrap_err().reason, "NoService");
    assert_eq!(service_of(None, Some("a"), &[]).unwrap_err().reason, "NoService");
}

/// A subscription to the subject `name` into one shared stream.
fn subscription(name: &str, mut item: Value) -> Arc<Resource> {
    item["subject"] = name.into();
    item["stream"] = "JOBS".into();
    resource(Kind::StreamSubscription, name, 0, json!({"node": "berlin", "subscriptions": [item]}))
}

#[test]
fn write_options_reach_the_configuration_unless_they_contradict() {
    let members = members(&[
        subscription("a", json!({"deduplicate": true, "strictOrder": true})),
        subscription("b", json!({"deduplicate": true, "exclusive": true})),
    ]);
    let config = &accepted(&members).next().unwrap().config;
    assert!(config["deduplicate"] == true && config["strict_order"] == true, "{config}");
    let found = refusals(&members);
    assert!(found.len() == 1 && found[0].starts_with("b InvalidSpec: spec.subscriptions[0], deduplicate"), "{found:?}");
}

#[test]
fn a_resource_that_becomes_exclusive_waits_for_the_others_of_its_stream() {
    let exclusive = |name| subscription(name, json!({"exclusive": true}));
    let edited = exclusive("a");
    let mixed = admit(&service().configuration, vec![edited.clone(), subscription("b", json!({}))], &[], running("b"));
    let found = refusals(&mixed);
    assert!(found.len() == 1 && found[0].starts_with("a Conflict: spec.subscriptions[0], exclusive"), "{found:?}");
    assert_eq!(mixed[0].rival.as_deref(), Some("ReplicatedMessageStreamSubscription/b"));
    assert_eq!(accepted(&readmit(&mixed, &[edited, exclusive("b")])).count(), 2);
}

#[test]
fn create_and_consumers_reach_the_configuration_if_they_are_valid() {
    let members = members(&[
        subscription("a", json!({"create": {"num_replicas": 3}, "consumers": ["*"]})),
        subscription("b", json!({"create": "always"})),
    ]);
    let config = &accepted(&members).next().unwrap().config;
    assert!(config["create"]["num_replicas"] == 3 && config["consumers"][0] == "*", "{config}");
    let found = refusals(&members);
    assert!(found.len() == 1 && found[0].starts_with("b InvalidSpec: spec.subscriptions[0], create"), "{found:?}");
}
