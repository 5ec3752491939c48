//! The result of one check of `rhio check`, and its output as a line or as JSON.

use rhio_core::shell;
use rhio_key::redact;
use serde::Serialize;
use serde_json::Value;
use tokio::task::JoinError;

use crate::cli::render::text::{Tone, padded, paint, plain, width};

/// The result of a check, ordered by severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Ok,
    /// It may work, or the check was skipped.
    Warn,
    Fail,
}

/// The subject of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    /// The kind of check, for programs: see `docs/reference/cli.md`.
    pub check: &'static str,
    /// A stream, bucket, address or file.
    pub name: String,
    /// A short description for the text output.
    pub label: String,
}

impl Item {
    /// An item that exists only once, such as the NATS server.
    pub fn single(check: &'static str, label: &str, name: impl Into<String>) -> Self {
        Self { check, name: name.into(), label: label.to_owned() }
    }

    /// One of several items of a kind, such as a stream.
    pub fn named(check: &'static str, kind: &str, name: &str) -> Self {
        Self { check, name: name.to_owned(), label: format!("{kind} '{name}'") }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    pub outcome: Outcome,
    /// What was found, as a sentence whose subject is the item.
    pub detail: String,
    pub remedy: Option<String>,
    /// The figures of `detail`, for programs.
    pub estimate: Option<Box<Value>>,
    /// The subjects of the state stream that can be purged.
    pub subjects: Vec<String>,
    /// The parts of `detail` and `remedy` that only `--verbose` and `--json` show.
    pub asides: Vec<String>,
}

impl CheckResult {
    pub fn ok(detail: impl Into<String>) -> Self {
        Self {
            outcome: Outcome::Ok,
            detail: detail.into(),
            remedy: None,
            estimate: None,
            subjects: Vec::new(),
            asides: Vec::new(),
        }
    }

    /// It passes, and can be improved.
    pub fn advice(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { remedy: Some(remedy.into()), ..Self::ok(detail) }
    }

    pub fn warn(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { outcome: Outcome::Warn, ..Self::advice(detail, remedy) }
    }

    pub fn fail(detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self { outcome: Outcome::Fail, ..Self::advice(detail, remedy) }
    }

    /// The check was skipped because of a failure that another finding reports.
    pub fn skipped(reason: &str) -> Self {
        Self { outcome: Outcome::Warn, ..Self::ok(format!("skipped: {reason}")) }
    }

    pub fn crashed(error: JoinError) -> Self {
        Self::fail(format!("failed to run the check: {error}"), "this is a bug; please report it")
    }

    /// Leaves this part of the text out of the short line.
    pub fn aside(mut self, part: impl Into<String>) -> Self {
        self.asides.push(part.into());
        self
    }

    /// If it passes, leaves its advice out of the short line.
    pub fn advice_aside(mut self) -> Self {
        self.asides.extend(self.remedy.clone().filter(|_| self.outcome == Outcome::Ok));
        self
    }

    /// If it passes, leaves all of it out of the short line of the result that it is combined with.
    pub fn all_aside(mut self) -> Self {
        self.asides.extend((self.outcome == Outcome::Ok).then(|| self.detail.clone()));
        self.advice_aside()
    }

    /// Drops the asides. If no advice remains, it says where to find it.
    pub fn shortened(self) -> Self {
        let shorten = |text: &str| {
            let rest = self.asides.iter().fold(text.to_owned(), |text, aside| text.replacen(aside, "", 1));
            rest.split("; ").filter(|clause| !clause.is_empty()).collect::<Vec<_>>().join("; ")
        };
        let remedy = self.remedy.as_deref().map(shorten);
        let remedy = remedy.map(|rest| if rest.is_empty() { "see --verbose".to_owned() } else { rest });
        Self { detail: shorten(&self.detail), remedy, ..self }
    }

    /// Combines two results for one item. The more severe one decides the outcome, and its remedy comes first.
    pub fn and(self, other: Self) -> Self {
        let detail = format!("{}; {}", self.detail, other.detail);
        let (worse, better) = if other.outcome > self.outcome { (other, self) } else { (self, other) };
        let remedy = worse.remedy.into_iter().chain(better.remedy).reduce(|first, second| format!("{first}; {second}"));
        let asides = [worse.asides, better.asides].concat();
        Self { detail, remedy, asides, estimate: worse.estimate.or(better.estimate), ..worse }
    }
}

/// An item of `rhio check --json`.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    check: &'static str,
    name: String,
    pub result: Outcome,
    detail: String,
    remedy: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    estimate: Option<Box<Value>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subjects: Vec<String>,
    #[serde(skip)]
    label: String,
}

impl Finding {
    /// Combines an item with its result, and redacts the credentials of any URL.
    pub fn new(item: Item, result: CheckResult) -> Self {
        let Item { check, name, label } = item;
        let redacted = |text: String| redact::urls(&text).into_owned();
        let [name, label, detail] = [name, label, result.detail].map(redacted);
        let remedy = result.remedy.map(redacted);
        Self {
            check,
            name,
            result: result.outcome,
            detail,
            remedy,
            estimate: result.estimate,
            subjects: result.subjects,
            label,
        }
    }

    /// One line, with the label padded to `column` characters and control characters escaped.
    pub fn line(&self, column: usize, colour: bool) -> String {
        let (word, tone) = match self.result {
            Outcome::Ok => ("ok  ", Tone::Good),
            Outcome::Warn => ("warn", Tone::Warning),
            Outcome::Fail => ("FAIL", Tone::Bad),
        };
        let label = padded(&plain(&self.label), column, false);
        let remedy = self.remedy.as_ref().map(|remedy| format!("  → {}", plain(remedy))).unwrap_or_default();
        format!("{} {label}  {}{remedy}", paint(colour, tone, word), plain(&self.detail))
    }
}

/// The width of the label column: that of the longest label, up to a limit.
pub fn column<'a>(items: impl IntoIterator<Item = &'a Item>) -> usize {
    items.into_iter().map(|item| width(&item.label)).max().unwrap_or_default().min(28)
}

/// The first few of a list, and the number of the others.
pub fn abridged(items: impl IntoIterator<Item = impl ToString>) -> String {
    let mut items = items.into_iter();
    let shown = items.by_ref().take(8).map(|item| item.to_string()).collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// The shell command that applies `flags` to a stream in a JetStream domain.
pub fn stream_edit(stream: &str, flags: &str, domain: Option<&str>) -> String {
    let domain = domain.map(|domain| format!(" --js-domain {}", shell::quoted(domain))).unwrap_or_default();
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
    fn a_short_line_keeps_every_warning() {
        let passed = || CheckResult::ok("a (b)").aside(" (b)").and(CheckResult::advice("c; d", "e").all_aside());
        let short = passed().shortened();
        assert_eq!((short.detail.as_str(), short.remedy.as_deref()), ("a", Some("see --verbose")));
        let short = passed().and(CheckResult::warn("f", "g").all_aside()).shortened();
        assert_eq!((short.detail.as_str(), short.remedy.as_deref()), ("a; f", Some("g")));
    }

    #[test]
    fn a_finding_is_one_line_and_one_object() {
        let result = CheckResult::fail("does not\nexist\x1b[2J", "nats stream add workload");
        let finding = Finding::new(Item::named("publish_stream", "stream", "workload"), result);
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
