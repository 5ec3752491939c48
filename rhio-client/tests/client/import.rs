//! `rhio-client import` with a node's API token.

use std::fs;
use std::process::Command;
use std::time::Duration;

use futures_util::StreamExt;
use testkit::{Cluster, eventually};

const TOKEN: &str = "a-token-for-the-import-test";
const DEADLINE: Duration = Duration::from_secs(30);

/// A node that has imported `file` with the token, and whether the token crossed NATS.
async fn imported(require_token: bool) -> (Cluster, bool) {
    let mut node = Cluster::with_folder("a").await;
    node.create_bucket("out").await;
    node.publish_bucket("out");
    let dir = node.rhio.folder().join("import");
    fs::create_dir(&dir).unwrap();
    for (name, content) in [("file", "content"), ("token", TOKEN), ("wrong", "guess"), ("lines", "a\r\nb: c")] {
        fs::write(dir.join(name), content).unwrap();
    }
    node.rhio.config.import_dirs = vec![dir.display().to_string()];
    node.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN}, require_token: {require_token} }}\n"));
    node.start().await;
    eventually!(DEADLINE, "an import", import(&node, "--token-file token --timeout 1m"));

    let client = node.client().await;
    let requests = client.subscribe("rhio.*").await.unwrap();
    client.request("rhio.status", "".into()).await.unwrap();
    import(&node, "self/out/a/ --token-file token --timeout 60").unwrap();
    assert_eq!(fs::read(node.folder().join("out/a/file")).unwrap(), b"content");
    client.publish("rhio.end", "".into()).await.unwrap();
    let seen = requests.take_while(|message| std::future::ready(message.subject.as_str() != "rhio.end"));
    let seen = tokio::time::timeout(DEADLINE, seen.collect::<Vec<_>>()).await.unwrap();
    (node, format!("{seen:?}").contains(TOKEN))
}

fn import(node: &Cluster, arguments: &str) -> Result<(), String> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rhio-client"));
    command.env_clear().current_dir(node.rhio.folder().join("import"));
    command.args(["--endpoint", &node.nats.address(), "import", "file"]).args(arguments.split_whitespace());
    let output = command.output().unwrap();
    if output.status.success() { Ok(()) } else { Err(String::from_utf8(output.stderr).unwrap()) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_secured_node_imports_only_with_its_token() {
    let (node, was_sent) = imported(true).await;
    assert!(was_sent);
    for (option, reason) in
        [("", "--token-file"), ("--token-file wrong", "invalid API token"), ("--token-file lines", "does not allow")]
    {
        let refusal = import(&node, &format!("--key refused {option}")).unwrap_err();
        assert!(refusal.contains(reason), "{refusal}");
    }
    assert!(!node.folder().join("out/refused").exists());
    node.rhio.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_token_is_not_sent_unless_it_is_required() {
    let (node, was_sent) = imported(false).await;
    assert!(!was_sent);
    node.rhio.finish().await;
}
