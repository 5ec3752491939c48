//! `rhio status` beside a real daemon, over HTTP and over NATS.

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use common::{SOON, expect_departures, finish, pair, publish, replicating_pair, start, wait_for_records};
use rhio_api::model::{NodeStatus, Verdict};
use testkit::{Cluster, eventually};

fn command(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(common::built_rhio());
    command.arg("--config").arg(cluster.rhio.config_path()).arg("status").args(arguments);
    command.current_dir(cluster.rhio.folder()).env_clear();
    command
}

async fn status(cluster: &Cluster, arguments: &[&str]) -> Output {
    let mut command = command(cluster, arguments);
    tokio::task::spawn_blocking(move || command.output().expect("rhio runs")).await.expect("it ends")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

#[tokio::test]
async fn an_unreachable_daemon() {
    let mut cluster = Cluster::new("a").await;
    let away = status(&cluster, &[]).await;
    let said = text(&away.stderr);
    assert_eq!((away.status.code(), text(&away.stdout).as_str()), (Some(1), ""), "{said}");
    for words in [
        cluster.rhio.http_url().as_str(),
        "no response from",
        "check that the daemon is running",
        "http_bind_port",
        "--url",
    ] {
        assert!(said.contains(words), "{words} in {said}");
    }
    for arguments in [&["--nats"][..], &["--nats", "--json"]] {
        let away = status(&cluster, arguments).await;
        let said = text(&away.stderr);
        assert_eq!(away.status.code(), Some(1), "{said}");
        assert!(said.contains("no responders") && said.contains("nats.endpoint"), "{said}");
    }
    let wrong = status(&cluster, &["--url", "ftp://x"]).await;
    assert!(wrong.status.code() == Some(1) && text(&wrong.stderr).contains("is not a valid HTTP address"), "{wrong:?}");
    cluster.nats.stop().await;
    let away = status(&cluster, &["--nats"]).await;
    assert!(text(&away.stderr).contains("cannot connect to NATS"), "{away:?}");
    cluster.rhio.rewrite_config(|config| config.extra.push_str("bind_prt: 1\n"));
    assert_eq!(status(&cluster, &[]).await.status.code(), Some(2));
}

#[tokio::test]
async fn healthy_and_unhealthy_nodes() {
    let (mut a, mut b) = replicating_pair().await;
    expect_departures(&mut b);
    start(&mut a, &mut b).await;
    publish(&a, "s.x", &[], "hello").await;
    wait_for_records(&b, "S", 1).await;

    let running = eventually!(SOON, "the verdict", {
        let output = status(&b, &[]).await;
        if output.status.success() { Ok(output) } else { Err(text(&output.stdout) + &text(&output.stderr)) }
    });
    let shown = text(&running.stdout);
    assert!(shown.starts_with("Running, ready: no problems\n"), "{shown}");
    let author = a.rhio.public_key();
    for words in
        [b.rhio.public_key().as_str(), "Subscriptions (1)", "s.>", "stream S", &author[..10], "Peers (1)", "active"]
    {
        assert!(shown.contains(words), "{words} in {shown}");
    }
    assert!(!shown.contains('\x1b') && text(&running.stderr).is_empty(), "{shown}");
    assert!(shown.lines().all(|line| line.chars().count() <= 80), "{shown}");

    // The JSON output is the daemon's own, over either transport.
    let url = b.rhio.http_url();
    for arguments in [&["--json"][..], &["--json", "--nats"], &["--json", "--url", &url]] {
        let output = status(&b, arguments).await;
        let json: NodeStatus = serde_json::from_slice(&output.stdout).expect("JSON");
        assert_eq!((json.public_key, output.status.code()), (b.rhio.public_key(), Some(0)), "{arguments:?}");
    }

    b.rhio.allow_event("config_restart_required");
    b.rhio.rewrite_config(|config| config.extra.push_str("network: { compression: never }\n"));
    b.rhio.reload();
    b.rhio.wait_for_event("config_restart_required", SOON).await;
    let shown = text(&status(&b, &[]).await.stdout);
    assert!(shown.starts_with("Degraded, ready: 1 problem\n  configuration: "), "{shown}");

    common::delete_stream(&b, "S").await;
    b.rhio.allow_events(["stream-changed", "stream-failed", "stream-missing"]);
    let broken = eventually!(Duration::from_secs(60), "the problem", {
        let output = status(&b, &[]).await;
        let found = text(&output.stdout).contains("stream 'S': stream not found");
        if found { Ok(output) } else { Err(text(&output.stdout)) }
    });
    assert_eq!(broken.status.code(), Some(1));
    let shown = text(&broken.stdout);
    assert!(shown.starts_with("Degraded, not ready: ") && shown.contains("    → create it: "), "{shown}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_status_too_large_for_nats_omits_failed_objects() {
    let mut cluster = Cluster::with_folder("a").await;
    cluster.nats.configure(|options| options.max_payload(16 * 1024));
    cluster.nats.restart().await;
    cluster.create_bucket("out").await;
    for number in 0..100 {
        let link = cluster.folder().join("out").join(format!("{number:0>200}"));
        std::os::unix::fs::symlink("/nowhere", link).expect("a link");
    }
    cluster.publish_bucket("out");
    // The catalog entries of the links exceed this `max_payload` too.
    cluster.rhio.allow_events(["not-an-object", "state-message-size"]);
    cluster.start().await;
    let entry = async |way: &[&str]| {
        let json: serde_json::Value = serde_json::from_slice(&status(&cluster, way).await.stdout).unwrap_or_default();
        let entry = &json["publications"][0];
        (entry["obstacle_count"].as_u64(), entry["obstacles"].as_array().map(Vec::len))
    };
    eventually!(SOON, "all links to be named", {
        let found = entry(&["--json"]).await;
        if found == (Some(100), Some(100)) { Ok(()) } else { Err(format!("{found:?}")) }
    });
    assert_eq!(entry(&["--json", "--nats"]).await, (Some(100), Some(0)));
    cluster.rhio.finish().await;
}

#[tokio::test]
async fn the_right_node_is_shown_on_a_shared_nats() {
    let (mut a, mut b) = pair().await;
    // Both on a's server, and without HTTP.
    let address = a.nats.address();
    b.rhio.rewrite_config(|config| config.nats_endpoint = address);
    for cluster in [&mut a, &mut b] {
        cluster.rhio.rewrite_config(|config| config.http_bind_port = 0);
        cluster.rhio.allow_event("config_empty");
        expect_departures(cluster);
    }
    a.start().await;
    b.start().await;
    for cluster in [&a, &b] {
        let shown = eventually!(SOON, "an answer", {
            let output = status(cluster, &["--json"]).await;
            serde_json::from_slice::<NodeStatus>(&output.stdout)
        });
        assert_eq!(shown.public_key, cluster.rhio.public_key());
        assert_ne!(shown.health.status, Verdict::Error);
    }
    // While it is down, the other node responds, and the command reports that.
    b.rhio.terminate().await;
    let other = status(&b, &[]).await;
    assert_eq!(other.status.code(), Some(1));
    let note = text(&other.stderr);
    assert!(note.contains("another node") && note.contains(&b.rhio.public_key()), "{note}");
    assert!(text(&other.stdout).contains(&a.rhio.public_key()));
    a.rhio.finish().await;
}

#[tokio::test]
async fn watch_runs_until_it_is_stopped() {
    let mut cluster = Cluster::new("a").await;
    cluster.rhio.allow_event("config_empty");
    cluster.start().await;
    let mut child =
        command(&cluster, &["--watch", "--interval", "0.2"]).stdout(Stdio::piped()).spawn().expect("it runs");
    let stdout = child.stdout.take().expect("a pipe");
    let blocks = tokio::task::spawn_blocking(move || {
        let mut lines = BufReader::new(stdout).lines();
        let shown = lines.by_ref().map_while(Result::ok);
        let blocks = shown.filter(|line| line.contains("no problems")).take(3).count();
        (blocks, lines)
    });
    // Keep the pipe open: closing it would end the command too.
    let (blocks, _pipe) = tokio::time::timeout(SOON, blocks).await.expect("in time").expect("it reads");
    assert_eq!(blocks, 3);
    let id = child.id().to_string();
    Command::new("kill").args(["-INT", &id]).status().expect("kill runs");
    let ended = tokio::task::spawn_blocking(move || child.wait().expect("it ends"));
    assert!(tokio::time::timeout(SOON, ended).await.expect("in time").expect("a status").success());
    cluster.rhio.finish().await;
}
