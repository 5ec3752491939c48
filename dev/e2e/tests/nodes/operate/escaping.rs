//! Outside text can neither forge a line nor control a terminal: in the log, in commands' output and in NATS replies.

use std::process::Output;

use common::SOON;
use common::buckets::{Kind, ask, cluster};
use serde_json::{Value, json};
use testkit::Cluster;

use crate::operate::cli::{command, err, out, rhio};

/// Line ends, ESC, C1 controls, Unicode line separators and bidi overrides.
const HOSTILE: &str = "x\nFORGED\r\x1b[2J\x7f\u{85}\u{9b}31m\u{2028}\u{2029}\u{202e}\u{2066}y";

/// Expects that the text shows [`HOSTILE`], and harmlessly.
#[track_caller]
fn assert_escaped(text: &str) {
    assert!(text.contains("FORGED"), "{text}");
    assert!(!text.lines().any(|line| line.starts_with("FORGED")), "{text}");
    let raw = text.chars().find(|c| *c != '\n' && !c.is_ascii_graphic() && HOSTILE.contains(*c));
    assert_eq!(raw, None, "{text}");
}

async fn run(cluster: &Cluster, arguments: &[&str]) -> Output {
    let mut command = command(cluster.rhio.folder(), arguments);
    tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
}

/// A node that has imported a file with a hostile name, and has refused to import a missing one.
async fn importer(log_format: &str) -> Cluster {
    let mut a = cluster("a", Kind::Folder).await;
    a.create_bucket("out").await;
    a.publish_bucket("out");
    let folder = a.rhio.folder().join("import");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join(HOSTILE), "content").unwrap();
    a.rhio.config.import_dirs = vec![folder.display().to_string()];
    a.rhio.config.import_bucket = Some("out".into());
    a.rhio.config.log_format = log_format.into();
    a.start().await;
    let request = |name: &str| json!({ "path": folder.join(name) }).to_string();
    testkit::eventually!(SOON, "the import", ask(&a, "rhio.import", &request(HOSTILE)).await.is_ok());
    ask(&a, "rhio.import", &request(&format!("missing {HOSTILE}"))).await.unwrap_err();
    a.rhio.wait_for_text("import_failed", SOON).await;
    a
}

#[tokio::test]
async fn the_text_log_has_one_line_for_each_event() {
    let a = importer("text").await;
    let log = std::fs::read_to_string(a.rhio.log_path()).unwrap();
    assert_escaped(&log);
    assert!(log.lines().all(|line| line.starts_with("20")), "a time begins each line: {log}");
    assert!(
        log.lines().any(|line| line.contains("file_imported") && line.contains(r"key=x\nFORGED\r\u{1b}[2J")),
        "{log}"
    );
    a.rhio.finish().await;
}

#[tokio::test]
async fn the_json_log_is_escaped_and_keeps_the_values() {
    let a = importer("json").await;
    assert_escaped(&std::fs::read_to_string(a.rhio.log_path()).unwrap());
    let logs = a.rhio.logs();
    assert!(logs.iter().all(|line| line.json.is_object()));
    let imported = logs.iter().find(|line| line.code() == "file_imported").expect("the import is logged");
    assert_eq!(imported.field("key"), Some(&Value::from(HOSTILE)));
    a.rhio.finish().await;
}

#[tokio::test]
async fn status_check_resync_and_replies_are_escaped() {
    let mut a = Cluster::new("a").await;
    a.rhio.allow_events(["config_empty", "config_warning"]);
    a.rhio.set_env("RHIO_NETWORK_ID", HOSTILE);
    a.start().await;

    // `ask` compares Nats-Service-Error with the payload.
    let (code, reason) = ask(&a, "rhio.resync", HOSTILE).await.unwrap_err();
    assert!(code == 404 && !reason.contains('\n'), "{code} {reason}");
    assert_escaped(&reason);
    assert_escaped(&err(&run(&a, &["resync", HOSTILE]).await));

    assert_escaped(&out(&run(&a, &["status"]).await));
    let status = out(&run(&a, &["status", "--json"]).await);
    assert_escaped(&status);
    assert_eq!(serde_json::from_str::<Value>(&status).unwrap()["network_id"], HOSTILE);

    let folder = HOSTILE.replace('\n', " ");
    assert_escaped(&out(&run(&a, &["check", "--blobs-dir", &folder]).await));
    let findings = out(&run(&a, &["check", "--json", "--blobs-dir", &folder]).await);
    assert_escaped(&findings);
    assert!(serde_json::from_str::<Vec<Value>>(&findings).unwrap().iter().any(|finding| finding["name"] == *folder));
    a.rhio.finish().await;
}

#[test]
fn errors_before_the_start_are_escaped() {
    let folder = tempfile::tempdir().unwrap();
    let name = HOSTILE.replace('\n', " ");
    for arguments in
        [&[name.as_str()][..], &["-p", &name], &["-l", HOSTILE, "id"], &["-c", &name, "id"], &["-k", &name, "id"]]
    {
        let output = rhio(folder.path(), arguments);
        assert!(!output.status.success());
        assert_escaped(&err(&output));
    }
}
