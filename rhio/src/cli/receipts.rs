//! `rhio receipts` and `rhio wait`. A receipt is a subscriber's signed statement of what it stores. `wait` polls the author's
//! daemon until the named nodes have signed for a bucket, prefix or stream. For a wait, each connected node first checks that
//! its destination still has the copies, which is called an audit.

use std::process::ExitCode;
use std::time::Duration;

use rhio_api::model::{
    Audit, AuditState, Missing, MissingReason, MissingUnit, ReaderReceipt, ReceiptState, Wait, WaitState,
};
use rhio_api::operations::{HttpOp, encoded};
use rhio_client::datasets::Client;
use tokio::time::{Instant, sleep, timeout_at};

use super::args::WaitArgs;
use super::client::NodeClient;
use super::output::{self, CommandResult, print, print_json};
use super::progress::Progress;
use super::render::numbers::{counted, duration};
use super::render::table::{Cell, Column, Row, table};
use super::render::text::Tone;
use crate::terminal;

/// The duration of one poll.
const POLL: Duration = Duration::from_secs(1);
/// How long a response may take beyond that.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// How long after the deadline the last response is still awaited.
const FINAL_GRACE: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(250);

pub async fn list(node: NodeClient, json: bool) -> CommandResult {
    let client = Client::new(node.transport().await?);
    let receipts: Vec<ReaderReceipt> =
        client.get_json(HttpOp::Receipts.path()).await.map_err(|error| error.to_string())?;
    if json {
        print_json(&receipts);
    } else if receipts.is_empty() {
        print("no publication has a subscriber");
    } else {
        let columns =
            [Column::name("PUBLICATION"), Column::name("NODE"), Column::text("STATE"), Column::text("SIGNED")];
        let rows: Vec<_> = receipts.iter().map(row).collect();
        print(&table(&columns, &rows, output::size().0, output::colour()).join("\n"));
    }
    Ok(ExitCode::SUCCESS)
}

fn row(of: &ReaderReceipt) -> Row {
    let publication = match (&of.stream, &of.subject, &of.bucket) {
        (Some(stream), Some(subject), _) => format!("stream {stream} ({subject})"),
        (.., bucket) => format!("bucket {}", bucket.as_deref().unwrap_or_default()),
    };
    let mut notes: Vec<_> = of.missing.iter().map(|missing| (Tone::Dim, describe(missing))).collect();
    let state = match of.state {
        ReceiptState::Synced => Cell::toned(Tone::Good, &of.detail),
        ReceiptState::Unknown => {
            notes.push((Tone::Warning, of.detail.clone()));
            Cell::toned(Tone::Warning, "unknown")
        }
        _ => Cell::toned(Tone::Warning, &of.detail),
    };
    notes.extend(of.notice.clone().map(|notice| (Tone::Warning, notice)));
    let signed = Cell::new(of.signed_at.as_deref().unwrap_or("-"));
    Row { cells: vec![Cell::new(publication), Cell::new(&of.node), state, signed], notes }
}

fn describe(Missing { node, reason, unit, count, examples }: &Missing) -> String {
    let items = counted(*count, if *unit == MissingUnit::Objects { "object" } else { "message" });
    let node = node.as_deref().unwrap_or("a node");
    let text = match reason {
        MissingReason::NoReceipt => format!("{node} has not signed for {items}"),
        MissingReason::Unsigned if *unit == MissingUnit::Objects => format!("{items} not in the catalog yet"),
        MissingReason::Unsigned => format!("{items} not signed by the author (pending, rejected or lost)"),
        MissingReason::Unpublished => format!("{items} not published"),
        MissingReason::Unreadable => format!("{items} unreadable at the author"),
        MissingReason::Deleted => format!("{items} deleted before {node} signed"),
    };
    let more = if *unit == MissingUnit::Objects && *count > examples.len() as u64 { ", …" } else { "" };
    if examples.is_empty() { text } else { format!("{text}: {}{more}", examples.join(", ")) }
}

pub async fn wait(node: NodeClient, options: WaitArgs, json: bool) -> CommandResult {
    let deadline = Instant::now() + options.timeout;
    let mut last = None;
    let outcome = poll(&node, &options, deadline, &mut last).await;
    let Some(mut wait) = last else { return Err(outcome.err().unwrap_or_default()) };
    wait.error = outcome.err().or(wait.error);
    let is_done = wait.state == WaitState::Done;
    if json {
        print_json(&wait);
    } else if is_done {
        print(&terminal::line(&summary(&wait, options.copies)));
    }
    if let (WaitState::Failed, Some(reasons)) = (wait.state, &wait.error) {
        terminal::report("error", format_args!("'{}' is not safe to delete", wait.target));
        terminal::report("note", reasons);
        return Ok(ExitCode::FAILURE);
    }
    wait.audits.iter().filter_map(warning).for_each(|warning| terminal::report("warning", warning));
    if is_done {
        return Ok(ExitCode::SUCCESS);
    }
    let verdict = if wait.state == WaitState::Failed { "cannot get" } else { "gave up waiting for" };
    terminal::report("error", format_args!("{verdict} receipts for '{}'", wait.target));
    wait.missing.iter().for_each(|missing| terminal::report("missing", describe(missing)));
    if wait.state == WaitState::Waiting {
        wait.audits.iter().filter_map(note).for_each(|note| terminal::report("note", note));
    }
    match &wait.error {
        Some(error) => terminal::report("note", error),
        None if wait.missing.is_empty() && wait.audits.is_empty() => {
            terminal::report("note", "the target was still being listed")
        }
        None => {}
    }
    Ok(ExitCode::FAILURE)
}

/// Why deleting the target may be unsafe even after a successful wait.
fn warning(Audit { node, follows_deletes, receipt_age_seconds, .. }: &Audit) -> Option<String> {
    if *follows_deletes == Some(true) {
        return Some(format!("{node} has 'deletes: follow': deleting these objects here deletes its copies too"));
    }
    let age = duration((*receipt_age_seconds)? as f64);
    Some(format!("{node} is not connected, so its copies were not checked; relying on its receipt from {age} ago"))
}

/// What an audit explains about a wait that has not succeeded.
fn note(Audit { node, state, error, lost, .. }: &Audit) -> Option<String> {
    match state {
        AuditState::Pending => {
            Some(format!("{node} has not checked its destination yet, so its receipts do not count"))
        }
        AuditState::Failed => Some(format!(
            "{node} failed to check its destination, so its receipts do not count: {}",
            error.as_deref().unwrap_or_default()
        )),
        AuditState::Audited if *lost > 0 => Some(format!(
            "{node} found {} missing or changed in its bucket; delete any changed ones there, then run 'rhio resync' on {node}",
            counted(*lost, "replicated object")
        )),
        AuditState::Audited | AuditState::Offline => None,
    }
}

fn summary(wait: &Wait, copies: Option<usize>) -> String {
    let quorum = copies.map(|copies| format!("at least {copies} of ")).unwrap_or_default();
    let totals = [(wait.objects, "object"), (wait.messages, "message")];
    let totals: Vec<_> = totals.into_iter().filter_map(|(count, noun)| Some(counted(count?, noun))).collect();
    let text = match wait.objects.unwrap_or(0) + wait.messages.unwrap_or(0) {
        0 => format!("'{}' has nothing to wait for", wait.target),
        _ => format!("{quorum}{} signed for {} in '{}'", wait.nodes.join(", "), totals.join(" and "), wait.target),
    };
    if wait.foreign == 0 { text } else { format!("{text}; {} from other authors not checked", wait.foreign) }
}

/// Polls until there is a verdict, a refusal or the deadline. It outlasts a restart or failover of the node.
async fn poll(node: &NodeClient, options: &WaitArgs, deadline: Instant, last: &mut Option<Wait>) -> Result<(), String> {
    let copies = options.copies.map(|copies| format!("&copies={copies}")).unwrap_or_default();
    // The defaults are sent too, so that a daemon without these rules refuses the request.
    let rules = format!("&strict={}&allow_empty={}", options.strict, options.allow_empty);
    let query = format!("target={}&nodes={}{copies}{rules}", encoded(&options.name), encoded(&options.node.join(",")));
    let mut client = None;
    let mut progress = Progress::new();
    loop {
        let token = last.as_ref().map(|wait| format!("&token={}", encoded(&wait.token))).unwrap_or_default();
        // The first poll runs in full even with a shorter timeout, so that there is something to report.
        let seconds = if last.is_some() { POLL.min(deadline - Instant::now()) } else { POLL }.as_secs_f64();
        let attempt = async {
            let connected = match client.take() {
                Some(client) => client,
                None => {
                    let transport = node.transport().await.map_err(|reason| (reason, true))?;
                    Client::new(transport).with_timeout(POLL + RESPONSE_TIMEOUT)
                }
            };
            let response =
                connected.get_json::<Wait>(&format!("{}?{query}{token}&wait={seconds:.3}", HttpOp::Wait.path())).await;
            let wait = response.map_err(|error| (error.to_string(), error.is_transient()))?;
            client = Some(connected);
            Ok(wait)
        };
        let result = timeout_at(deadline + FINAL_GRACE, attempt).await;
        match result.unwrap_or_else(|_| Err(("timed out: the node does not respond".to_owned(), false))) {
            Ok(wait) => {
                let wait = last.insert(wait);
                if wait.state != WaitState::Waiting || Instant::now() >= deadline {
                    return Ok(());
                }
                let missing = wait.missing.first().map(describe);
                progress.show(missing.unwrap_or_else(|| format!("listing and checking '{}'", wait.target)));
            }
            Err((_, true)) if Instant::now() + RETRY_DELAY < deadline => sleep(RETRY_DELAY).await,
            Err((reason, _)) => return Err(reason),
        }
    }
}
