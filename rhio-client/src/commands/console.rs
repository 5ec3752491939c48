//! Prints a command's results, errors and progress bar. Remote authors choose object keys, so all text is escaped.

use std::fmt::Display;
use std::io::{self, Write};
use std::process::ExitCode;
use std::sync::OnceLock;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use rhio_core::text::{visible, visible_json};
use rhio_key::redact;
use serde::Serialize;
use serde_json::{Value, json};

use super::arguments::{POSITIVE_DURATION, duration};
use crate::collections;
use crate::datasets::{Client, Error, Event, Summary};
use crate::import::Progress;

const BAR: &str = "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";
const COUNTER: &str = "{bytes}, {bytes_per_sec}";

// The option that `get` and `put` share.
#[derive(Clone, Copy, Debug, Args)]
pub struct Timeout {
    /// Fail when no data moves for this long [default: 1m; 30m for the first byte of a download]
    #[arg(long, value_name = "DURATION", value_parser = duration(POSITIVE_DURATION))]
    timeout: Option<Duration>,
}

impl Timeout {
    pub fn apply(self, client: &Client) -> Client {
        self.timeout.map_or_else(|| client.clone(), |timeout| client.clone().with_timeout(timeout))
    }
}

/// Why a command failed, and its exit status.
pub struct Failure {
    reason: String,
    status: u8,
    /// The JSON pointer of a value that the node refused.
    path: Option<String>,
}

impl Failure {
    pub fn new(reason: impl Display) -> Self {
        Self { reason: reason.to_string(), status: 1, path: None }
    }

    pub fn usage(reason: &str) -> Self {
        Self { status: 2, ..Self::new(reason) }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::new(error)
    }
}

impl From<collections::Error> for Failure {
    fn from(error: collections::Error) -> Self {
        Self { path: error.path().map(str::to_owned), ..Self::new(error) }
    }
}

/// The output of one command.
pub struct Console {
    /// Whether results and errors go to standard output as JSON.
    pub json: bool,
    /// Draws only if standard error is a terminal.
    bar: ProgressBar,
    write_error: OnceLock<io::Error>,
}

impl Console {
    pub fn new(json: bool) -> Self {
        Self { json, bar: ProgressBar::no_length().with_style(style(COUNTER)), write_error: OnceLock::new() }
    }

    /// Writes to standard output. Returns false once that has failed.
    pub fn write(&self, bytes: &[u8]) -> bool {
        if self.write_error.get().is_none() {
            let mut out = io::stdout().lock();
            if let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) {
                let _ = self.write_error.set(error);
            }
        }
        self.write_error.get().is_none()
    }

    /// Prints text that is escaped already, and ends the line.
    pub fn line(&self, text: &str) {
        self.write(format!("{text}\n").as_bytes());
    }

    /// Prints one result as a line of text, or as JSON with one more field.
    pub fn result(&self, text: &str, value: &impl Serialize, name: &str, field: &str) {
        let mut value = json!(value);
        value.as_object_mut().map(|object| object.insert(name.to_owned(), field.into()));
        let line = if self.json { to_json(&value) } else { visible(text.as_bytes()) };
        self.above_bar(|| self.line(&line));
    }

    /// Prints a line to standard error.
    pub fn note(&self, label: &str, text: impl Display) {
        let line = visible(redact::urls(&text.to_string()).as_bytes());
        // There is nowhere else to report that standard error is closed.
        let _ = self.above_bar(|| writeln!(io::stderr(), "{label}: {line}"));
    }

    /// Suspending draws the bar, which must not appear before a transfer starts or after it ends.
    fn above_bar<T>(&self, print: impl FnOnce() -> T) -> T {
        if self.bar.position() == 0 || self.bar.is_finished() { print() } else { self.bar.suspend(print) }
    }

    fn error(&self, text: &str, value: &Value) {
        self.note("error", text);
        if self.json {
            self.above_bar(|| self.line(&to_json(value)));
        }
    }

    pub fn progress(&self, Progress { done, size }: Progress) {
        if size > 0 && self.bar.length() != Some(size) {
            self.bar.set_style(style(BAR));
            self.bar.set_length(size);
        }
        self.bar.set_position(done);
    }

    /// Shows the events that downloads and uploads share. `field` names what failed, in JSON.
    pub fn event(&self, event: &Event<'_>, field: &str) {
        match event {
            Event::Queued(bytes) => {
                let size = self.bar.length().unwrap_or(0).saturating_add(*bytes);
                self.progress(Progress { done: self.bar.position(), size });
            }
            Event::Advanced(bytes) => self.bar.inc(*bytes),
            Event::Ignored(path) => {
                let path = path.display();
                self.note("warning", format_args!("skipped {path}: a link, special file or partial download"));
            }
            Event::Failed(name, error) => {
                self.error(&format!("{name}: {error}"), &json!({ field: name, "error": error.to_string() }));
            }
            _ => {}
        }
    }

    pub fn end_progress(&self) {
        self.bar.finish_and_clear();
    }

    /// Reports a failure, and returns the exit status. A closed pipe is not a failure.
    pub fn finish(self, outcome: Result<(), Failure>) -> ExitCode {
        self.end_progress();
        let unwritten = self.write_error.get().filter(|error| error.kind() != io::ErrorKind::BrokenPipe);
        let unwritten = unwritten.map(|error| Failure::new(format_args!("failed to write standard output: {error}")));
        let Some(Failure { reason, status, path }) = outcome.err().or(unwritten) else { return ExitCode::SUCCESS };
        let error = redact::urls(&reason);
        let value = path.map_or_else(|| json!({ "error": error }), |path| json!({ "error": error, "path": path }));
        self.error(&reason, &value);
        ExitCode::from(status)
    }
}

fn style(template: &str) -> ProgressStyle {
    ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar())
}

pub fn to_json(value: &impl Serialize) -> String {
    visible_json(&serde_json::to_string(value).unwrap_or_default())
}

/// Fails unless every object of a folder succeeded.
pub fn complete(Summary { succeeded, failed }: Summary) -> Result<(), Failure> {
    let total = succeeded + failed;
    if failed == 0 { Ok(()) } else { Err(Failure::new(format_args!("{failed} of {total} objects failed"))) }
}
