//! What a look at one thing showed, and how it is printed.

use rhio_core::shell;
use rhio_key::redact;
use serde::Serialize;

use crate::cli::render::text::{Tone, padded, paint, plain, width};

/// The result of a check, ordered by severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// As it should be, as far as can be seen.
    Ok,
    /// It may work, or it could not be looked at.
    Warn,
    /// It does not work.
    Fail,
}

/// What is looked at.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The kind of check, for programs: see `docs/reference/cli.md`.
    pub check: &'static str,
    /// A stream, bucket, address or file.
    pub name: String,
    /// The same for people, in a few words.
    pub label: String,
}

impl Item {
    /// Something of which there is one.
    pub fn single(check: &'static str, label: &str, name: impl Into<String>) -> Self {
        Self { check, name: name.into(), label: label.to_owned() }
    }

    /// One of several things of a kind.
    pub fn named(check: &'static str, kind: &str, name: &str) -> Self {
        Self { check, name: name.to_owned(), label: format!("{kind} '{name}'") }
    }
}

/// What was seen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    /// How it is.
    pub outcome: Outcome,
    /// What was found, in a sentence without its beginning.
    pub detail: String,
    /// The next thing to do.
    pub remedy: Option<String>,
}

impl CheckResult {
    /// Nothing to complain about.
    pub fn ok(detail: impl Into<String>) -> Self {
        Self { outcome: Outcome::Ok, detail: detail.into(), remedy: None }
    }

    /// It passes, and can be improved.
    pub fn advice(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { outcome: Outcome::Ok, detail: detail.into(), remedy: Some(remedy.into()) }
    }

    /// Worth knowing.
    pub fn warn(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { outcome: Outcome::Warn, detail: detail.into(), remedy: Some(remedy.into()) }
    }

    /// It does not work.
    pub fn fail(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { outcome: Outcome::Fail, detail: detail.into(), remedy: Some(remedy.into()) }
    }

    /// It could not be looked at, because of something that another line tells of.
    pub fn skipped(reason: &str) -> Self {
        Self { outcome: Outcome::Warn, detail: format!("skipped: {reason}"), remedy: None }
    }

    /// Combines two results for one item. The more severe one decides the outcome, and its remedy comes first.
    pub fn and(self, other: Self) -> Self {
        let detail = format!("{}; {}", self.detail, other.detail);
        let (worse, better) = if other.outcome > self.outcome { (other, self) } else { (self, other) };
        let remedy = worse.remedy.into_iter().chain(better.remedy).reduce(|first, second| format!("{first}; {second}"));
        Self { outcome: worse.outcome, detail, remedy }
    }
}

/// An item of `rhio check --json`.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    check: &'static str,
    name: String,
    result: Outcome,
    detail: String,
    remedy: Option<String>,
    #[serde(skip)]
    label: String,
}

impl Finding {
    /// What was seen of an item, without the credentials of any URL in it.
    pub fn new(item: Item, seen: CheckResult) -> Self {
        let Item { check, name, label } = item;
        let redacted = |text: String| redact::urls(&text).into_owned();
        let [name, label, detail] = [name, label, seen.detail].map(redacted);
        Self { check, name, result: seen.outcome, detail, remedy: seen.remedy.map(redacted), label }
    }

    /// Whether it is a warning, or was skipped.
    pub fn is_warning(&self) -> bool {
        self.result == Outcome::Warn
    }

    /// Whether it does not work.
    pub fn is_failure(&self) -> bool {
        self.result == Outcome::Fail
    }

    /// One line, with labels in a column of this many characters. Nothing in it steers the terminal.
    pub fn line(&self, column: usize, colour: bool) -> String {
        let (word, tone) = match self.result {
            Outcome::Ok => ("ok  ", Tone::Good),
            Outcome::Warn => ("warn", Tone::Odd),
            Outcome::Fail => ("FAIL", Tone::Bad),
        };
        let label = padded(&plain(&self.label), column, false);
        let remedy = self.remedy.as_ref().map(|remedy| format!("  → {}", plain(remedy))).unwrap_or_default();
        format!("{} {label}  {}{remedy}", paint(colour, tone, word), plain(&self.detail))
    }
}

/// How wide a column of labels is: that of the longest, but a very long name does not push all others aside.
pub fn column<'a>(items: impl IntoIterator<Item = &'a Item>) -> usize {
    items.into_iter().map(|item| width(&item.label)).max().unwrap_or_default().min(28)
}

/// [`shell::quoted`] for a name.
pub fn quoted(word: &str) -> String {
    shell::quoted(word)
}

/// The shell command that applies `flags` to a stream in a JetStream domain.
pub fn stream_edit(stream: &str, flags: &str, domain: Option<&str>) -> String {
    let domain = domain.map(|domain| format!(" --js-domain {}", quoted(domain))).unwrap_or_default();
    shell::command("nats stream edit", stream, &format!("{flags}{domain}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_name_is_neither_shell_syntax_nor_a_flag() {
        assert_eq!(stream_edit("a';$b", "--ack", Some("hub")), r"nats stream edit 'a'\'';$b' --ack --js-domain 'hub'");
        assert_eq!(stream_edit("-f", "--ack", None), "nats stream edit --ack -- '-f'");
    }

    #[test]
    fn a_finding_is_one_line_and_one_object() {
        let seen = CheckResult::fail("does not\nexist\x1b[2J", "nats stream add workload");
        let finding = Finding::new(Item::named("publish_stream", "stream", "workload"), seen);
        assert_eq!(
            finding.line(20, false),
            "FAIL stream 'workload'     does not exist\u{fffd}[2J  → nats stream add workload"
        );
        assert_eq!(
            serde_json::to_value(&finding).unwrap(),
            serde_json::json!({
                "check": "publish_stream",
                "name": "workload",
                "result": "fail",
                "detail": "does not\nexist\u{1b}[2J",
                "remedy": "nats stream add workload",
            })
        );
        let fine = Finding::new(Item::single("nats", "NATS", "localhost:4222"), CheckResult::ok("2.15.1"));
        assert_eq!(fine.line(4, true), "\x1b[32mok  \x1b[0m NATS  2.15.1");
    }
}
