//! Suggested commands, as a shell reads them.

use std::process::Command;

use common::buckets::{Kind, keys, linked, put};
use common::{SOON, finish, start};
use rhio_core::shell::{operand, quoted};
use rhio_core::text::{plain, visible};
use testkit::{Cluster, eventually};

/// Values that are shell syntax, or that a terminal would alter.
pub const VALUES: &[&str] = &[
    "",
    "in/o'brien/",
    "R&D",
    "-f",
    "a b",
    "two  spaces",
    "$(id) `id` $HOME ~ * ! \" \\",
    "line\n1\t'\\n",
    "\u{1b}[2J\u{85}\u{a0}\u{202e}\u{feff}\u{e0001}",
    "Zürich 水",
];

/// The arguments that bash makes of `line`.
fn arguments(line: &str) -> Vec<String> {
    let output = Command::new("bash").arg("-c").arg(format!("printf '%s\\0' {line}")).output().unwrap();
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap().split_terminator('\0').map(str::to_owned).collect()
}

#[test]
fn a_quoted_value_survives_a_terminal_and_a_shell() {
    for value in VALUES {
        let word = quoted(value);
        assert_eq!(arguments(&word), [*value], "{word}");
        assert!(plain(&word) == word && visible(word.as_bytes()) == word && !word.contains("  "), "{word}");
    }
    assert_eq!(arguments(&operand("-f")), ["--", "-f"]);
}

#[tokio::test]
async fn the_command_for_a_missing_stream_has_its_name() {
    let mut a = Cluster::new("a").await;
    a.publish("s.>", "R&D");
    a.rhio.allow_event("stream-missing");
    a.start().await;
    let remedy = eventually!(SOON, "the remedy", {
        let health = a.rhio.get("/health").await.json();
        health["problems"][0]["remedy"].as_str().and_then(|text| text.strip_prefix("create it: ")).map(str::to_owned)
    });
    assert_eq!(arguments(remedy.split_once(" --subjects").unwrap().0), ["nats", "stream", "add", "R&D"]);
    a.rhio.finish().await;
}

#[tokio::test]
async fn the_suggested_command_confirms_held_deletes() {
    let (mut a, mut b) = linked(Kind::Folder, Kind::Folder).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("in"));
    a.publish_bucket("out");
    b.subscribe_bucket_with("out", "in", &a, Some("follow"));
    b.rhio
        .rewrite_config(|config| config.subscribe_bucket_options.push((0, r#"local_prefix: "o'brien & co/""#.into())));
    b.rhio.allow_event("deletes-held");
    for number in 0..12 {
        put(&a, "out", &format!("dir/{number}"), "x").await;
    }
    put(&a, "out", "stays", "x").await;
    start(&mut a, &mut b).await;
    eventually!(SOON, "all objects", keys(&b, "in").await.len() == 13);
    std::fs::rename(a.folder().join("out/dir"), a.folder().join("removed")).unwrap();

    let logged = b.rhio.wait_for_event("deletes-held", SOON).await.message;
    let status = b.rhio.cli_ok(&["status"]).await;
    let expected = ["confirm-deletes", "in/o'brien & co/"];
    let status_line = status.lines().find(|line| line.contains("→ rhio confirm-deletes")).unwrap();
    for text in [logged.as_str(), status_line] {
        let command = &text[text.find("confirm-deletes").expect(text)..];
        let end = command.find("co/").unwrap() + "co/'".len();
        assert_eq!(arguments(&command[..end]), expected, "{text}");
    }
    b.rhio.cli_ok(&expected).await;
    eventually!(SOON, "the deletes", keys(&b, "in").await.len() == 1);
    finish(a, b).await;
}
