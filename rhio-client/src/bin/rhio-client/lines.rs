//! Reads messages line by line, from a pipe or from an interactive prompt.

use std::io::{self, BufRead, BufReader, Read};
use std::path::PathBuf;
use std::sync::mpsc as std_mpsc;

use rhio_client::{BlobHash, Message};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{Config, Editor};
use tokio::sync::mpsc;

/// The maximum line length, in bytes. No NATS server accepts a larger message.
const MAX_LINE_LEN: u64 = 64 * 1024 * 1024;
/// The maximum number of buffered lines that are published as one batch.
const MAX_LINES: usize = 256;
/// A batch ends with the line that reaches this many bytes.
const MAX_BYTES: usize = 1024 * 1024;
const HISTORY_LEN: usize = 1000;

/// A parsed line of the interactive client.
#[derive(Debug, PartialEq, Eq)]
pub enum Input {
    Empty,
    Help,
    Id,
    Quit,
    /// An invalid command, with the error message.
    Invalid(String),
    Message(Message),
}

pub const HELP: &str = "  <text>         publish a message; use //text if it starts with a slash
  blob <hash>    announce a blob (64 hex digits)
  /id            print your public key
  /help          show this help
  /quit          exit (or press Ctrl-D)";

/// The message for a line: a blob announcement, or the line itself.
pub fn message(subject: &str, line: Vec<u8>) -> Message {
    let hash = std::str::from_utf8(&line).ok().and_then(|line| line.strip_prefix("blob "));
    match hash.and_then(|hash| hash.trim().parse::<BlobHash>().ok()) {
        Some(hash) => Message::blob(subject, hash),
        None => Message::new(subject, line),
    }
}

/// Parses a typed line. A line that looks like a mistyped command is not published.
pub fn parse_typed(subject: &str, line: &str) -> Input {
    if let Some(text) = line.strip_prefix("//") {
        return Input::Message(Message::new(subject, format!("/{text}")));
    }
    if let Some(text) = line.strip_prefix("/pub ") {
        return Input::Message(Message::new(subject, text.to_owned()));
    }
    let mut words = line.split_whitespace();
    match (words.next(), words.next(), words.next()) {
        (None, ..) => Input::Empty,
        (Some("/help"), None, _) => Input::Help,
        (Some("/id"), None, _) => Input::Id,
        (Some("/quit"), None, _) => Input::Quit,
        // A word with a second slash is a path, not a command.
        (Some(word), ..) if word.strip_prefix('/').is_some_and(|name| !name.contains('/')) => {
            Input::Invalid(format!("unknown command {word}; type /help to list the commands"))
        }
        (Some("blob"), hash, None) if hash.is_none_or(|hash| hash.parse::<BlobHash>().is_err()) => {
            Input::Invalid("invalid blob hash; usage: blob <64 hex digits>".to_owned())
        }
        (Some("blob"), Some(_), None) => Input::Message(message(subject, line.trim().into())),
        _ => Input::Message(Message::new(subject, line.to_owned())),
    }
}

/// Reads batches of lines from standard input on a separate thread. The channel closes at the end of the input.
pub fn read() -> mpsc::Receiver<io::Result<Vec<Vec<u8>>>> {
    let (sender, lines) = mpsc::channel(1);
    std::thread::spawn(move || {
        let mut input = BufReader::with_capacity(MAX_BYTES, io::stdin().lock());
        loop {
            let batch = match read_batch(&mut input) {
                Ok(batch) if batch.is_empty() => return,
                batch => batch,
            };
            let failed = batch.is_err();
            if sender.blocking_send(batch).is_err() || failed {
                return;
            }
        }
    });
    lines
}

/// Reads one line and those that are already buffered, without their line feeds. Empty at the end of the input.
fn read_batch<R: Read>(input: &mut BufReader<R>) -> io::Result<Vec<Vec<u8>>> {
    let mut lines = Vec::new();
    let mut bytes = 0;
    loop {
        let mut line = Vec::new();
        input.by_ref().take(MAX_LINE_LEN + 1).read_until(b'\n', &mut line)?;
        if line.len() as u64 > MAX_LINE_LEN {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "input line exceeds 64 MiB"));
        }
        if line.is_empty() {
            return Ok(lines);
        }
        line.pop_if(|byte| *byte == b'\n');
        bytes += line.len();
        lines.push(line);
        if lines.len() >= MAX_LINES || bytes >= MAX_BYTES || !input.buffer().contains(&b'\n') {
            return Ok(lines);
        }
    }
}

/// An interactive prompt with editing and history. It shows the next prompt only after [`Prompt::done`].
pub struct Prompt {
    lines: mpsc::Receiver<Result<String, ReadlineError>>,
    done: std_mpsc::Sender<()>,
}

impl Prompt {
    /// Starts the prompt on a separate thread. `history` is the path of the history file.
    pub fn start(prompt: String, history: PathBuf) -> Self {
        let (sender, lines) = mpsc::channel(1);
        let (done, handled) = std_mpsc::channel();
        std::thread::spawn(move || {
            if let Err(error) = run_prompt(&prompt, &history, &sender, &handled) {
                let _ = sender.blocking_send(Err(error));
            }
        });
        Self { lines, done }
    }

    /// The next line; `None` after Ctrl-D or Ctrl-C.
    pub async fn next(&mut self) -> Option<Result<String, ReadlineError>> {
        self.lines.recv().await
    }

    /// Signals that the last line has been handled.
    pub fn done(&self) {
        // This fails only if the thread has ended.
        let _ = self.done.send(());
    }
}

fn run_prompt(
    prompt: &str,
    history: &PathBuf,
    lines: &mpsc::Sender<Result<String, ReadlineError>>,
    handled: &std_mpsc::Receiver<()>,
) -> Result<(), ReadlineError> {
    // Without bracketed paste, each pasted line is a message of its own.
    let config = Config::builder().max_history_size(HISTORY_LEN)?.auto_add_history(true).bracketed_paste(false).build();
    let mut editor: Editor<(), FileHistory> = Editor::with_config(config)?;
    // The file does not exist on the first run.
    let _ = editor.load_history(history);
    loop {
        let line = match editor.readline(prompt) {
            Err(ReadlineError::Eof | ReadlineError::Interrupted) => break,
            line => line?,
        };
        if lines.blocking_send(Ok(line)).is_err() || handled.recv().is_err() {
            break;
        }
    }
    editor.save_history(history)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_bytes_and_none_is_lost() {
        let mut input = BufReader::new(&b"a\n\n\xff\r\nlast"[..]);
        let mut all = Vec::new();
        loop {
            let batch = read_batch(&mut input).unwrap();
            if batch.is_empty() {
                break;
            }
            all.extend(batch);
        }
        assert_eq!(all, [&b"a"[..], b"", b"\xff\r", b"last"]);
    }

    #[test]
    fn a_mistyped_command_is_not_published() {
        for wrong in ["/nosuch", " /quit now", "blob", "blob xyz", " blob  abab"] {
            assert!(matches!(parse_typed("s", wrong), Input::Invalid(_)), "{wrong}");
        }
        for text in ["blob of paint", "a /quit", "hello", "/etc/passwd is a file", " indented"] {
            assert_eq!(parse_typed("s", text), Input::Message(Message::new("s", text.to_owned())));
        }
        assert_eq!(parse_typed("s", "//quit"), Input::Message(Message::new("s", "/quit")));
        assert_eq!(parse_typed("s", "/pub get well"), Input::Message(Message::new("s", "get well")));
        assert_eq!((parse_typed("s", " "), parse_typed("s", "/quit ")), (Input::Empty, Input::Quit));
        let hash = "ab".repeat(32);
        for typed in [format!("blob {hash}"), format!("  blob   {hash} ")] {
            assert_eq!(parse_typed("s", &typed), Input::Message(Message::blob("s", hash.parse().unwrap())));
        }
    }

    #[test]
    fn only_a_whole_hash_announces_a_blob() {
        let hash = "ab".repeat(32);
        assert_eq!(message("s", format!("blob {hash}").into_bytes()), Message::blob("s", hash.parse().unwrap()));
        for text in ["blob", "blob of paint", "blob abab", &format!("blobs {hash}")] {
            assert_eq!(message("s", text.into()), Message::new("s", text.to_owned()));
        }
    }
}
