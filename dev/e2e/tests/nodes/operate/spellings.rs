//! Addresses, durations and the API token are written in the same way in every command.

use std::fs;

use common::buckets::{Kind, bucket_pair, get};
use common::{SOON, finish, start};
use testkit::{Cluster, eventually};

use crate::operate::cli::{err, out, rhio};
use crate::operate::secure::{TOKEN, secured};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

async fn ok(node: &Cluster, line: &str) -> String {
    node.rhio.cli_ok(&words(line)).await
}

async fn wait_for_uploads(node: &Cluster, bucket: &str) {
    fs::write(node.rhio.folder().join("file"), "content").unwrap();
    eventually!(SOON, "an upload", node.rhio.cli(&["put", "file", bucket]).await.status.success());
}

#[tokio::test]
async fn an_address_may_start_with_its_node_in_every_command() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.rhio.rewrite_config(|config| config.extra.push_str("name: berlin\n"));
    start(&mut a, &mut b).await;
    wait_for_uploads(&a, "out").await;
    let author = a.rhio.public_key();
    let subscriber = b.rhio.public_key();
    for (key, node) in ["", "self/", "berlin/", &format!("{author}/")].into_iter().enumerate() {
        ok(&a, &format!("put file {node}out/{key} --timeout 1m")).await;
        ok(&a, &format!("wait {node}out/{key} --node {subscriber} --strict --timeout 1m")).await;
        assert_eq!(get(&b, "inbox", &key.to_string()).await.unwrap(), b"content"[..]);
        ok(&a, &format!("proof export {node}out/{key} -o proof")).await;
        ok(&a, &format!("proof verify proof --author {author} --content file")).await;
        assert_eq!(ok(&a, &format!("get self/out/{key} -o - --timeout 1m")).await, "content");
    }
    ok(&b, &format!("proof export {author}/out/0 -o proof")).await;
    for line in [
        format!("put file {subscriber}/out/0"),
        format!("wait {subscriber}/out/0 --node {subscriber}"),
        format!("proof export {subscriber}/out/0 -o proof"),
        format!("proof export self/out/0 -o proof --node {subscriber}"),
    ] {
        assert_eq!(a.rhio.cli(&words(&line)).await.status.code(), Some(1), "{line}");
    }
    finish(a, b).await;
}

#[tokio::test]
async fn a_bucket_that_is_named_like_the_node_takes_precedence() {
    let (mut a, mut b) = bucket_pair(Kind::Folder).await;
    a.create_bucket("self").await;
    a.publish_bucket("self");
    start(&mut a, &mut b).await;
    wait_for_uploads(&a, "out").await;
    wait_for_uploads(&a, "self").await;
    ok(&a, "put file self/out/key").await;
    assert!(get(&a, "self", "out/key").await.is_some() && get(&a, "out", "key").await.is_none());
    ok(&a, "proof export self/out/key -o proof").await;
    let subscriber = b.rhio.public_key();
    ok(&a, &format!("wait out --node {subscriber}")).await;
    let unsubscribed = a.rhio.cli(&["wait", "self/out", "--node", &subscriber, "--timeout", "0"]).await;
    assert_eq!(unsubscribed.status.code(), Some(1), "{unsubscribed:?}");
    finish(a, b).await;
}

#[tokio::test]
async fn a_token_file_reaches_a_node_without_its_configuration() {
    let mut a = secured(None).await;
    a.start().await;
    let elsewhere = tempfile::tempdir().unwrap();
    fs::write(elsewhere.path().join("token"), format!("{TOKEN}\n")).unwrap();
    let url = a.rhio.http_url().replace("http://", "");
    let run = |line: &str| rhio(elsewhere.path(), &words(&format!("{line} --url {url}")));
    let invite = "invite --name b --ttl 1.5m --endpoint 127.0.0.1:1";
    for line in ["status", "peers ls", "ls", "receipts", "collection put users ada {}", invite] {
        eventually!(SOON, "the command", {
            let output = run(&format!("{line} --token-file token"));
            if output.status.success() { Ok(()) } else { Err(format!("{line}: {output:?}")) }
        });
        assert!(err(&run(line)).contains("--token-file"), "{line}");
        assert_eq!(run(&format!("{line} --token-file missing")).status.code(), Some(2), "{line}");
    }
    for verb in ["ls", "list"] {
        assert!(out(&run(&format!("collection {verb} --token-file token"))).starts_with("users  "));
        assert_eq!(out(&run(&format!("collection {verb} users --token-file token"))), "ada  {}");
        assert_eq!(run(&format!("collection {verb} --limit 1")).status.code(), Some(2));
    }
    a.rhio.finish().await;
}

#[test]
fn init_writes_the_token_to_the_given_file() {
    let folder = tempfile::tempdir().unwrap();
    let run = |line: &str| rhio(folder.path(), &words(line));
    for line in ["init --secure=false --token-file mine", "init --token-file config.yaml"] {
        assert_eq!(run(line).status.code(), Some(2), "{line}");
    }
    assert!(run("init --token-file mine").status.success());
    assert!(out(&run("config")).contains("/mine\""));
}
