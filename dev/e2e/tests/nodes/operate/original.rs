//! What a deployment of the original rhio relies on: its key sources, arguments, `/health` and metrics.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Output;

use common::admin::{holds, send};
use common::buckets::{Kind, pair_of, put, wait_for_object};
use common::{SOON, ha};
use p2panda_core::SigningKey;
use serde_json::{Value, json};
use testkit::{Cluster, LogEvent, Rhio, eventually};

use crate::operate::cli::{command, err, out};

/// A private key in hex, and its public key.
fn key(seed: u8) -> (String, String) {
    let key = SigningKey::from_bytes(&[seed; 32]);
    (key.to_hex(), key.verifying_key().to_string())
}

fn write_key(path: &Path, hex: &str) {
    fs::write(path, hex).unwrap();
    fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
}

fn run(folder: &Path, variables: &[(&str, &str)], arguments: &[&str]) -> Output {
    command(folder, arguments).envs(variables.iter().copied()).output().expect("rhio runs")
}

#[test]
fn the_originals_key_applies_only_where_ours_does_not() {
    let folder = tempfile::tempdir().unwrap();
    let (folder, [variable, original, ours]) = (folder.path(), [1, 2, 3].map(key));
    let set = [("PRIVATE_KEY", variable.0.as_str())];
    let id = |variables: &[(&str, &str)]| {
        let output = run(folder, variables, &["id"]);
        (out(&output), err(&output))
    };
    write_key(&folder.join("private.key"), &original.0);
    assert_eq!(id(&[]), (original.1.clone(), String::new()));
    assert_eq!(id(&[("PRIVATE_KEY", "")]).0, original.1);
    assert_eq!(id(&set), (variable.1.clone(), String::new()));
    for variables in [&set[..], &[]] {
        assert_eq!(run(folder, variables, &["keygen"]).status.code(), Some(1), "a new file would change the identity");
    }
    let malformed = &variable.0[1..];
    let refused = run(folder, &[("PRIVATE_KEY", malformed)], &["id"]);
    assert!(!refused.status.success() && err(&refused).contains("PRIVATE_KEY") && !err(&refused).contains(malformed));
    // A path that was chosen outside the file, or a link to a volume that is not mounted, is never replaced.
    symlink("nowhere", folder.join("link")).unwrap();
    fs::write(folder.join("link.yaml"), "private_key_path: link").unwrap();
    let chosen = [set[0], ("RHIO_PRIVATE_KEY_PATH", "missing")];
    for (variables, arguments) in
        [(&set[..], &["-k", "missing", "id"][..]), (&chosen, &["id"]), (&set, &["-c", "link.yaml", "id"])]
    {
        assert!(err(&run(folder, variables, arguments)).contains("no private key file"), "{arguments:?}");
    }
    for (file, variables, expected) in [("a.yaml", &set[..], &variable.1), ("b.yaml", &[], &original.1)] {
        let made: Value =
            serde_json::from_slice(&run(folder, variables, &["init", "--json", "-c", file]).stdout).unwrap();
        assert_eq!((&made["public_key"], &made["key_generated"]), (&json!(expected), &json!(false)));
        assert_eq!(out(&run(folder, variables, &["id", "-c", file])), *expected);
    }
    assert!(!folder.join("private-key.txt").exists());

    write_key(&folder.join("private-key.txt"), &ours.0);
    let (shown, warnings) = id(&set);
    assert_eq!(shown, ours.1);
    assert!(warnings.contains("PRIVATE_KEY is ignored") && warnings.contains("private.key is ignored"), "{warnings}");
    assert!(!warnings.contains(&variable.0) && !warnings.contains(&original.0));
    assert_eq!(id(&[("PRIVATE_KEY", malformed)]).0, ours.1);
    assert!(!id(&[("PRIVATE_KEY", &ours.0)]).1.contains("PRIVATE_KEY"));
}

#[test]
fn the_originals_arguments_work_or_are_explained() {
    let etc = tempfile::tempdir().unwrap();
    let folder = etc.path();
    fs::create_dir(folder.join("rhio")).unwrap();
    fs::write(folder.join("rhio/config.yaml"), "name: found\npublish: { s3_buckets: [b] }\ns3: {}").unwrap();
    let variables = [
        ("XDG_CONFIG_DIRS", folder.to_str().unwrap()),
        ("NATS", "{credentials={password=sesame}}"),
        ("network_id", "sesame"),
        ("HTTP_BIND_PORT", "tcp://10.0.0.1:80"),
        ("NATS_PORT", "tcp://10.0.0.1:4222"),
    ];
    let checked = run(folder, &variables, &["/usr/local/bin/rhio", "-b", "8080", "check", "--offline"]);
    let text = out(&checked);
    assert!(checked.status.success() && !text.contains("sesame"), "{text}");
    for part in ["node 'found'", "RHIO_NATS instead", "RHIO_NETWORK_ID instead", "--http-bind-port 8080"] {
        assert!(text.contains(part), "{part}: {text}");
    }
    assert_eq!(text.lines().filter(|line| line.starts_with("warn")).count(), 3, "{text}");
    let operator = run(folder, &[], &["/usr/local/bin/rhio-operator", "run"]);
    assert!(operator.status.code() == Some(2) && err(&operator).contains("'command'"), "{}", err(&operator));
}

#[tokio::test]
async fn a_node_runs_on_the_variable_where_its_configured_file_is_missing() {
    let mut a = Cluster::new("a").await;
    let hex = a.rhio.signing_key().to_hex();
    fs::remove_file(a.rhio.key_path()).unwrap();
    a.rhio.set_env("PRIVATE_KEY", &hex);
    a.rhio.set_env("LOG_LEVEL", "DEBUG");
    a.rhio.allow_events(["config_empty", "config_warning"]);
    a.start().await;
    a.rhio.wait_for_event(LogEvent::code("key_loaded").field("source", "PRIVATE_KEY"), SOON).await;
    assert!(a.rhio.wait_for_event("config_warning", SOON).await.message.contains("RHIO_LOG_LEVEL"));
    assert_eq!(a.rhio.get("/api/v1/status").await.json()["public_key"], a.rhio.public_key());
    let arguments = ["check", "-c", "config.yaml"];
    let checked = out(&run(a.rhio.folder(), &[("PRIVATE_KEY", &hex)], &arguments));
    assert!(checked.contains(&format!("PRIVATE_KEY: the public key is {}", a.rhio.public_key())), "{checked}");
    assert!(!a.rhio.key_path().exists() && !a.rhio.has_text(&hex) && !checked.contains(&hex));
    a.rhio.finish().await;
}

/// Waits for this response, in which every `last_check_time` is a number and left out.
async fn wait_for_health(rhio: &Rhio, path: &str, expected: &Value) {
    eventually!(SOON, format!("{path} at {}", rhio.name()), {
        let mut health = rhio.get(path).await.json();
        for list in ["/streams/published", "/streams/subscribed", "/stores/published", "/stores/subscribed"] {
            for entry in health.pointer_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
                entry.as_object_mut().unwrap().retain(|key, value| key != "last_check_time" || !value.is_u64());
            }
        }
        if health == *expected { Ok(()) } else { Err(health.to_string()) }
    });
}

async fn wait_for_series(rhio: &Rhio, expected: &[&str]) {
    eventually!(SOON, "the original's counters", {
        let body = rhio.get("/metrics").await.body;
        let found: Vec<_> =
            body.lines().filter(|line| line.starts_with("message_") || line.starts_with("blobs_")).collect();
        if found == expected { Ok(()) } else { Err(found.join("\n")) }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn health_and_metrics_have_the_originals_shape_on_every_replica() {
    let (mut a, mut b) = pair_of(Kind::Folder, Kind::Folder, None).await;
    tokio::join!(a.create_stream("S", &["s.>"]), b.create_stream("S", &["s.>"]));
    a.publish("s.>", "S");
    b.subscribe("s.>", "S", &a);
    b.rhio.config.extra = "health_format: original\n".into();
    send(&a, 0..3).await;
    put(&a, "out", "key", "one").await;
    let mut b = ha::site(b, 2, &mut a).await;
    tokio::join!(a.start(), b.start());
    holds(&b, 0..3).await;
    wait_for_object(&b, "inbox", "key", b"one").await;
    let (leader, standby) = (&b.replicas[b.leader().await], &b.replicas[b.standby().await]);

    let published = json!({
        "status": "Running",
        "msg": null,
        "streams": { "published": [{ "stream": "S", "subject": "s.>", "status": "Active", "last_error": null }], "subscribed": [] },
        "stores": { "published": [{ "bucket": "out", "status": "Active", "last_error": null }], "subscribed": [] },
    });
    wait_for_health(&a.rhio, "/health?format=original", &published).await;
    assert!(a.rhio.get("/health?probe=1").await.json()["problems"].is_array());

    standby.cli_ok(&["pause", "S"]).await;
    let source = a.rhio.public_key();
    let stream = json!({ "source": source, "stream": "S", "subject": "s.>", "status": "Inactive", "last_error": "the subscription is paused" });
    let store = json!({ "source": source, "remote_bucket": "out", "local_bucket": "inbox", "status": "Active", "last_error": null });
    let subscribed = json!({
        "status": "Running",
        "msg": null,
        "streams": { "published": [], "subscribed": [stream] },
        "stores": { "published": [], "subscribed": [store] },
    });
    for replica in [leader, standby] {
        wait_for_health(replica, "/health", &subscribed).await;
        assert!(replica.get("/health?format=rhio").await.json()["problems"].is_array());
        assert_eq!(replica.get("/health?format=other").await.status, 400);
        replica.cli_ok(&["status"]).await;
    }

    wait_for_series(&a.rhio, &[r#"message_receive_total{source="nats",subject="s.>"} 3"#]).await;
    let series = [
        r#"blobs_download_total{local_bucket="inbox",msg_type="done",remote_bucket="out"} 1"#,
        r#"blobs_download_total{local_bucket="inbox",msg_type="error",remote_bucket="out"} 0"#,
        r#"message_receive_total{msg_type="blob_announcement",remote_bucket="out",source="network"} 1"#,
        r#"message_receive_total{msg_type="nats_message",source="network",subject="s.>"} 3"#,
    ];
    wait_for_series(leader, &series).await;
    tokio::join!(a.rhio.finish(), b.finish());
}

/// A file with only the original's keys. It publishes the site's subject and bucket, and subscribes to the peer's.
fn originals_configuration(site: &Cluster, peer: &Cluster) -> String {
    let config = &site.rhio.config;
    let key = peer.rhio.public_key();
    let subject = |site: &Cluster| format!("load.{}", site.rhio.name());
    let file = json!({
        "bind_port": config.bind_port,
        "http_bind_port": config.http_bind_port,
        "network_id": config.network_id,
        "private_key_path": site.rhio.key_path(),
        "nats": {"endpoint": config.nats_endpoint},
        "s3": {
            "endpoint": site.s3().endpoint(),
            "region": "us-east-1",
            "watcher_poll_interval_millis": 200,
            "credentials": {"access_key": testkit::S3_ACCESS_KEY, "secret_key": testkit::S3_SECRET_KEY},
        },
        "nodes": [{"public_key": key, "endpoints": [peer.rhio.endpoint()]}],
        "publish": {"s3_buckets": ["out"], "nats_subjects": [{"subject": subject(site), "stream": "load"}]},
        "subscribe": {
            "s3_buckets": [{"remote_bucket": "out", "local_bucket": "inbox", "public_key": key}],
            "nats_subjects": [{"subject": subject(peer), "stream": "load", "public_key": key}],
        },
    });
    file.to_string()
}

#[tokio::test]
async fn two_sites_replicate_with_the_originals_configuration() {
    let (mut a, mut b) = tokio::join!(Cluster::with_s3("a"), Cluster::with_s3("b"));
    let files = [originals_configuration(&a, &b), originals_configuration(&b, &a)];
    for (site, file) in [&mut a, &mut b].into_iter().zip(files) {
        site.rhio.use_default_access();
        site.rhio.write_config_text(&file);
        site.rhio.set_env("RHIO_HTTP_BIND_ADDRESS", "127.0.0.1");
        site.rhio.set_env("RHIO_LOG_FORMAT", "json");
        common::expect_restarts(site);
        site.create_stream("load", &["load.*"]).await;
        tokio::join!(site.create_bucket("out"), site.create_bucket("inbox"));
        common::publish(site, &format!("load.{}", site.rhio.name()), &[], "1").await;
        put(site, "out", site.rhio.name(), "content").await;
    }
    common::start(&mut a, &mut b).await;
    for (site, peer) in [(&a, "b"), (&b, "a")] {
        assert_eq!(common::wait_for_records(site, "load", 2).await[1].subject, format!("load.{peer}"));
        wait_for_object(site, "inbox", peer, b"content").await;
    }
    common::finish(a, b).await;
}
