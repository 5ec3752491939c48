//! The program in a terminal, which `script` makes (it belongs to util-linux, as every Linux has it).

use std::io::{Read, Write};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rhio_client::Report;
use testkit::eventually;

use super::{inspect, server};

#[tokio::test(flavor = "multi_thread")]
async fn what_is_typed_is_published_with_editing_and_history() {
    let (server, client) = server().await;
    let home = tempfile::tempdir().unwrap();
    let program = format!("{} --subject s.a --endpoint {}", env!("CARGO_BIN_EXE_rhio-client"), server.address());
    let mut child = Command::new("script")
        .args(["--quiet", "--return", "--flush", "--command", &program, "/dev/null"])
        .env("HOME", home.path())
        .env("TERM", "xterm")
        .env_remove("XDG_CONFIG_HOME")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("`script` runs");
    let screen = Arc::new(Mutex::new(String::new()));
    let (shown, mut output) = (Arc::clone(&screen), child.stdout.take().unwrap());
    std::thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = output.read(&mut buffer) {
            shown.lock().unwrap().push_str(&String::from_utf8_lossy(&buffer[..len]));
        }
    });
    let mut keys = child.stdin.take().unwrap();
    let mut type_and_see = async |typed: &[u8], expected: &str| {
        keys.write_all(typed).unwrap();
        eventually!(Duration::from_secs(20), format!("{expected:?} on the screen"), {
            let screen = screen.lock().unwrap();
            if screen.contains(expected) { Ok(()) } else { Err(screen.clone()) }
        });
    };
    type_and_see(b"", "s.a> ").await;
    // A letter too many is taken back.
    type_and_see(b"hellox\x7f\r", "sent as number 0, stored in stream S at sequence 1").await;
    // The line before, with something behind it.
    type_and_see(b"\x1b[A again\r", "sent as number 1, stored in stream S at sequence 2").await;
    // What is pasted, or typed before the last one is sent.
    type_and_see(b"one\rtwo\rthree\r", "sent as number 4, stored in stream S at sequence 5").await;
    type_and_see(b"/hlep\r", "unknown command /hlep").await;
    type_and_see(b"blob xyz\r", "blob <64 hex digits>").await;
    type_and_see(b"/help\r", "blob <hash>").await;
    type_and_see(b"/quit\r", "/quit").await;
    assert_eq!(child.wait().unwrap().code(), Some(0));

    let stream = async_nats::jetstream::new(client).get_stream("S").await.unwrap();
    assert_eq!(stream.get_raw_message(1).await.unwrap().payload, "hello");
    assert_eq!(stream.get_raw_message(2).await.unwrap().payload, "hello again");
    assert_eq!(inspect(&server, "S").await.1, Report { messages: 5, verified: 5, ..Report::default() });
}
