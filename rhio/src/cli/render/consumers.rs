//! The table of consumers that follow a source site.

use rhio_api::model::{ActiveSite, ConsumerRole, FollowedConsumer, NodeStatus, Subscription};

use super::View;
use super::numbers::{count, duration};
use super::sections::{listed, partial_section};
use super::table::{Cell, Column, Row};
use super::text::Tone;

pub(super) fn consumers(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let columns = [
        Column::name("NAME"),
        Column::name("SUBSCRIPTION"),
        Column::text("ROLE"),
        Column::text("ACTIVE"),
        Column::text("READY"),
        Column::number("NEXT SEQUENCE"),
        Column::number("AGE"),
    ];
    let mut rows = Vec::new();
    for subscription in listed(&status.subscriptions, view) {
        rows.extend(subscription.consumers.iter().map(|consumer| row(subscription, consumer)));
    }
    let total = status.subscriptions.iter().map(|entry| entry.consumers.len()).sum();
    partial_section("Consumers", &columns, &rows, total, view)
}

fn row(subscription: &Subscription, consumer: &FollowedConsumer) -> Row {
    let is_held = consumer.role == ConsumerRole::Unsupported || consumer.pinned_by.is_some();
    let known = |value: Option<String>| Cell::new(value.as_deref().unwrap_or("-"));
    let cells = vec![
        Cell::new(&consumer.name),
        Cell::new(subscription.label.as_ref().unwrap_or(&subscription.name)),
        Cell::toned(if is_held { Tone::Warning } else { Tone::Good }, consumer.role.as_str()),
        Cell::toned(active_tone(consumer.active), consumer.active.as_str()),
        readiness(consumer.ready),
        known(consumer.next_sequence.map(count)),
        known(consumer.age_seconds.map(|age| duration(age as f64))),
    ];
    let needs_attention = is_held || consumer.ready == Some(false) || active_tone(consumer.active) != Tone::Good;
    let tone = if needs_attention { Tone::Warning } else { Tone::Dim };
    Row { cells, notes: consumer.reason.iter().map(|reason| (tone, reason.clone())).collect() }
}

fn active_tone(active: ActiveSite) -> Tone {
    match active {
        ActiveSite::Here | ActiveSite::Source => Tone::Good,
        ActiveSite::Neither | ActiveSite::Unknown => Tone::Warning,
        ActiveSite::Both => Tone::Bad,
    }
}

fn readiness(ready: Option<bool>) -> Cell {
    match ready {
        Some(true) => Cell::toned(Tone::Good, "yes"),
        Some(false) => Cell::toned(Tone::Warning, "no"),
        None => Cell::new("-"),
    }
}
