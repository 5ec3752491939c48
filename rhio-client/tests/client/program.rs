//! Runs the program as a shell would, with pipes.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use async_nats::HeaderMap;
use tempfile::TempDir;
use testkit::login::Certificates;
use testkit::{NatsOptions, NatsServer, PortLease, eventually};

use super::server;

/// rhio-client with its own home directory, for its key and state.
fn program(home: &TempDir, server: &NatsServer, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_rhio-client"));
    command.args(arguments).env_clear().env("HOME", home.path()).env("RHIO_NATS__ENDPOINT", server.address());
    command
}

fn run(home: &TempDir, server: &NatsServer, arguments: &[&str], input: &[u8]) -> Output {
    let mut command = program(home, server, arguments);
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("the program starts");
    child.stdin.take().unwrap().write_all(input).unwrap();
    child.wait_with_output().unwrap()
}

fn text(output: &[u8]) -> String {
    String::from_utf8(output.to_vec()).unwrap()
}

/// Kills the subscriber process on drop.
struct Listening(Child);

impl Drop for Listening {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lines_of_standard_input_are_published_as_they_are() {
    let (server, client) = server().await;
    let home = tempfile::tempdir().unwrap();
    let ended = run(&home, &server, &["--subject", "s.a"], b"one\n\n\xff\x1b[2J\nlast");
    assert_eq!(ended.status.code(), Some(0), "{}", text(&ended.stderr));
    assert_eq!(text(&ended.stdout), "");
    let stream = async_nats::jetstream::new(client).get_stream("S").await.unwrap();
    for (number, payload) in [&b"one"[..], b"", b"\xff\x1b[2J", b"last"].iter().enumerate() {
        assert_eq!(stream.get_raw_message(number as u64 + 1).await.unwrap().payload, *payload);
    }
    let id = run(&home, &server, &["id"], b"");
    let verified = run(&home, &server, &["verify", "--stream", "S"], b"");
    assert_eq!(
        (verified.status.code(), &*text(&verified.stdout)),
        (Some(0), &*format!("4 messages: 4 verified, 0 unsigned\n4 by {}", text(&id.stdout))),
        "{}",
        text(&verified.stderr)
    );
    let all = text(&run(&home, &server, &["verify", "--stream", "S", "--json"], b"").stdout);
    assert_eq!(all.matches(text(&id.stdout).trim()).count(), 5, "{all}");
    assert!(all.contains("payload_base64") && all.contains("\"good\":true"), "{all}");
    let by = |key: &str| run(&home, &server, &["verify", "--stream", "S", "--signer", key], b"");
    assert_eq!(by(text(&id.stdout).trim()).status.code(), Some(0));
    let others = by("8a88e3dd7409f195fd52db2d3cba5d72ca6709bf1d94121bf3748801b40f6f5c");
    assert_eq!(others.status.code(), Some(1));
    assert!(text(&others.stdout).contains("4 not signed by a required signer"), "{}", text(&others.stdout));
}

#[tokio::test(flavor = "multi_thread")]
async fn received_messages_are_printed_escaped_with_their_verdict() {
    let (server, client) = server().await;
    let home = tempfile::tempdir().unwrap();
    let mut command = program(&home, &server, &["sub", "--subject", "s.>"]);
    let mut child = Listening(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let mut stderr = String::new();
    BufReader::new(child.0.stderr.take().unwrap()).read_line(&mut stderr).unwrap();
    assert_eq!(stderr, "subscribed to s.>\n");
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines().map(Result::unwrap);

    let sent = run(&home, &server, &["pub", "-s", "s.a", "--header", "Unit: kWh", "5"], b"");
    assert_eq!(sent.status.code(), Some(0), "{}", text(&sent.stderr));
    let id = text(&run(&home, &server, &["id"], b"").stdout).trim().to_owned();
    assert_eq!(lines.next().unwrap(), format!("verified {id} s.a 5"));

    client.publish("s.b", "\x1b]0;x\x07\nverified".into()).await.unwrap();
    assert_eq!(lines.next().unwrap(), "unsigned - s.b \\u{1b}]0;x\\u{7}\\nverified");

    let stream = async_nats::jetstream::new(client.clone()).get_stream("S").await.unwrap();
    let mut headers: HeaderMap = stream.get_raw_message(1).await.unwrap().headers;
    headers.insert("Nats-Msg-Id", "other");
    client.publish_with_headers("s.a", headers, "6".into()).await.unwrap();
    let expected = format!("INVALID: payload does not match the signature {id} s.a 6");
    assert_eq!(lines.next().unwrap(), expected);

    eventually!(Duration::from_secs(10), "the stream to have three messages", {
        stream.get_info().await.unwrap().state.messages == 3
    });
    let verified = run(&home, &server, &["verify", "--stream", "S"], b"");
    let found = text(&verified.stdout);
    assert_eq!(verified.status.code(), Some(1), "{found}");
    assert_eq!(found, format!("3 {expected}\n3 messages: 1 verified, 1 unsigned, 1 INVALID\n1 by {id}\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn mapped_messages_verify_only_with_their_mapping() {
    const MAPS: [&str; 4] = ["--map", "s.>=hub.hamburg.s.>", "--map", "s.>=hub.munich.s.>"];
    let (server, client) = server().await;
    testkit::create_stream(&client, "HUB", &["hub.>"], serde_json::json!({})).await.unwrap();
    let context = async_nats::jetstream::new(client);
    let [hamburg, munich, home] = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let mut command = program(&home, &server, &[&["sub", "-s", "hub.>", "--json"], &MAPS[..]].concat());
    let mut child = Listening(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    BufReader::new(child.0.stderr.take().unwrap()).read_line(&mut String::new()).unwrap();
    let mut lines = BufReader::new(child.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    let mut next = || serde_json::from_str::<serde_json::Value>(&lines.next().unwrap()).unwrap();
    // Stores a message of S under another subject, as a subscription with `local_subject` does.
    let copy = async |sequence, subject: &'static str| {
        let message = context.get_stream("S").await.unwrap().get_raw_message(sequence).await.unwrap();
        let mut headers: HeaderMap = message.headers;
        headers.insert("Nats-Msg-Id", format!("{sequence} {subject}").as_str());
        headers.insert("X-Rhio-PublicKey", "00");
        context.publish_with_headers(subject, headers, message.payload).await.unwrap().await.unwrap();
    };
    let verify = |maps: &[&str]| {
        let ended = run(&home, &server, &[&["verify", "--stream", "HUB"], maps].concat(), b"");
        (ended.status.code(), text(&ended.stdout) + &text(&ended.stderr))
    };

    for (app, subject) in [(&hamburg, "s.a"), (&munich, "s.a"), (&home, "hub.local")] {
        assert!(run(app, &server, &["pub", "-s", subject, "5"], b"").status.success());
    }
    copy(1, "hub.hamburg.s.a").await;
    copy(2, "hub.munich.s.a").await;
    for (subject, signed) in [("hub.local", "hub.local"), ("hub.hamburg.s.a", "s.a"), ("hub.munich.s.a", "s.a")] {
        let line = next();
        assert_eq!([&line["verdict"], &line["subject"], &line["signed_subject"]], ["verified", subject, signed]);
    }
    let (status, found) = verify(&MAPS);
    assert!(status == Some(0) && found.starts_with("3 messages: 3 verified"), "{found}");
    let (status, found) = verify(&MAPS[..2]);
    assert!(status == Some(1) && found.contains("2 verified, 0 unsigned, 1 INVALID"), "{found}");
    assert!(found.contains("sets local_subject, pass it, as in --map 's.>=hub.munich.s.>')"), "{found}");

    copy(1, "hub.hamburg.s.b").await;
    assert_eq!(next()["reason"], "signed for a different subject, 's.a'");
    copy(1, "hub.munich.s.a").await;
    assert!(next()["remark"].as_str().unwrap().starts_with("REPEATED"));
    let (status, found) = verify(&MAPS);
    assert!(status == Some(1) && found.contains("1 INVALID, 1 REPEATED"), "{found}");
    let (status, why) = verify(&["--map", "s.>=hub.*"]);
    assert!(status == Some(2) && why.contains("only in literal tokens"), "{why}");
}

#[tokio::test(flavor = "multi_thread")]
async fn usage_errors_and_failures_have_different_exit_codes() {
    let (server, _client) = server().await;
    let home = tempfile::tempdir().unwrap();
    let outcome = |arguments: &[&str], input: &[u8]| {
        let ended = run(&home, &server, arguments, input);
        (ended.status.code(), text(&ended.stderr))
    };
    let (status, why) = outcome(&[], b"x\n");
    assert!(status == Some(2) && why.contains("--subject"), "{why}");
    assert_eq!(outcome(&["--endpoint", "http://x", "sub", "-s", "a"], b"").0, Some(2));
    let (status, why) = outcome(&["verify", "--stream", "None"], b"");
    assert!(status == Some(1) && why.contains("'None': stream not found"), "{why}");
    let (status, why) = outcome(&["-s", "a b"], b"x\n");
    assert!(status == Some(1) && why.contains("whitespace"), "{why}");
    let made = run(&home, &server, &["keygen", "-k", &home.path().join("new.txt").to_string_lossy()], b"");
    assert_eq!((made.status.code(), made.stdout.len()), (Some(0), 65));
    assert!(text(&run(&home, &server, &["completions", "bash"], b"").stdout).contains("rhio-client"));
}

#[tokio::test]
async fn it_connects_with_the_handshake_first_over_websockets_and_to_a_self_signed_certificate() {
    let (home, certificates, port) = (TempDir::new().unwrap(), Certificates::new(), PortLease::take());
    certificates.self_sign("127.0.0.1", false);
    let tls = certificates.server_config_with("handshake_first: true");
    let websocket = format!("websocket {{ listen: \"127.0.0.1:{}\", no_tls: true }}", port.port());
    let server = NatsServer::start(NatsOptions::new().config(&tls).config(&websocket)).await;
    let (url, ca) = (format!("ws://127.0.0.1:{}", port.port()), certificates.file("ca.pem").display().to_string());
    let client = async_nats::connect(&url).await.unwrap();
    testkit::create_stream(&client, "S", &["s.>"], serde_json::json!({})).await.unwrap();
    for (before, options) in
        [&["-e", &url][..], &["--tls-ca", &ca], &["--tls-ca", &ca, "--tls-first"]].iter().enumerate()
    {
        for command in [&["-s", "s.x", "pub", "hello"][..], &["verify", "--stream", "S"]] {
            let output = run(&home, &server, &[options, command].concat(), b"");
            assert!(output.status.success(), "{options:?} {command:?}: {}", text(&output.stderr));
        }
        assert_eq!(testkit::checker::read_stream(&client, "S", ">").await.unwrap().len(), before + 1);
    }
}
