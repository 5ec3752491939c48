//! The tables of `rhio status`: subscriptions, publications, transfers, peers and invites.

use std::collections::BTreeMap;

use rhio_api::model::folding::{Entry, MAX_LISTED, fold};
use rhio_api::model::{
    Blocker, CheckState, Direction, EntryErrors, EntryState, Kind, Lag, Losses, MoveProgress, NodeStatus, Obstacle,
    OpenInvite, Peer, Publication, Side, Subscriber, Subscription, Totals, Transfer, Way, title,
};

use super::View;
use super::numbers::{bytes, count, counted, duration, rate, round_trip, seconds_between};
use super::table::{Cell, Column, Row, table};
use super::text::{Tone, paint};
use crate::status::health::about_node;

/// Transfers that are shown one by one.
const MAX_TRANSFERS: usize = 10;
/// Failed objects that are shown with their errors.
const MAX_FAILED_OBJECTS: usize = 5;
/// Characters of a transfer's bar.
const BAR: usize = 12;
/// An error that is older, in seconds, is not shown below an entry that works.
const OLD_ERROR: f64 = 600.0;
/// A smaller fraction of lost packets is shown only on request.
const NOTABLE_LOSS: f64 = 0.01;

pub(super) fn section(heading: &str, columns: &[Column], rows: &[Row], view: &View<'_>) -> Vec<String> {
    partial_section(heading, columns, rows, rows.len(), view)
}

/// A section with some of its `total` rows. The others are entries of patterns.
pub(super) fn partial_section(
    heading: &str,
    columns: &[Column],
    rows: &[Row],
    total: usize,
    view: &View<'_>,
) -> Vec<String> {
    let hidden = format!("{} from patterns", count(total.saturating_sub(rows.len()) as u64));
    abridged_section(heading, columns, rows, total, &hidden, view)
}

/// A section with some of its `total` rows. `hidden` describes the others.
pub(super) fn abridged_section(
    heading: &str,
    columns: &[Column],
    rows: &[Row],
    total: usize,
    hidden: &str,
    view: &View<'_>,
) -> Vec<String> {
    if total == 0 {
        return Vec::new();
    }
    let mut lines = vec![paint(view.colour, Tone::Bold, &format!("{heading} ({})", count(total as u64)))];
    if !rows.is_empty() {
        lines.extend(table(columns, rows, view.width, view.colour));
    }
    if total > rows.len() {
        let note = format!("  {hidden} not shown; --all lists them");
        lines.push(paint(view.colour, Tone::Dim, &note));
    }
    lines
}

/// Counts rows by their state: `5 more (3 connected, 2 offline)`.
pub(super) fn tally(states: impl Iterator<Item = &'static str>) -> String {
    let mut numbers = BTreeMap::<_, u64>::new();
    states.for_each(|state| *numbers.entry(state).or_default() += 1);
    let parts: Vec<_> = numbers.iter().map(|(state, number)| format!("{} {state}", count(*number))).collect();
    format!("{} more ({})", count(numbers.values().sum()), parts.join(", "))
}

/// The entries that get a row.
pub(super) fn listed<'a, T: Entry>(entries: &'a [T], view: &View<'_>) -> Vec<&'a T> {
    if view.all { entries.iter().collect() } else { fold(entries) }
}

fn state(state: EntryState) -> Cell {
    match state {
        EntryState::Starting => Cell::toned(Tone::Warning, "starting"),
        EntryState::Active => Cell::toned(Tone::Good, "active"),
        EntryState::Waiting => Cell::toned(Tone::Bad, "waiting"),
        EntryState::Paused => Cell::toned(Tone::Warning, "paused"),
    }
}

/// `1,234 messages, 56 MiB, 3 s`, `none`, or `unknown`.
fn lag(lag: &Lag) -> Cell {
    if lag.messages.or(lag.objects) == Some(0) {
        return Cell::toned(Tone::Good, "none");
    }
    let number = lag.messages.map(|n| counted(n, "message")).or(lag.objects.map(|n| counted(n, "change")));
    let parts = [number, lag.bytes.map(bytes), lag.seconds.map(duration)];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    if parts.is_empty() { Cell::toned(Tone::Warning, "unknown") } else { Cell::toned(Tone::Warning, parts.join(", ")) }
}

fn noun(kind: Kind) -> &'static str {
    match kind {
        Kind::Subject => "message",
        Kind::Bucket => "object",
    }
}

fn done(kind: Kind, totals: &Totals) -> String {
    format!("{}, {}", counted(totals.messages, noun(kind)), bytes(totals.bytes))
}

/// Whether the problems at the top list this peer.
fn is_listed(status: &NodeStatus, peer: &Peer) -> bool {
    let what = about_node(peer.title());
    !peer.connected && status.health.problems.iter().any(|problem| problem.what == what)
}

/// Whether the problems at the top explain an entry's error: NATS, its stream or its bucket fails its check with that code,
/// or its author is offline.
fn is_explained(status: &NodeStatus, code: Option<&String>, local: Option<&String>, author: Option<&str>) -> bool {
    let health = &status.health;
    let Some(code) = code else { return false };
    let own = health.streams.iter().chain(&health.buckets).filter(|check| Some(&check.name) == local);
    let mut failing = own.chain([&health.nats, &health.state]).filter(|check| check.state == CheckState::Failing);
    let is_offline = |peer: &Peer| Some(peer.public_key.as_str()) == author && is_listed(status, peer);
    failing.any(|check| check.last_error_code.as_ref() == Some(code))
        || code.starts_with("peer-") && status.peers.iter().any(is_offline)
}

/// Why an entry is waiting, or else its last error if that is recent. Omits what the problems or the failed objects show.
fn error_notes(status: &NodeStatus, blocker: &Blocker, errors: &EntryErrors) -> Vec<(Tone, String)> {
    let problems = &status.health.problems;
    if let Some(reason) = &blocker.waits_for {
        if problems.iter().any(|problem| problem.problem == *reason) {
            return Vec::new();
        }
        // One problem may block many entries, so its remedy is printed once.
        let remedy =
            blocker.remedy.as_ref().filter(|remedy| !problems.iter().any(|problem| problem.remedy == **remedy));
        let remedy = remedy.map(|remedy| (Tone::Plain, format!("→ {remedy}")));
        return [(Tone::Warning, format!("waiting: {reason}"))].into_iter().chain(remedy).collect();
    }
    let age = errors.last_error_at.as_deref().and_then(|at| seconds_between(at, &status.time));
    let last = errors.last_error.as_deref().zip(age.filter(|age| *age < OLD_ERROR));
    last.filter(|(error, _)| !problems.iter().any(|problem| problem.problem == *error))
        .map(|(error, age)| format!("last error, {} ago: {error}", duration(age)))
        .filter(|note| !errors.obstacles.iter().any(|one| note.ends_with(&one.problem)))
        .map(|note| (Tone::Dim, note))
        .into_iter()
        .collect()
}

/// The errors of the first failed objects, how many more there are, and the remedies that the problems do not show.
fn failed_objects(status: &NodeStatus, errors: &EntryErrors, notes: &mut Vec<(Tone, String)>) {
    let EntryErrors { obstacle_count: count, obstacles: first, .. } = errors;
    notes.extend(first.iter().take(MAX_FAILED_OBJECTS).map(|one| (Tone::Warning, one.problem.clone())));
    let shown = first.len().min(MAX_FAILED_OBJECTS) as u64;
    if *count > shown {
        let place = if *count > first.len() as u64 { "/api/v1/obstacles" } else { "`rhio status --json`" };
        notes.push((Tone::Dim, format!("and {} more; see {place}", count - shown)));
    }
    let mut printed: Vec<_> = status.health.problems.iter().map(|problem| &problem.remedy).collect();
    for Obstacle { remedy, .. } in first.iter().take(MAX_FAILED_OBJECTS) {
        if !remedy.is_empty() && !printed.contains(&remedy) {
            notes.push((Tone::Plain, format!("→ {remedy}")));
            printed.push(remedy);
        }
    }
}

fn notices(notices: &[Obstacle], notes: &mut Vec<(Tone, String)>) {
    for notice in notices {
        notes.push((Tone::Warning, notice.problem.clone()));
        notes.push((Tone::Plain, format!("→ {}", notice.remedy)));
    }
}

fn loading(replayed: u64) -> (Tone, String) {
    (Tone::Dim, format!("loading the index; catalog entries replayed: {}", count(replayed)))
}

/// The rate since the previous status.
fn speed(view: &View<'_>, uptime: f64, kind: Kind, before: Option<Totals>, now: Totals) -> Option<(Tone, String)> {
    let seconds = uptime - view.before?.uptime_seconds;
    // The interval is too short for a rate.
    if seconds < 0.05 {
        return None;
    }
    let before = before.unwrap_or_default();
    let number = now.messages.saturating_sub(before.messages) as f64 / seconds;
    let volume = (now.bytes.saturating_sub(before.bytes) as f64 / seconds).round() as u64;
    Some((Tone::Dim, format!("now {} {}s/s, {}/s", rate(number), noun(kind), bytes(volume))))
}

/// When a forwarding grant expires; `None` without a grant.
fn grant(status: &NodeStatus, until: Option<&str>) -> Option<(Tone, String)> {
    let left = duration(seconds_between(&status.time, until?)?);
    Some((Tone::Dim, format!("forwarding grant expires in {left}")))
}

/// The range of lost messages, if their exact number is unknown.
fn possible_losses(losses: Losses, whose: &str) -> Option<(Tone, String)> {
    let Losses { at_least, at_most, .. } = losses;
    (at_most > at_least).then(|| {
        let range = if at_least == 0 { "up to".to_owned() } else { format!("{} to", count(at_least)) };
        let what = counted(at_most, "message");
        (Tone::Warning, format!("{range} {what} lost: {whose} messages whose subjects are unknown"))
    })
}

/// The replica that serves a subscription in place of its author.
fn forwarding(entry: &Subscription) -> Option<(Tone, String)> {
    let replica = entry.provider.as_ref().filter(|provider| **provider != entry.author)?;
    Some((Tone::Dim, format!("replicates through {}", title(entry.provider_name.as_deref(), replica))))
}

/// What a subscription replicates, where its row does not show that.
fn source(entry: &Subscription) -> Option<(Tone, String)> {
    let mapped = entry.local_subject.as_ref().map(|local| format!(" as {local}"));
    ((entry.label.is_some() && entry.pattern.is_none()) || mapped.is_some())
        .then(|| (Tone::Dim, format!("replicates {}{}", entry.name, mapped.unwrap_or_default())))
}

/// Which objects a partial replica stores.
fn selection(entry: &Subscription) -> Option<(Tone, String)> {
    let pins: Vec<_> = entry.pins.iter().map(|pin| format!("'{pin}'")).collect();
    let text = match entry.fetch.as_deref()? {
        _ if entry.bucket.is_none() => "lists the objects, and fetches them on demand".to_owned(),
        "on_demand" if pins.is_empty() => "fetches on demand; nothing is pinned".to_owned(),
        "on_demand" => format!("fetches on demand; pinned: {}", pins.join(", ")),
        "shard" => "stores its share of a shard group".to_owned(),
        _ => return None,
    };
    Some((Tone::Dim, text))
}

/// How far a subscription with a backlog has come.
fn progress(entry: &Subscription) -> Option<(Tone, String)> {
    // A subscription that keeps up is nearly always a few messages behind.
    let percent = entry.percent_complete.filter(|percent| *percent < 99.9)?;
    let remaining = entry.seconds_remaining.map(|seconds| format!(", {} remaining", duration(seconds)));
    Some((Tone::Dim, format!("{percent:.1} % complete{}", remaining.unwrap_or_default())))
}

pub(super) fn subscriptions(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let columns = [
        Column::name("NAME"),
        Column::text("AUTHOR"),
        Column::name("INTO"),
        Column::text("STATE"),
        Column::text("LAG"),
    ];
    let row = |entry: &Subscription| {
        let into = match (entry.bucket_path(), &entry.stream) {
            (Some(bucket), _) => format!("bucket {bucket}"),
            (None, _) if entry.fetch.is_some() => "no bucket".to_owned(),
            (None, Some(stream)) if entry.mirror => format!("mirror {stream}"),
            (None, stream) => format!("stream {}", stream.as_deref().unwrap_or("?")),
        };
        let local = entry.stream.as_ref().or(entry.bucket.as_ref());
        let code = entry.blocker.code.as_ref().or(entry.errors.last_error_code.as_ref());
        let is_explained = is_explained(status, code, local, Some(&entry.author));
        let mut notes = if is_explained { Vec::new() } else { error_notes(status, &entry.blocker, &entry.errors) };
        notes.extend(source(entry));
        notes.extend(selection(entry));
        notes.extend(progress(entry));
        if let Some(name) = entry.bucket_path().or_else(|| entry.label.clone()).filter(|_| entry.held_deletes) {
            let change = if entry.blocker.code.as_deref() == Some("overwrites-held") { "overwrite" } else { "delete" };
            notes.push((Tone::Warning, format!("mass {change} is held until you confirm it")));
            notes.push((Tone::Plain, format!("→ rhio confirm-deletes {}", rhio_core::shell::operand(&name))));
        }
        if let Some(held) = entry.held_back.filter(|held| held.undecided + held.invalid > 0) {
            let undecided = count(held.undecided);
            let invalid = count(held.invalid);
            notes.push((Tone::Warning, format!("objects held back: {undecided} undecided, {invalid} invalid")));
        }
        failed_objects(status, &entry.errors, &mut notes);
        notices(&entry.notices, &mut notes);
        notes.extend(entry.replayed_entries.map(loading));
        for reason in entry.handover.iter().flat_map(|handover| &handover.reasons) {
            notes.push((Tone::Warning, format!("copies awaiting handover: {}; {}", reason.count, reason.problem)));
            notes.push((Tone::Plain, format!("→ {}", reason.remedy)));
        }
        let known = |count: Option<u64>| count.unwrap_or_default();
        let anomalies = [
            (known(entry.losses.gone_before_signing), "lost at the source before signing"),
            (known(entry.losses.gone_before_fetching), "lost at the source before replication"),
            (known(entry.unreplicable), "not replicable"),
            (entry.refused, "rejected by verification"),
            (entry.restarts, if entry.restarts == 1 { "restart after a stall" } else { "restarts after a stall" }),
        ];
        let anomalies: Vec<_> =
            anomalies.iter().filter(|(n, _)| *n > 0).map(|(n, what)| format!("{} {what}", count(*n))).collect();
        notes.extend(possible_losses(entry.losses, "the source stream discarded"));
        if !anomalies.is_empty() {
            notes.push((Tone::Dim, anomalies.join("; ")));
        }
        notes.extend(forwarding(entry));
        notes.extend(grant(status, entry.forwardable_until.as_deref()).filter(|_| view.verbose));
        let before = view.before.and_then(|before| before.subscriptions.iter().find(|other| other.id == entry.id));
        notes.extend(speed(view, status.uptime_seconds, entry.kind, before.map(|b| b.applied), entry.applied));
        let cells = vec![
            Cell::new(entry.label.as_ref().unwrap_or(&entry.name)),
            Cell::new(entry.author_title()),
            Cell::new(into),
            state(entry.state),
            lag(&entry.lag),
        ];
        Row { cells, notes }
    };
    let rows: Vec<_> = listed(&status.subscriptions, view).into_iter().map(row).collect();
    partial_section("Subscriptions", &columns, &rows, status.subscriptions.len(), view)
}

/// What `move` has freed, and what is left.
fn moves(progress: &MoveProgress) -> (Tone, String) {
    let amount = |objects, size| format!("{} ({})", counted(objects, "object"), bytes(size));
    let freed = format!("moved {} since the start", amount(progress.freed_objects, progress.freed_bytes));
    let waiting = amount(progress.waiting_objects, progress.waiting_bytes);
    match (progress.waiting_objects, &progress.waiting_for[..]) {
        (0, _) => (Tone::Dim, freed),
        (_, []) => (Tone::Dim, format!("{freed}; {waiting} left")),
        (_, nodes) => (Tone::Dim, format!("{freed}; {waiting} waiting for {}", nodes.join(", "))),
    }
}

pub(super) fn publications(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let columns = [
        Column::name("NAME"),
        Column::name("FROM"),
        Column::text("STATE"),
        Column::text("PUBLISHED SINCE START"),
        Column::number("SUBSCRIBERS"),
    ];
    let row = |entry: &Publication| {
        let from = match (&entry.stream, entry.kind) {
            (Some(stream), _) if entry.mirror => format!("stream {stream}, for mirrors"),
            (Some(stream), _) => format!("stream {stream}"),
            (None, Kind::Bucket) => {
                entry.prefix.as_ref().map_or("bucket".to_owned(), |prefix| format!("prefix {prefix}"))
            }
            (None, Kind::Subject) => "stream ?".to_owned(),
        };
        let local = entry.stream.as_ref().or(entry.bucket.as_ref());
        let code = entry.blocker.code.as_ref().or(entry.errors.last_error_code.as_ref());
        let is_explained = is_explained(status, code, local, None);
        let mut notes = if is_explained { Vec::new() } else { error_notes(status, &entry.blocker, &entry.errors) };
        let label = entry.label.as_ref().filter(|_| entry.pattern.is_none());
        notes.extend(label.map(|_| (Tone::Dim, format!("publishes {}", entry.name))));
        let readers: Vec<_> = entry.readers.iter().filter_map(|reader| reader.name.as_deref()).collect();
        notes.extend(
            (view.verbose && !readers.is_empty()).then(|| (Tone::Dim, format!("sending to {}", readers.join(", ")))),
        );
        if let Some(unreplicable) = entry.unreplicable.filter(|count| *count > 0) {
            let what = counted(unreplicable, noun(entry.kind));
            notes.push((Tone::Warning, format!("{what} cannot be replicated; see the log")));
        }
        if let Some(gone) = entry.losses.gone_before_signing.filter(|count| *count > 0) {
            let what = counted(gone, noun(entry.kind));
            notes.push((Tone::Warning, format!("{what} discarded before signing; raise the stream's limits")));
        }
        notes.extend(entry.moves.as_ref().map(moves));
        if entry.moves.as_ref().is_some_and(|moves| moves.conditional_deletes == Some(false)) {
            notes.push((
                Tone::Warning,
                "the server has no conditional DELETE, so originals wait for 'exclusive: true'".to_owned(),
            ));
        }
        notes.extend(possible_losses(entry.losses, "the stream discarded"));
        failed_objects(status, &entry.errors, &mut notes);
        notices(&entry.notices, &mut notes);
        notes.extend(entry.replayed_entries.map(loading));
        notes.extend(grant(status, entry.forwardable_until.as_deref()).filter(|_| view.verbose));
        let before = view.before.and_then(|before| before.publications.iter().find(|other| other.id == entry.id));
        notes.extend(speed(view, status.uptime_seconds, entry.kind, before.map(|b| b.sealed), entry.sealed));
        let cells = vec![
            Cell::new(entry.label.as_ref().unwrap_or(&entry.name)),
            Cell::new(from),
            state(entry.state),
            Cell::new(done(entry.kind, &entry.sealed)),
            Cell::new(count(entry.delivery.map_or(entry.readers.len() as u64, |delivery| delivery.subscribers))),
        ];
        Row { cells, notes }
    };
    let rows: Vec<_> = listed(&status.publications, view).into_iter().map(row).collect();
    partial_section("Publications", &columns, &rows, status.publications.len(), view)
}

/// `#######-----  58 %`.
fn bar(done: u64, size: u64) -> String {
    let part = if size == 0 { 1.0 } else { (done.min(size) as f64) / (size as f64) };
    // Rounded down, so that only a complete transfer has a full bar.
    let full = ((part * BAR as f64) as usize).min(BAR);
    format!("{}{} {:>3} %", "█".repeat(full), "░".repeat(BAR - full), (part * 100.0) as u64)
}

pub(super) fn transfers(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let columns = [
        Column::name("OBJECT"),
        Column::text("DONE"),
        Column::number("SIZE"),
        Column::number("RATE"),
        Column::text("TIME LEFT"),
    ];
    let row = |transfer: &Transfer| {
        let arrow = match transfer.direction {
            Direction::Import => "+",
            Direction::Send => "↑",
            Direction::Receive => "↓",
        };
        let volume = if transfer.bytes_per_second.is_finite() { transfer.bytes_per_second.max(0.0) as u64 } else { 0 };
        let cells = vec![
            Cell::new(format!("{arrow} {}/{}", transfer.bucket, transfer.key)),
            Cell::new(bar(transfer.done, transfer.size)),
            Cell::new(bytes(transfer.size)),
            Cell::new(format!("{}/s", bytes(volume))),
            Cell::new(transfer.seconds_left.map_or_else(|| "unknown".to_owned(), duration)),
        ];
        let side = if transfer.direction == Direction::Send { "to" } else { "from" };
        Row { cells, notes: transfer.peer_name.iter().map(|name| (Tone::Dim, format!("{side} {name}"))).collect() }
    };
    let rows: Vec<_> = status.transfers.iter().take(MAX_TRANSFERS).map(row).collect();
    let mut lines = section("Transfers", &columns, &rows, view);
    let hidden = status.transfers.len().saturating_sub(MAX_TRANSFERS);
    if hidden > 0 {
        lines.push(format!("  and {} more", count(hidden as u64)));
    }
    lines
}

fn link(status: &NodeStatus, peer: &Peer) -> (&'static str, Tone) {
    let is_missed = |one: &Subscriber| one.public_key == peer.public_key && one.publications > 0 && one.via.is_none();
    match (peer.connected, peer.wanted) {
        (true, _) => ("connected", Tone::Good),
        (false, true) => ("offline", Tone::Bad),
        (false, false) if peer.dialling => ("dialling", Tone::Warning),
        (false, false) if status.subscribers.iter().any(is_missed) => ("offline", Tone::Warning),
        (false, false) => ("idle", Tone::Dim),
    }
}

/// `alone` is for a table without the problems above it, which lists every peer in detail.
pub(super) fn peers(status: &NodeStatus, view: &View<'_>, alone: bool) -> Vec<String> {
    let columns = [
        Column::text("NODE"),
        Column::text("STATE"),
        Column::name("ADDRESS"),
        Column::number("ROUND TRIP"),
        Column::number("RECEIVED"),
        Column::number("SENT"),
    ];
    let is_detailed = alone || view.verbose;
    let row = |peer: &Peer| {
        let (state, tone) = link(status, peer);
        let address = match (&peer.remote_address, peer.direction) {
            (Some(relay), _) if peer.path == Some(Way::Relayed) => {
                // The scheme is omitted to save width; every relay uses HTTP.
                let place = relay.split_once("://").map_or(relay.as_str(), |(_, place)| place);
                format!("via {}", place.trim_end_matches('/'))
            }
            (Some(address), Some(Side::In)) => format!("from {address}"),
            (Some(address), _) => address.clone(),
            (None, _) if peer.addresses.is_empty() && peer.learnt_addresses.is_empty() => "none known".to_owned(),
            (None, _) => peer.dial_addresses().take(2).collect::<Vec<_>>().join(", "),
        };
        let is_missed = !peer.connected && (peer.wanted || peer.dialling);
        let error = peer.last_error.as_ref().filter(|_| is_missed && (alone || !is_listed(status, peer)));
        let loss = peer.loss.filter(|loss| is_detailed || *loss >= NOTABLE_LOSS);
        let loss = loss.map(|loss| format!("packet loss {:.1} %", loss * 100.0));
        let rate = peer.path_bytes_per_second.filter(|_| is_detailed);
        let rate = rate.map(|rate| format!("estimated bandwidth {}/s", bytes(rate)));
        let metered = (peer.metered == Some(true)).then(|| "metered".to_owned());
        let path: Vec<_> = metered.into_iter().chain(loss).chain(rate).collect();
        let cells = vec![
            Cell::new(peer.title()),
            Cell::toned(tone, state),
            Cell::new(address),
            Cell::new(peer.round_trip_seconds.map_or_else(|| "-".to_owned(), round_trip)),
            Cell::new(bytes(peer.received_bytes)),
            Cell::new(bytes(peer.sent_bytes)),
        ];
        let path = (!path.is_empty()).then(|| (Tone::Dim, path.join(", ")));
        let key =
            alone.then(|| (Tone::Dim, format!("{}{}", peer.public_key, if peer.joined { " (joined)" } else { "" })));
        let saved = peer.saved_bytes.by_method().into_iter().filter(|(_, saved)| is_detailed && *saved > 0);
        let saved: Vec<_> = saved.map(|(method, saved)| format!("{} ({method})", bytes(saved))).collect();
        let saved = (!saved.is_empty()).then(|| (Tone::Dim, format!("saved {}", saved.join(", "))));
        let error = error.map(|error| (Tone::Warning, error.clone()));
        Row { cells, notes: [key, error, path, saved].into_iter().flatten().collect() }
    };
    let max = if alone || view.all { usize::MAX } else { MAX_LISTED };
    let mut peers: Vec<_> = status.peers.iter().collect();
    if peers.len() > max {
        peers.sort_by_key(|peer| (peer.connected, !peer.wanted, !peer.dialling));
    }
    let rows: Vec<_> = peers.iter().copied().take(max).map(row).collect();
    let hidden = tally(peers.iter().skip(max).map(|peer| link(status, peer).0));
    abridged_section("Peers", &columns, &rows, peers.len(), &hidden, view)
}

pub(super) fn invites(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let row = |invite: &OpenInvite| {
        let left = seconds_between(&status.time, &invite.expires).map_or_else(|| "-".to_owned(), duration);
        Row { cells: vec![Cell::new(&invite.name), Cell::new(left)], notes: Vec::new() }
    };
    let rows: Vec<_> = status.invites.iter().map(row).collect();
    section("Open invites", &[Column::text("NAME"), Column::text("EXPIRES IN")], &rows, view)
}
