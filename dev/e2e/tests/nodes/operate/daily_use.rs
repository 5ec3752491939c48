//! Everyday commands on a site with many streams, and everyday mistakes.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Output;

use common::entries::{configure, finding, findings};
use common::{SOON, finish, publish, start};
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, Rhio, eventually};

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[output.stdout.as_slice(), &output.stderr].concat()).into_owned()
}

async fn problems(rhio: &Rhio) -> Vec<Value> {
    rhio.get("/api/v1/status").await.json()["health"]["problems"].as_array().unwrap().clone()
}

async fn wait_for_problem(rhio: &Rhio, words: &str) {
    eventually!(SOON, format!("a problem with {words}"), {
        let all = Value::from(problems(rhio).await).to_string();
        if all.contains(words) { Ok(()) } else { Err(all) }
    });
}

/// `b` copies twelve streams of `a` by a pattern, and has one further subscription.
async fn site() -> (Cluster, Cluster) {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    for name in (0..11).map(|index| format!("s{index}")).chain(["sbilling".to_owned(), "other".to_owned()]) {
        a.create_stream(&name, &[&name]).await;
        publish(&a, &name, &[], "one").await;
    }
    b.create_stream("other", &["other"]).await;
    let other = json!([{ "subject": "other", "stream": "other" }]);
    configure(&mut a, &[&b], &json!({ "publish": { "streams": [{ "match": "s*" }], "nats_subjects": other } }));
    let subscribe = json!({
        "streams": [{ "name": "all", "node": "a", "match": "s*" }],
        "nats_subjects": [{ "node": "a", "subject": "other", "stream": "other" }],
    });
    configure(&mut b, &[&a], &json!({ "subscribe": subscribe }));
    start(&mut a, &mut b).await;
    eventually!(SOON, "every copy", b.rhio.cli(&["verify", "--all"]).await.status.success());
    (a, b)
}

#[tokio::test]
async fn status_shows_one_name_and_verify_covers_all() {
    let (a, b) = site().await;
    assert!(!b.rhio.cli_ok(&["status"]).await.contains("sbilling"));
    let one = b.rhio.cli_ok(&["status", "sbilling"]).await;
    assert!(one.contains("all:sbilling") && !one.contains("all:s1"), "{one}");
    for (name, count) in [("sbilling", 1), ("all:s3", 1), ("all", 12), ("a", 13)] {
        let status: Value = serde_json::from_str(&b.rhio.cli_ok(&["status", name, "--json"]).await).unwrap();
        assert_eq!(status["subscriptions"].as_array().unwrap().len(), count, "{name}");
    }
    let unknown = b.rhio.cli(&["status", "SBilling"]).await;
    assert!(unknown.status.code() == Some(1) && text(&unknown).contains("did you mean 'sbilling'"), "{unknown:?}");

    let jobs: Vec<Value> = serde_json::from_str(&b.rhio.cli_ok(&["verify", "--all", "--json"]).await).unwrap();
    assert_eq!(jobs.iter().map(|job| job["verifications"].as_array().unwrap().len()).sum::<usize>(), 13);
    let context = async_nats::jetstream::new(b.client().await);
    for (damaged, stream) in ["other", "s7"].into_iter().enumerate() {
        context.get_stream(stream).await.unwrap().purge().await.unwrap();
        let verified = b.rhio.cli(&["verify", "--all", "--json"]).await;
        let jobs: Vec<Value> = serde_json::from_slice(&verified.stdout).unwrap();
        assert_eq!(verified.status.code(), Some(1));
        assert_eq!(jobs.iter().filter(|job| job["state"] == "failed").count(), damaged + 1);
    }
    assert!(text(&a.rhio.cli(&["verify", "--all"]).await).contains("has no subscription"));
    finish(a, b).await;
}

#[tokio::test]
async fn a_lost_peer_is_one_problem_and_has_its_name() {
    let (a, b) = site().await;
    let key = a.rhio.public_key();
    a.rhio.finish().await;
    b.rhio.wait_for_event("peer_connect_failed", SOON).await;
    eventually!(
        SOON,
        "the pattern's error",
        b.rhio.get("/api/v1/status").await.json()["patterns"][0]["code"].is_string()
    );
    let found = problems(&b.rhio).await;
    assert!(found.len() == 1 && found[0]["what"] == "node a", "{found:#?}");
    let status = text(&b.rhio.cli(&["status"]).await);
    assert!(!status.contains(&key), "{status}");
}

#[tokio::test]
async fn the_near_match_of_a_stream_and_of_a_peer_is_named() {
    let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
    a.create_stream("S", &["s.>"]).await;
    configure(&mut a, &[], &json!({ "name": "Berlin", "publish": { "streams": [{ "match": "*" }] } }));
    let subscribe = |node: &str| json!({ "subscribe": { "streams": [{ "node": node, "match": "s" }] } });
    configure(&mut b, &[], &subscribe("berlin"));
    b.rhio.allow_events(["peer-not-joined", "pattern-refused", "standby-incomplete"]);
    start(&mut a, &mut b).await;
    let own = a.rhio.cli(&["invite", "--name", "Berlin", "--endpoint", "a.test:1,b.test:2"]).await;
    assert!(own.status.success() && text(&own).contains("this node's own name"), "{own:?}");

    let token = a.rhio.cli_ok(&["invite", "--name", "b", "--endpoint", &a.rhio.endpoint()]).await;
    let joined = b.rhio.cli(&["join", &token, "--name", "Berlin"]).await;
    assert!(text(&joined).contains("did you mean 'Berlin'"), "{joined:?}");
    finding(&findings(&b).await, "daemon", "fail", "did you mean 'Berlin'");

    configure(&mut b, &[], &subscribe("Berlin"));
    wait_for_problem(&b.rhio, "did you mean 'S'").await;
    finding(&findings(&b).await, "daemon", "fail", "did you mean 'S'");
    finish(a, b).await;
}

#[tokio::test]
async fn check_names_the_permissions_that_an_applications_user_lacks() {
    let allowed =
        r#"["orders.>", "_INBOX.>", "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.CREATE.*", "$JS.API.CONSUMER.>"]"#;
    let users = format!(
        "no_auth_user: admin\nauthorization {{ users: [{{ user: admin, password: admin }}\n\
         {{ user: app, password: app, permissions: {{ publish: {allowed} }} }}] }}"
    );
    let mut a = Cluster::with("a", NatsOptions::new().config(&users), |rhio| rhio).await;
    a.create_stream("RHIO", &["$RHIO.>"]).await;
    publish(&a, "$RHIO.other", &[], "state").await;
    finding(&findings(&a).await, "nats_permissions", "ok", "none is missing");
    assert_eq!(a.stream_len("RHIO").await, 1);

    a.rhio.rewrite_config(|config| config.nats_lines = "  credentials: { username: app, password: app }".into());
    let missing = format!("to $JS.API.STREAM.MSG.GET.*, $JS.API.STREAM.PURGE.RHIO, $RHIO.{}.>", a.rhio.public_key());
    finding(&findings(&a).await, "nats_permissions", "fail", &missing);
}

#[tokio::test]
async fn a_secret_that_the_daemon_may_not_read_is_a_problem() {
    let folder = tempfile::tempdir().unwrap();
    let (launcher, secret) = (folder.path().join("rhio"), folder.path().join("password"));
    // Without these capabilities, a file's mode applies to root too.
    let script = format!(
        "#!/bin/sh\n[ \"$(id -u)\" != 0 ] || drop='setpriv --inh-caps=-all --bounding-set=-dac_override,-dac_read_search'\n\
         exec $drop {:?} \"$@\"\n",
        testkit::find_rhio().unwrap()
    );
    fs::write(&launcher, script).unwrap();
    fs::set_permissions(&launcher, Permissions::from_mode(0o755)).unwrap();
    fs::write(&secret, "sesame").unwrap();
    let mut a =
        Cluster::with("a", NatsOptions::new().password("u", "sesame"), |rhio| rhio.binary(&launcher).open_api()).await;
    a.rhio.config.nats_lines = format!("  credentials: {{ username: u, password_file: {secret:?} }}");
    a.rhio.allow_events(["config_empty", "config_reload_failed"]);
    a.start().await;
    fs::set_permissions(&secret, Permissions::from_mode(0o000)).unwrap();
    wait_for_problem(&a.rhio, "password_file").await;
    fs::set_permissions(&secret, Permissions::from_mode(0o600)).unwrap();
    eventually!(SOON, "health", problems(&a.rhio).await.is_empty());
    a.rhio.finish().await;
}

#[tokio::test]
async fn commands_of_other_programs_get_a_hint_and_short_help_fits_a_screen() {
    let mut a = Cluster::new("a").await;
    for (command, hint) in [("daemon", "without a command"), ("start", "without a command"), ("version", "--version")] {
        let output = a.rhio.cli(&[command]).await;
        assert!(output.status.code() == Some(2) && text(&output).contains(hint), "{output:?}");
    }
    let help = text(&std::process::Command::new(common::built_rhio()).arg("-h").output().unwrap());
    assert!(
        help.lines().count() < 24 && help.lines().all(|line| line.len() <= 80) && help.contains("promote"),
        "{help}"
    );
    a.rhio.rewrite_config(|config| config.extra = "network: { proxy: 'http://127.0.0.1:1' }".into());
    assert!(text(&a.rhio.cli(&["check", "--offline"]).await).contains("only for relays"));
}
