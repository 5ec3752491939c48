//! The table of patterns: what each has matched, and what it leaves out and why.

use rhio_api::model::folding::{Entry, MAX_LISTED, Severity};
use rhio_api::model::{ConsumerRole, EntryState, Kind, MatchState, NodeStatus, Pattern, Peer};
use rhio_core::settings::patterns::matches;

use super::View;
use super::numbers::count;
use super::sections::section;
use super::table::{Cell, Column, Row};
use super::text::{Tone, paint};

pub(super) fn patterns(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let columns = [
        Column::name("NAME"),
        Column::text("SECTION"),
        Column::number("MATCHED"),
        Column::number("REFUSED"),
        Column::number("SKIPPED"),
        Column::number("GONE"),
    ];
    let rows: Vec<_> = status.patterns.iter().map(|pattern| row(status, pattern, view)).collect();
    let mut lines = section("Patterns", &columns, &rows, view);
    if status.is_truncated {
        lines.push(paint(
            view.colour,
            Tone::Warning,
            "  lists and counts are truncated to fit a NATS message; use HTTP",
        ));
    }
    lines
}

fn row(status: &NodeStatus, pattern: &Pattern, view: &View<'_>) -> Row {
    let peer = status.peers.iter().find(|peer| Some(&peer.public_key) == pattern.node.as_ref());
    let node = peer.map(Peer::title).or(pattern.node.as_deref());
    let from = node.map(|node| format!(" from {node}")).unwrap_or_default();
    let mut facts = vec![format!("selects {}{from}", pattern.selects)];
    facts.extend(entry_counts(status, pattern).into_iter().filter(|fact| !fact.is_empty() && !status.is_truncated));
    let mut notes = vec![(Tone::Dim, facts.join("; "))];
    if !pattern.is_current {
        notes.push((Tone::Warning, format!("not current: {}", pattern.error.as_deref().unwrap_or("no listing yet"))));
    } else if pattern.awaits_move {
        notes.push((Tone::Dim, "idle until a move".to_owned()));
    } else if pattern.in_state(MatchState::Matched).next().is_none() && !status.is_truncated {
        notes.push((Tone::Warning, "matches nothing that it can replicate".to_owned()));
    }
    notes.extend(pattern.warnings.iter().map(|warning| (Tone::Warning, warning.clone())));
    let limit = if view.all { usize::MAX } else { MAX_LISTED };
    let mut cells = vec![Cell::new(&pattern.name), Cell::new(&pattern.section)];
    for state in MatchState::ALL {
        let total = pattern.in_state(state).count();
        let tone = if state == MatchState::Refused && total > 0 { Tone::Warning } else { Tone::Plain };
        cells.push(Cell::toned(tone, count(total as u64)));
        if state == MatchState::Matched {
            continue;
        }
        let word = state.as_str();
        notes.extend(pattern.in_state(state).take(limit).map(|found| (tone, format!("{word} {}", found.summary()))));
        if total > limit {
            notes.push((Tone::Dim, format!("and {} more {word}; --all lists them", count((total - limit) as u64))));
        }
    }
    Row { cells, notes }
}

/// The pattern's entries by state, and their consumers by role.
fn entry_counts(status: &NodeStatus, pattern: &Pattern) -> [String; 2] {
    let name = Some(pattern.name.as_str());
    let published = status.publications.iter().filter(|entry| pattern.node.is_none() && entry.pattern() == name);
    let subscribed = status.subscriptions.iter().filter(|entry| pattern.node.is_some() && entry.pattern() == name);
    // Patterns without a name can share one, such as `*`.
    let is_bucket = pattern.section.ends_with("s3_buckets");
    let node = pattern.node.as_deref().unwrap_or_default();
    let published = published.filter(|entry| (entry.kind == Kind::Bucket) == is_bucket);
    let subscribed = subscribed.filter(|entry| {
        (entry.kind == Kind::Bucket) == is_bucket
            && (entry.author == node || entry.author_name.as_deref().is_some_and(|name| matches(node, name)))
    });
    let mut entries: Vec<_> = published.map(|entry| (entry.state, entry.severity())).collect();
    entries.extend(subscribed.clone().map(|entry| (entry.state, entry.severity())));
    let in_state = |wanted| entries.iter().filter(|(state, _)| *state == wanted).count();
    let active = |severity| entries.iter().filter(|entry| **entry == (EntryState::Active, severity)).count();
    let states = [
        (active(Severity::Healthy), "active"),
        (active(Severity::Behind), "lagging"),
        (active(Severity::Warning), "with warnings"),
        (in_state(EntryState::Starting), "starting"),
        (in_state(EntryState::Paused), "paused"),
        (in_state(EntryState::Waiting), "waiting"),
    ];
    let consumers = subscribed.flat_map(|entry| &entry.consumers);
    let roles = ConsumerRole::ALL.map(|role| (consumers.clone().filter(|one| one.role == role).count(), role.as_str()));
    [tally("", &states), tally("consumers: ", &roles)]
}

/// Empty if all counts are 0.
fn tally(prefix: &str, counts: &[(usize, &str)]) -> String {
    let counts = counts.iter().filter(|(number, _)| *number > 0);
    let parts: Vec<_> = counts.map(|(number, word)| format!("{} {word}", count(*number as u64))).collect();
    if parts.is_empty() { String::new() } else { format!("{prefix}{}", parts.join(", ")) }
}
