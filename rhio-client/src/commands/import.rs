//! `collection import`: streams JSON Lines into a collection in batches, and reports the bad lines.

use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use rhio_core::lines::{Line, Splitter};
use rhio_key::redact;
use tokio::fs::File;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

use super::console::{Console, Failure, to_json};
use crate::collections::{Batch, BatchReport, Client, MAX_LINE_LEN, Properties};
use crate::import::Progress;

const HELP: &str = "\
Each line is {\"id\": ID, \"properties\": {...}}, as `export` prints it, and is applied like `put`, in
order. The input is UTF-8, and may have CRLF, a byte order mark and empty lines. Of several values
of an `all` property, only the last is imported, with a warning.

A bad line is reported by its number and does not stop the others; the exit status is then 1.
An import is not atomic, but it is safe to repeat.";

const CHUNK_LEN: usize = 256 * 1024;
/// Allows for a byte order mark and a carriage return, so that the node decides about a line near the limit.
const LINE_ALLOWANCE: usize = 4;
/// How long a line of a slow pipe waits for others to fill its request.
const LINGER: Duration = Duration::from_secs(1);

type Reader = Box<dyn AsyncRead + Send + Unpin>;

#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
#[group(skip)]
pub struct Import {
    /// The collection's name
    collection: String,

    /// A file of JSON Lines, or - for standard input
    file: PathBuf,
}

impl Import {
    pub async fn run(self, client: &Client, console: &mut Console) -> Result<(), Failure> {
        let is_stdin = self.file.as_os_str() == "-";
        let name = if is_stdin { "standard input".to_owned() } else { self.file.display().to_string() };
        let opened = if is_stdin { Ok((Box::new(tokio::io::stdin()) as Reader, 0)) } else { self.open().await };
        let (reader, size) = opened.map_err(|error| Failure::new(unreadable(&name, &error)))?;
        let reader = refuse_other_formats(reader).await.map_err(|error| Failure::new(unreadable(&name, &error)))?;

        let batch = Batch::for_import(&client.collection::<Properties>(&self.collection));
        let mut importer = Importer { console, batch, total: BatchReport::default(), has_errors: false };
        let outcome = importer.copy(reader, &name, size).await;
        let failure = importer.summarize(outcome);
        // The summary is the one JSON document.
        console.json = false;
        failure.map_or(Ok(()), |reason| Err(Failure::new(reason)))
    }

    /// The file and its size, which is 0 for a pipe.
    async fn open(&self) -> io::Result<(Reader, u64)> {
        let file = File::open(&self.file).await?;
        let size = file.metadata().await?.len();
        Ok((Box::new(file), size))
    }
}

fn unreadable(name: &str, error: &io::Error) -> String {
    format!("failed to read {name}: {error}")
}

/// Rejects input in another format. The node would reject each of its lines without naming the cause.
async fn refuse_other_formats(mut reader: Reader) -> io::Result<Reader> {
    let mut head = Vec::new();
    // Only up to the first line break after some text, so that a slow pipe is not held up.
    while head.len() < CHUNK_LEN && !first_text(&head).contains(&b'\n') {
        if reader.read_buf(&mut head).await? == 0 {
            // A terminal reports the end of its input only once.
            reader = Box::new(tokio::io::empty());
            break;
        }
    }
    match other_format(&head) {
        Some(problem) => Err(io::Error::other(problem)),
        None => Ok(Box::new(io::Cursor::new(head).chain(reader))),
    }
}

fn first_text(head: &[u8]) -> &[u8] {
    head.strip_prefix("\u{feff}".as_bytes()).unwrap_or(head).trim_ascii_start()
}

/// What the input is and how to convert it, if its start is not that of JSON Lines in UTF-8.
fn other_format(head: &[u8]) -> Option<&'static str> {
    let first_line = first_text(head).split(|byte| *byte == b'\n').next()?.trim_ascii_end();
    match (head, first_line) {
        // Windows PowerShell's `>` writes UTF-16.
        ([0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{', 0, ..] | [0, b'{', ..], _) => Some(
            "it is UTF-16; convert it to UTF-8, with `iconv -f UTF-16 -t UTF-8` or PowerShell's `Set-Content -Encoding utf8`",
        ),
        (_, [b'[', rest @ ..]) if matches!(rest.trim_ascii_start(), [] | [b'{' | b']', ..]) => {
            Some("it is a JSON array, not JSON Lines; convert it with `jq -c '.[]'`")
        }
        (_, b"{") => Some("it is indented JSON, not JSON Lines; put each entity on one line with `jq -c .`"),
        _ => None,
    }
}

/// Sends the lines and prints the bad ones as they become known, so that neither accumulate.
struct Importer<'a> {
    console: &'a Console,
    batch: Batch,
    /// Only the counts.
    total: BatchReport,
    /// Whether the JSON document has begun.
    has_errors: bool,
}

impl Importer<'_> {
    async fn copy(&mut self, mut reader: Reader, name: &str, size: u64) -> Result<(), String> {
        // The bar would overwrite the unfinished line of the JSON document.
        let shows_progress = !(self.console.json && io::stdout().is_terminal());
        let mut splitter = Splitter::new(MAX_LINE_LEN + LINE_ALLOWANCE);
        let mut buffer = Vec::with_capacity(CHUNK_LEN);
        let mut done = 0;
        let mut deadline = Instant::now();
        loop {
            buffer.clear();
            let reading = reader.read_buf(&mut buffer);
            let read = if self.batch.is_empty() { Ok(reading.await) } else { timeout_at(deadline, reading).await };
            let Ok(read) = read else {
                self.flush().await?;
                continue;
            };
            if read.map_err(|error| unreadable(name, &error))? == 0 {
                break;
            }
            let mut chunk = buffer.as_slice();
            while let Some(line) = splitter.next_line(&mut chunk) {
                if self.batch.is_empty() {
                    deadline = Instant::now() + LINGER;
                }
                self.push(line);
                if self.batch.is_full() {
                    self.flush().await?;
                }
            }
            done += buffer.len() as u64;
            if shows_progress {
                self.console.progress(Progress { done, size });
            }
        }
        if let Some(line) = splitter.finish() {
            self.push(line);
        }
        self.flush().await
    }

    fn push(&mut self, line: Line) {
        match line {
            Line::Complete(line) => self.batch.push(&line),
            Line::Overlong => self.batch.push_overlong(),
        }
    }

    async fn flush(&mut self) -> Result<(), String> {
        let outcome = self.batch.flush().await.map_err(|error| error.to_string())?;
        self.total.add_counts(&outcome.report);
        for line in outcome.collapsed {
            let fact = "an `all` property has several values; a site can write one, so only the last is imported";
            self.console.note("warning", format_args!("line {line}: {fact}"));
        }
        for error in outcome.report.errors {
            if self.console.json {
                let before = if std::mem::replace(&mut self.has_errors, true) { "," } else { "{\"errors\":[" };
                self.console.write(format!("{before}{}", to_json(&error)).as_bytes());
            } else {
                self.console.note("error", format_args!("line {}: {error}", error.number));
            }
        }
        Ok(())
    }

    /// Prints the counts, and returns why the import has failed, if it has.
    fn summarize(self, outcome: Result<(), String>) -> Option<String> {
        let BatchReport { written, unchanged, failed, .. } = self.total;
        let lines = self.batch.done();
        let stored = match lines {
            0 => "no line is known to be stored".to_owned(),
            _ if failed > 0 => format!("the import is stored up to line {lines}, except for the bad lines"),
            _ => format!("the import is stored up to line {lines}"),
        };
        let failure = match outcome {
            Err(reason) => Some(format!("{reason}; {stored}; repeating the import is safe")),
            Ok(()) => (failed > 0).then(|| format!("{failed} of {lines} lines failed")),
        };
        self.console.end_progress();
        if failure.is_none() && written == 0 && unchanged == 0 {
            self.console.note("warning", "the input has no entities");
        }
        if self.console.json {
            let opening = if self.has_errors { "" } else { "{\"errors\":[" };
            let counts = format!(r#""written":{written},"unchanged":{unchanged},"failed":{failed},"lines":{lines}"#);
            let error = failure.as_ref().map(|reason| format!(",\"error\":{}", to_json(&redact::urls(reason))));
            self.console.line(&format!("{opening}],{counts}{}}}", error.unwrap_or_default()));
        } else if lines > 0 || failure.is_none() {
            self.console.line(&format!("{written} written, {unchanged} unchanged, {failed} failed"));
        }
        failure
    }
}
