//! `rhio init`.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::Value;
use testkit::{Cluster, Rhio};

use crate::operate::cli::{err, out, rhio};
use crate::operate::config::{KEY_A, load, load_with};

#[test]
fn it_writes_a_valid_file_and_a_private_key_and_overwrites_neither() {
    let folder = tempfile::tempdir().unwrap();
    let run = |arguments: &[&str]| rhio(folder.path(), arguments);
    let (file, key) = (folder.path().join("config.yaml"), folder.path().join("private-key.txt"));
    let first = run(&["init"]);
    assert!(first.status.success(), "{first:?}");
    let public_key = out(&run(&["id"]));
    assert!(public_key.len() == 64 && out(&first).contains(&public_key), "{first:?}");
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(run(&["check", "--offline"]).status.code(), Some(0));
    let before = [&file, &key].map(|path| fs::read_to_string(path).unwrap());
    assert!(!out(&first).contains(before[1].trim()));

    let again = run(&["init", "--name", "other"]);
    assert!(again.status.code() == Some(1) && err(&again).contains("refusing to overwrite config.yaml"), "{again:?}");
    assert_eq!([&file, &key].map(|path| fs::read_to_string(path).unwrap()), before);

    // What a crash between the two files leaves.
    fs::remove_file(&file).unwrap();
    let resumed: Value = serde_json::from_slice(&run(&["init", "--json"]).stdout).unwrap();
    assert_eq!((&resumed["public_key"], &resumed["key_generated"]), (&public_key.into(), &false.into()));

    let uncommented = before[0].replace("\n# ", "\n## ").replace("\n##  ", "\n#  ").replace("\n#", "\n");
    let uncommented = uncommented.replace("<the peer's `rhio id`>", KEY_A).replace("_file:", ":");
    let loaded = load_with(&uncommented, &[]).unwrap_or_else(|error| panic!("{error}\n{uncommented}"));
    assert_eq!((loaded.warnings.len(), loaded.config.subscribe.s3_buckets.len()), (0, 1));
}

#[test]
fn it_writes_a_private_token_and_never_prints_or_replaces_it() {
    let folder = tempfile::tempdir().unwrap();
    let (file, token_file) = (folder.path().join("config.yaml"), folder.path().join("api-token.txt"));
    let made = rhio(folder.path(), &["init"]);
    let token = fs::read_to_string(&token_file).unwrap();
    assert_eq!(token_file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    assert!(token.trim().len() == 64 && !(out(&made) + &err(&made)).contains(token.trim()));
    let config = load(&fs::read_to_string(&file).unwrap());
    assert!(config.api_require_token && !config.api_is_strict && config.api_token.is_some());

    fs::remove_file(&file).unwrap();
    assert!(rhio(folder.path(), &["init", "--secure"]).status.success());
    let config = load(&fs::read_to_string(&file).unwrap());
    assert!(config.api_require_token && config.api_is_strict);
    assert_eq!(config.api_token.unwrap().expose(), token.trim());
}

#[test]
fn a_lab_gets_an_open_api_and_no_token() {
    let folder = tempfile::tempdir().unwrap();
    assert!(rhio(folder.path(), &["init", "--secure=false"]).status.success());
    let config = load(&fs::read_to_string(folder.path().join("config.yaml")).unwrap());
    assert!(!config.api_require_token && !folder.path().join("api-token.txt").exists());
}

#[test]
fn options_are_written_into_the_file() {
    let folder = tempfile::tempdir().unwrap();
    let options = ["-p", "1", "--http-bind-port", "0", "-k", "keys/it's \"#1\"", "-b", "cache", "-l", "=TRACE"];
    let made = rhio(folder.path(), &[&options[..], &["-c", "etc/node.yaml", "init", "--name", "007"]].concat());
    assert!(made.status.success(), "{made:?}");
    let config = load(&fs::read_to_string(folder.path().join("etc/node.yaml")).unwrap());
    assert_eq!((config.name.as_deref(), config.bind_port, config.http_bind_port), (Some("007"), 1, 0));
    assert_eq!((config.blobs_dir.to_str(), config.log_level.as_str()), (Some("cache"), "=TRACE"));
    assert!(config.private_key_path.ends_with("keys/it's \"#1\"") && config.private_key_path.is_file());
}

#[test]
fn invalid_options_write_nothing() {
    let folder = tempfile::tempdir().unwrap();
    for arguments in [&["init", "--name", "a b"][..], &["-l", "LOUD", "init"], &["-k", "./config.yaml", "init"]] {
        assert_eq!(rhio(folder.path(), arguments).status.code(), Some(2), "{arguments:?}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0, "{arguments:?}");
    }
}

#[tokio::test]
async fn the_node_runs_from_another_directory_and_keeps_its_identity_after_a_kill() {
    let (a, folder) = (Cluster::new("a").await, tempfile::tempdir().unwrap());
    let mut node = Rhio::builder("berlin")
        .env("RHIO_HTTP_BIND_ADDRESS", "127.0.0.1")
        .env("RHIO_NATS__ENDPOINT", &a.nats.address())
        .build();
    let http = node.config.http_bind_port.to_string();
    let made = rhio(folder.path(), &["-p", "0", "--http-bind-port", &http, "init", "--name", "berlin", "--json"]);
    let made: Value = serde_json::from_slice(&made.stdout).unwrap();
    node.write_config_text(&fs::read_to_string(folder.path().join("config.yaml")).unwrap());
    node.use_default_access();
    for _ in 0..2 {
        node.start().await;
        assert_eq!(node.get("/api/v1/status").await.status, 401);
        let token = fs::read_to_string(folder.path().join("api-token.txt")).unwrap();
        let status = node.request("GET", "/api/v1/status", Some(token.trim()), "").await.json();
        assert_eq!((&status["public_key"], &status["name"]), (&made["public_key"], &made["name"]));
        node.kill();
    }
}
