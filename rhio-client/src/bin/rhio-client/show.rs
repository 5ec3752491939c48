//! Formats and prints output. Untrusted text is escaped, so that it cannot control a terminal or forge a line.

use std::io::{self, Write};
use std::path::Path;

use data_encoding::BASE64;
use indicatif::{ProgressBar, ProgressStyle};
use rhio_client::{
    BlobHash, ImportError, Invalid, Nats, Place, Progress, PublishError, Receipt, Received, Report, SubjectMapping,
    Verdict, watch_import,
};
use rhio_core::shell::quoted;
use rhio_core::text::{visible, visible_json};
use rhio_key::redact;
use serde_json::{Value, json};

use crate::signers::Signers;

/// The maximum bytes of a payload on one line. `--json` prints all of it.
const MAX_SHOWN_LEN: usize = 16 * 1024;
const BAR_TEMPLATE: &str = "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";

/// Prints and flushes one line, with control characters escaped. Returns `false` if the pipe is closed, as by `head`.
pub fn line(text: &str) -> io::Result<bool> {
    unescaped(&visible(text.as_bytes()))
}

/// Prints one line to standard error, with control characters escaped and without the credentials of any URL in it.
pub fn note(text: &str) {
    // There is nowhere else to report that standard error is closed.
    let _ = writeln!(io::stderr(), "{}", visible(redact::urls(text).as_bytes()));
}

/// Like [`line`] without escaping, for lines that contain no untrusted text.
pub fn unescaped(text: &str) -> io::Result<bool> {
    let mut out = io::stdout().lock();
    match writeln!(out, "{text}").and_then(|()| out.flush()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(false),
        printed => printed.map(|()| true),
    }
}

/// Formats a received message. `number` is its stream sequence, if it has one.
pub fn received(message: &Received, number: Option<u64>, mappings: &[SubjectMapping], as_json: bool) -> String {
    if as_json { json_of(message, number, mappings) } else { text_of(message, number, mappings) }
}

fn text_of(message: &Received, number: Option<u64>, mappings: &[SubjectMapping]) -> String {
    let number = number.map(|number| format!("{number} ")).unwrap_or_default();
    let subject = visible(&message.subject);
    let payload = visible(message.payload.get(..MAX_SHOWN_LEN).unwrap_or(&message.payload));
    let len = message.payload.len();
    let rest = if len > MAX_SHOWN_LEN { format!("… ({len} bytes)") } else { String::new() };
    format!("{number}{} {subject} {payload}{rest}", verdict(message, mappings))
}

fn verdict(message: &Received, mappings: &[SubjectMapping]) -> String {
    match &message.verdict {
        Verdict::Unsigned => "unsigned -".to_owned(),
        Verdict::Verified { proof, place } => {
            let note = remark(*place).map(|remark| format!(" ({remark})")).unwrap_or_default();
            format!("verified{note} {}", proof.signer)
        }
        Verdict::Invalid(invalid) => {
            let claimed = invalid.claimed.map_or_else(|| "-".to_owned(), |key| key.to_string());
            format!("INVALID: {} {claimed}", reason(invalid, message, mappings))
        }
    }
}

/// Why a message is invalid, with a hint if a mapping may be missing.
fn reason(invalid: &Invalid, message: &Received, mappings: &[SubjectMapping]) -> String {
    match message.suggest_mapping(mappings) {
        Some(mapping) => {
            format!("{invalid} (if the subscription sets local_subject, pass it, as in --map {})", quoted(mapping))
        }
        None => invalid.to_string(),
    }
}

/// Describes an anomaly in a message's position in its log.
fn remark(place: Place) -> Option<String> {
    Some(match place {
        Place::First(_) | Place::Next => return None,
        Place::Gap(1) => "1 message is missing before it".to_owned(),
        Place::Gap(missing) => format!("{missing} messages are missing before it"),
        Place::Late => "out of order".to_owned(),
        Place::Repeated => "REPEATED: duplicate of an earlier message".to_owned(),
        Place::Forked => "FORKED: a different message has the same number; two processes sign with this key".to_owned(),
        Place::Unfollowed => "order not checked: too many logs to track".to_owned(),
    })
}

fn json_of(message: &Received, number: Option<u64>, mappings: &[SubjectMapping]) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let headers: Vec<_> = message.headers().map(|(name, value)| json!([text(name), text(value)])).collect();
    let payload = match std::str::from_utf8(&message.payload) {
        Ok(payload) => ("payload", payload.into()),
        Err(_) => ("payload_base64", BASE64.encode(&message.payload).into()),
    };
    let mut all = vec![("subject", text(&message.subject).into()), ("headers", headers.into()), payload];
    all.extend(number.map(|number| ("sequence", number.into())));
    all.extend(match &message.verdict {
        Verdict::Unsigned => vec![("verdict", json!("unsigned"))],
        Verdict::Invalid(invalid) => vec![
            ("verdict", json!("invalid")),
            ("reason", reason(invalid, message, mappings).into()),
            ("claimed_signer", invalid.claimed.map(|key| key.to_string()).into()),
        ],
        Verdict::Verified { proof, place } => vec![
            ("verdict", json!("verified")),
            ("signer", proof.signer.to_string().into()),
            ("signed_subject", message.signed_subject().as_deref().map(text).into()),
            ("number", proof.head.seq.0.into()),
            ("hash", proof.head.hash.to_string().into()),
            ("signed_at", proof.time.into()),
            ("remark", remark(*place).into()),
        ],
    });
    let all: serde_json::Map<String, Value> = all.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
    visible_json(&Value::from(all).to_string())
}

pub fn report(report: &Report, signers: &Signers, as_json: bool) -> String {
    let Report { messages, unsigned, verified, invalid, missing, late, repeated, forked, unfollowed } = *report;
    if as_json {
        return json!({
            "good": signers.accepts(report), "messages": messages, "unsigned": unsigned, "verified": verified,
            "invalid": invalid, "missing": missing, "late": late, "repeated": repeated, "forked": forked,
            "unfollowed": unfollowed, "signers": signers.found, "by_others": signers.others,
        })
        .to_string();
    }
    let found = [
        (invalid, "INVALID"),
        (missing, "missing"),
        (late, "late"),
        (repeated, "REPEATED"),
        (forked, "FORKED"),
        (unfollowed, "not checked for order"),
        (signers.others, "not signed by a required signer"),
    ];
    let found = found.iter().filter(|(count, _)| *count > 0).map(|(count, what)| format!(", {count} {what}"));
    let mut text =
        format!("{messages} messages: {verified} verified, {unsigned} unsigned{}", found.collect::<String>());
    for (signer, count) in &signers.found {
        text += &format!("\n{count} by {signer}");
    }
    text
}

pub fn published(result: &Result<Receipt, PublishError>, as_json: bool) -> String {
    match (result, as_json) {
        (Ok(receipt), true) => {
            let kept = receipt.kept.as_ref().map(|kept| json!({ "stream": kept.stream, "sequence": kept.seq }));
            let value = json!({ "number": receipt.number, "hash": receipt.hash.to_string(), "stored": kept });
            visible_json(&value.to_string())
        }
        (Err(error), true) => visible_json(&json!({ "error": error.to_string() }).to_string()),
        (Ok(receipt), false) => {
            let kept = receipt.kept.as_ref();
            let place = kept.map(|kept| format!(", stored in stream {} at sequence {}", kept.stream, kept.seq));
            format!("sent as number {}{}", receipt.number, place.unwrap_or_default())
        }
        (Err(error), false) => format!("error: {error}"),
    }
}

/// Waits for an import, and draws a bar on standard error meanwhile.
pub async fn import_progress(
    importing: impl Future<Output = Result<BlobHash, ImportError>>,
    nats: Nats,
    path: &Path,
    key: Option<&str>,
) -> Result<BlobHash, ImportError> {
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template(BAR_TEMPLATE).unwrap_or_else(|_| ProgressStyle::default_bar()));
    let watching = watch_import(nats, path, key, |Progress { done, size }| {
        bar.set_length(size);
        bar.set_position(done);
    });
    let outcome = tokio::select! {
        outcome = importing => outcome,
        // Unreachable: the watch never ends.
        () = watching => Err(ImportError::Unreadable),
    };
    bar.finish_and_clear();
    outcome
}
