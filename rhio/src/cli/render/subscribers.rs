//! The table of this node's subscribers. The dashboard's `subscribers.js` uses the same words.

use rhio_api::model::folding::MAX_LISTED;
use rhio_api::model::{Bound, LaggingPublication, NodeStatus, Subscriber, SubscriberLag, SubscriberState, title};

use super::View;
use super::numbers::{count, counted, duration, seconds_between};
use super::sections::{abridged_section, tally};
use super::table::{Cell, Column, Row};
use super::text::Tone;

/// What the first line says about subscribers; nothing if none needs attention.
pub(super) fn summary(status: &NodeStatus) -> Vec<String> {
    let in_state = |state| {
        let number = status.subscribers.iter().filter(|one| one.state == state).count();
        (number > 0).then(|| counted(number as u64, "subscriber"))
    };
    let behind = in_state(SubscriberState::Behind).map(|who| format!("{who} behind"));
    let unknown = in_state(SubscriberState::Unknown).map(|who| format!("lag unknown for {who}"));
    behind.into_iter().chain(unknown).collect()
}

pub(super) fn subscribers(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let columns = [Column::name("NODE"), Column::text("STATE"), Column::text("LAST CONTACT"), Column::text("LAG")];
    let max = if view.all { usize::MAX } else { MAX_LISTED };
    let rows: Vec<_> = status.subscribers.iter().take(max).map(|one| row(status, one, view)).collect();
    let hidden = tally(status.subscribers.iter().skip(max).map(|one| state(one.state).1));
    abridged_section("Subscribers", &columns, &rows, status.subscribers.len(), &hidden, view)
}

fn state(state: SubscriberState) -> (Tone, &'static str) {
    match state {
        SubscriberState::Behind => (Tone::Warning, "behind"),
        SubscriberState::Unknown => (Tone::Warning, "unknown"),
        SubscriberState::Replicating => (Tone::Good, "replicating"),
        SubscriberState::Partial => (Tone::Good, "partial copy"),
        SubscriberState::UpToDate => (Tone::Good, "up to date"),
        SubscriberState::NotReading => (Tone::Dim, "not reading"),
    }
}

fn row(status: &NodeStatus, subscriber: &Subscriber, view: &View<'_>) -> Row {
    let (tone, word) = state(subscriber.state);
    let contact = match &subscriber.last_contact {
        _ if subscriber.connected => "connected".to_owned(),
        Some(at) => format!("{} ago", duration(seconds_between(at, &status.time).unwrap_or_default())),
        None => "none known".to_owned(),
    };
    let cells = vec![
        Cell::new(title(subscriber.name.as_deref(), &subscriber.public_key)),
        Cell::toned(tone, word),
        Cell::new(contact),
        Cell::new(subscriber.lag.map_or_else(|| "-".to_owned(), lag)),
    ];
    let mut notes: Vec<_> = subscriber.via.iter().map(|via| (Tone::Dim, format!("replicates through {via}"))).collect();
    if (1..status.publications.len() as u64).contains(&subscriber.publications) && !status.is_truncated {
        let all = counted(status.publications.len() as u64, "publication");
        notes.push((Tone::Dim, format!("known to replicate {} of {all}", count(subscriber.publications))));
    }
    // A long table names only each subscriber's worst publication.
    let max = if view.all || status.subscribers.len() <= MAX_LISTED { usize::MAX } else { 1 };
    let mut named: Vec<_> = subscriber.lagging.iter().take(max).map(describe).collect();
    let others = subscriber.lagging_count.saturating_sub(named.len() as u64);
    if let Some(last) = named.last_mut().filter(|_| others > 0) {
        last.push_str(&format!("; and {}", counted(others, "more publication")));
    }
    notes.extend(named.into_iter().map(|note| (Tone::Warning, note)));
    Row { cells, notes }
}

fn describe(publication: &LaggingPublication) -> String {
    let name = &publication.name;
    match (publication.state, publication.lag.map(lag)) {
        (SubscriberState::Behind, Some(lag)) => format!("{name}: {lag}"),
        (_, Some(lag)) => format!("{name}: {lag} not confirmed"),
        (_, None) => format!("{name}: cannot be compared now"),
    }
}

/// `1,234 messages, 5 changes, 3 min`, or `none`.
fn lag(lag: SubscriberLag) -> String {
    let counts = [(lag.messages, "message"), (lag.objects, "change")].into_iter().filter(|(number, _)| *number > 0);
    let mut parts: Vec<_> = counts.map(|(number, noun)| counted(number, noun)).collect();
    if parts.is_empty() {
        return "none".to_owned();
    }
    parts.extend(lag.seconds.map(duration));
    let bound = match lag.bound {
        Bound::Exact => "",
        Bound::AtLeast => "at least ",
        Bound::AtMost => "up to ",
    };
    format!("{bound}{}", parts.join(", "))
}
