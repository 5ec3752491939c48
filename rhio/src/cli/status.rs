//! `rhio status`: prints the running node's status, once or continuously.

use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use rhio_config::Config;
use rhio_core::id::PublicKey;
use rhio_process::signals::Signals;
use tokio::time::MissedTickBehavior;

use super::args::StatusArgs;
use super::client::reply::StatusReply;
use super::client::{NodeClient, StatusPoller, Target};
use super::output::{colour, failed, print_error, size};
use super::render::text::plain;
use super::render::{View, render};
use super::status_filter::narrow;
use crate::node_key;
use crate::terminal;

/// The node whose status is wanted.
#[derive(Clone, Copy)]
enum ExpectedNode<'a> {
    /// Whichever responds: at `--url`, or without a configuration file.
    Any,
    Key(PublicKey),
    /// The one with this configuration, whose key this user cannot read.
    Configured(&'a Config),
}

impl ExpectedNode<'_> {
    fn key(self) -> Option<PublicKey> {
        if let Self::Key(key) = self { Some(key) } else { None }
    }
}

/// Shows the status. Success means that the node is ready; with `watch`, that it was ended by a signal.
pub async fn run(config: Config, file: Option<PathBuf>, options: StatusArgs, json: bool) -> ExitCode {
    let node = NodeClient::new(config, Target { url: options.url, nats: options.nats });
    let expected = node.node_config().map_or(ExpectedNode::Any, |config| match node_key::load(config) {
        Ok(key) => ExpectedNode::Key(key.public_key()),
        Err(_) if file.is_some() => ExpectedNode::Configured(config),
        Err(_) => ExpectedNode::Any,
    });
    let mut poller = match node.status_poller() {
        Ok(poller) => poller,
        Err(reason) => return failed(&reason, json),
    };
    let name = options.name.as_deref();
    let all = options.all || name.is_some();
    let view = View { width: size().0, colour: colour(), before: None, all, verbose: options.verbose };
    if options.watch {
        return watch(&mut poller, expected, name, options.interval, view, json).await;
    }
    match poller.poll(expected.key()).await {
        Ok(reply) => {
            let reply = match narrowed(reply, name) {
                Ok(reply) => reply,
                Err(reason) => return failed(&reason, json),
            };
            let shown = show(&reply, expected, view, json);
            let meant = other_node_note(&reply, expected).is_none();
            if shown.is_ok() && meant && reply.status.health.ready { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(problem) => {
            eprintln!("error: {}\n  → {}", plain(&problem), poller.remedy());
            if let Some(file) = file {
                terminal::report("note", format_args!("the configuration was read from {}", file.display()));
            }
            print_error(&format_args!("{problem}; {}", poller.remedy()), json);
            ExitCode::FAILURE
        }
    }
}

fn narrowed(reply: StatusReply, name: Option<&str>) -> Result<StatusReply, String> {
    let Some(name) = name else { return Ok(reply) };
    let status = narrow(&reply.status, name)?;
    Ok(StatusReply { text: serde_json::to_string(&status).map_err(|error| error.to_string())?, status })
}

/// The note for a status that comes from another node than the configured one.
fn other_node_note(reply: &StatusReply, expected: ExpectedNode<'_>) -> Option<String> {
    let found = plain(&reply.status.public_key);
    match expected {
        ExpectedNode::Key(expected) if !reply.is_of(expected) => Some(format!(
            "showing another node, {found}, because the configured node {expected} did not respond; check that it is \
             running, or select a node with --url"
        )),
        ExpectedNode::Configured(config) if !reply.matches(config) => Some(format!(
            "showing another node, {found}, whose name, network_id or bind_port differs from the configuration; check \
             that the configured node is running, or select a node with --private-key-path or --url"
        )),
        _ => None,
    }
}

fn show(reply: &StatusReply, expected: ExpectedNode<'_>, view: View<'_>, json: bool) -> io::Result<()> {
    if let Some(note) = other_node_note(reply, expected) {
        terminal::report("note", note);
    }
    let mut out = io::stdout().lock();
    if json {
        return writeln!(out, "{}", terminal::json(reply.text.trim_end()));
    }
    out.write_all(render(&reply.status, &view).as_bytes())
}

/// Refreshes the status until a signal arrives.
async fn watch(
    poller: &mut StatusPoller<'_>,
    expected: ExpectedNode<'_>,
    name: Option<&str>,
    interval: Duration,
    view: View<'_>,
    json: bool,
) -> ExitCode {
    let mut signals = match Signals::new() {
        Ok(signals) => signals,
        Err(error) => {
            eprintln!("error: failed to install signal handlers: {error}");
            return ExitCode::FAILURE;
        }
    };
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut screen = Screen { cleared: false };
    let mut before: Option<StatusReply> = None;
    loop {
        let polled = tokio::select! {
            _ = signals.next() => return ExitCode::SUCCESS,
            polled = async { ticks.tick().await; poller.poll(expected.key()).await } => polled,
        };
        let polled = match polled.map(|reply| narrowed(reply, name)) {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(reason)) => return failed(&reason, json),
            Err(problem) => Err(problem),
        };
        let shown = match &polled {
            Ok(reply) if json => show(reply, expected, view, json),
            Ok(reply) => {
                let before = before.as_ref().map(|reply| &reply.status);
                let text = render(&reply.status, &View { width: size().0, before, ..view });
                let note = other_node_note(reply, expected).map(|note| format!("note: {note}\n\n")).unwrap_or_default();
                screen.show(&format!("{note}{text}"))
            }
            Err(problem) if json => {
                print_error(problem, true);
                writeln!(io::stderr(), "error: {}", plain(problem))
            }
            Err(problem) => screen.show(&format!("error: {}\n  → {}\n", plain(problem), poller.remedy())),
        };
        // Standard output is closed.
        if shown.is_err() {
            return ExitCode::SUCCESS;
        }
        before = polled.ok();
    }
}

/// Redraws the status in place. Without a terminal, each refresh is appended as a block.
struct Screen {
    cleared: bool,
}

impl Screen {
    fn show(&mut self, text: &str) -> io::Result<()> {
        let mut out = io::stdout().lock();
        if !io::stdout().is_terminal() {
            writeln!(out, "{text}")?;
            return out.flush();
        }
        // The screen is cleared once; then each line is written over the last one, so that nothing flickers.
        let begin = if std::mem::replace(&mut self.cleared, true) { "\x1b[H" } else { "\x1b[2J\x1b[H" };
        let drawn = drawn(text, size().1.unwrap_or(usize::MAX));
        out.write_all(format!("{begin}{drawn}\x1b[J").as_bytes())?;
        out.flush()
    }
}

/// The lines that fit the screen, each clearing the rest of its row.
fn drawn(text: &str, height: usize) -> String {
    let lines: Vec<_> = text.lines().collect();
    // The cursor needs the row after the last line.
    let room = height.saturating_sub(1).max(1);
    if lines.len() <= room {
        return lines.iter().map(|line| format!("{line}\x1b[K\n")).collect();
    }
    let shown = room.saturating_sub(1);
    let mut out: String = lines.iter().take(shown).map(|line| format!("{line}\x1b[K\n")).collect();
    out.push_str(&format!("… {} more lines; enlarge the window or omit --watch\x1b[K\n", lines.len() - shown));
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_truncated_to_the_screen() {
        assert_eq!(drawn("a\nb\n", 3), "a\x1b[K\nb\x1b[K\n");
        assert_eq!(
            drawn("a\nb\nc\nd\n", 4),
            "a\x1b[K\nb\x1b[K\n… 2 more lines; enlarge the window or omit --watch\x1b[K\n"
        );
    }
}
