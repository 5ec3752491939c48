//! Runs the program in a pseudo-terminal, which util-linux's `script` provides.

use std::io::{Read, Write};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rhio_client::Report;
use testkit::{Cluster, eventually};

use super::{inspect, server};

const PROGRAM: &str = env!("CARGO_BIN_EXE_rhio-client");
const DEADLINE: Duration = Duration::from_secs(20);

struct Terminal {
    child: Child,
    screen: Arc<Mutex<String>>,
}

impl Terminal {
    fn start(home: &Path, arguments: &str) -> Self {
        let mut child = Command::new("script")
            .args(["--quiet", "--return", "--flush", "--command", &format!("{PROGRAM} {arguments}"), "/dev/null"])
            .current_dir(home)
            .env("HOME", home)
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
                shown.lock().push_str(&String::from_utf8_lossy(buffer.get(..len).unwrap()));
            }
        });
        Self { child, screen }
    }

    async fn type_and_see(&mut self, typed: &[u8], expected: &str) {
        self.child.stdin.as_mut().unwrap().write_all(typed).unwrap();
        eventually!(DEADLINE, format!("{expected:?} on the screen"), {
            let screen = self.screen.lock();
            if screen.contains(expected) { Ok(()) } else { Err(screen.clone()) }
        });
    }

    async fn quit(mut self) {
        self.type_and_see(b"/quit\r", "/quit").await;
        let _keys = self.child.stdin.take();
        assert_eq!(self.child.wait().unwrap().code(), Some(0));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn typed_lines_are_published_with_editing_and_history() {
    let (server, client) = server().await;
    let home = tempfile::tempdir().unwrap();
    let mut terminal = Terminal::start(home.path(), &format!("--subject s.a --endpoint {}", server.address()));
    terminal.type_and_see(b"", "s.a> ").await;
    // Backspace removes a letter.
    terminal.type_and_see(b"hellox\x7f\r", "sent as number 0, stored in stream S at sequence 1").await;
    // The previous line from the history, with more text.
    terminal.type_and_see(b"\x1b[A again\r", "sent as number 1, stored in stream S at sequence 2").await;
    // Pasted lines, or lines typed ahead. Without --url, `ls` is a message.
    terminal.type_and_see(b"one\rls\rthree\r", "sent as number 4, stored in stream S at sequence 5").await;
    terminal.type_and_see(b"/hlep\r", "unknown command /hlep").await;
    terminal.type_and_see(b"blob xyz\r", "blob <64 hex digits>").await;
    terminal.type_and_see(b"/help\r", "blob <hash>").await;
    terminal.quit().await;

    let stream = async_nats::jetstream::new(client).get_stream("S").await.unwrap();
    assert_eq!(stream.get_raw_message(1).await.unwrap().payload, "hello");
    assert_eq!(stream.get_raw_message(2).await.unwrap().payload, "hello again");
    assert_eq!(inspect(&server, "S").await.1, Report { messages: 5, verified: 5, ..Report::default() });
}

#[tokio::test(flavor = "multi_thread")]
async fn import_and_export_show_their_progress() {
    const TOKEN: &str = "a-token-for-the-terminal-test";
    let mut node = Cluster::with_folder("a").await;
    node.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\ncollections: [{{ name: c, members: [] }}]\n"));
    node.start().await;
    let home = tempfile::tempdir().unwrap();
    let line = |id| format!("{{\"id\":\"{id}\",\"properties\":{{\"text\":\"{}\"}}}}\n", "x".repeat(50_000));
    let lines: String = (0..4).map(line).collect();
    std::fs::write(home.path().join("token"), TOKEN).unwrap();
    std::fs::write(home.path().join("in"), &lines).unwrap();

    for (command, expected) in [("import c in", " of 195."), ("export c > out", " KiB, ")] {
        let arguments = format!("--url {} --token-file token collection {command}", node.rhio.http_url());
        let mut terminal = Terminal::start(home.path(), &arguments);
        terminal.type_and_see(b"", expected).await;
        let _keys = terminal.child.stdin.take();
        assert_eq!(terminal.child.wait().unwrap().code(), Some(0), "{}", terminal.screen.lock());
    }
    assert!(std::fs::read_to_string(home.path().join("out")).unwrap() == lines);
    node.rhio.finish().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_url_ls_get_and_put_are_commands() {
    const TOKEN: &str = "a-token-for-the-terminal-test";
    let mut node = Cluster::with_folder("a").await;
    node.create_bucket("out").await;
    node.publish_bucket("out");
    node.rhio.config.extra.push_str(&format!("api: {{ token: {TOKEN} }}\n"));
    node.start().await;
    let (home, url) = (tempfile::tempdir().unwrap(), node.rhio.http_url());
    std::fs::write(home.path().join("token"), format!("{TOKEN}\n")).unwrap();
    std::fs::write(home.path().join("file"), "content").unwrap();
    eventually!(DEADLINE, "the bucket to accept objects", {
        let mut put = Command::new(PROGRAM);
        put.current_dir(&home).env("RHIO_API__TOKEN", TOKEN).args(["put", "file", "--url", &url]);
        let output = put.output().unwrap();
        if output.status.success() { Ok(()) } else { Err(format!("{output:?}")) }
    });

    let arguments = format!("--subject s.a --endpoint {} --url {url} --token-file token", node.nats.address());
    let mut terminal = Terminal::start(home.path(), &arguments);
    terminal.type_and_see(b"", "s.a> ").await;
    terminal.type_and_see(b"put file 'out/a b'\rquery\r", "/out/a b").await;
    terminal.type_and_see(b"get\r", "Usage: get").await;
    terminal.type_and_see(b"get 'self/out/a b'\r", " of 7 B").await;
    terminal.type_and_see(b"put - out/k\r", "standard input is in use").await;
    terminal.type_and_see(b"get 'a\r", "a quote is not closed").await;
    terminal.type_and_see(b"/pub get well\rhelp\rlsof\rdon't get it\r", "sent as number 3").await;
    terminal.quit().await;
    assert_eq!(std::fs::read(home.path().join("a b")).unwrap(), b"content");
    node.rhio.finish().await;
}
