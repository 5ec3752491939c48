//! The program prints neither a secret that was given in the wrong place nor a control character.

use std::process::Command;

use tempfile::TempDir;

const HEX: &str = "1f7c0a9e5b3d4f6071829aabbccddeeff00112233445566778899aabbccddee0";
const SEED: &str = "SUACSSL3UAHUDXKFSNVUZRF5UHPMWZ6BFDTJ7M6USDXIEDNPPQYYYCU3VY";

/// The exit status and all output.
fn run(home: &TempDir, arguments: &[&str]) -> (Option<i32>, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rhio-client"));
    let output = command.args(arguments).current_dir(home).env_clear().env("HOME", home.path()).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_secret_in_the_wrong_place_is_not_shown_and_names_no_file() {
    let home = tempfile::tempdir().unwrap();
    for (arguments, expected) in [
        (&["--private-key", HEX, "id"][..], "looks like a key"),
        (&["--private-key", HEX, "keygen"], "looks like a key"),
        (&["keygen", SEED], "looks like a key"),
        (&["--nkey", SEED, "id"], "looks like a key"),
        (&["--creds", SEED, "id"], "looks like a key"),
        (&[HEX], "unrecognized subcommand"),
        (&["id", "nats://u:sesame@localhost"], "unexpected argument"),
        (&["verify", "--stream", "S", "--signer", SEED], "--signer"),
        (&["-e", "nats://u:sesame", "-s", "s", "sub"], "has the port [redacted]"),
        (&["-e", "nats://u:sesame,x@localhost", "-s", "s", "sub"], "has the port [redacted]"),
        (&["-s", "s", "pub", "x", "-H", "Authorization Bearer sesame"], "header 1 has no colon"),
    ] {
        let (code, output) = run(&home, arguments);
        assert!(code == Some(2) && output.contains(expected), "{arguments:?}: {code:?}: {output}");
        assert!(!["sesame", HEX, SEED].iter().any(|secret| output.contains(secret)), "{output}");
    }
    assert_eq!(std::fs::read_dir(home.path()).unwrap().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn names_of_files_and_streams_are_escaped() {
    let server = testkit::NatsServer::start(testkit::NatsOptions::new()).await;
    testkit::create_stream(&server.client().await, "S\u{202e}", &["s.>"], serde_json::json!({})).await.unwrap();
    let (home, address) = (tempfile::tempdir().unwrap(), server.address());
    let key = "key\r\x1b[2J\u{9b}";
    let (code, output) = run(&home, &["-e", &address, "-k", key, "-s", "s.a", "--json", "pub", "x"]);
    assert_eq!(code, Some(0), "{output}");
    assert!(output.contains(r"key\r\u{1b}[2J\u{9b}") && output.contains(r#""S\u202e""#), "{output}");
    assert!(!output.contains(['\r', '\x1b', '\u{9b}', '\u{202e}']), "{output}");
    let (code, output) = run(&home, &[key]);
    assert!(code == Some(2) && output.contains(r"key\r\u{1b}[2J\u{9b}"), "{output}");
}
