//! The table of collections, and the line about validation.

use rhio_api::model::{CollectionState, CollectionStatus, NodeStatus, ValidationStatus};

use super::View;
use super::numbers::{bytes, count, counted};
use super::sections::section;
use super::table::{Cell, Column, Row};
use super::text::Tone;

pub(super) fn collections(status: &NodeStatus, view: &View<'_>) -> Vec<String> {
    let columns = [
        Column::name("NAME"),
        Column::text("STATE"),
        Column::number("ENTITIES"),
        Column::number("DELTAS"),
        Column::number("HISTORY"),
        Column::text("OTHER MEMBERS"),
    ];
    let rows: Vec<_> = status.collections.iter().map(|collection| row(status, collection)).collect();
    section("Collections", &columns, &rows, view)
}

pub(super) fn validation(status: &ValidationStatus) -> String {
    let voters = counted(status.voters as u64, "voter");
    let Some(subject) = &status.subject else { return format!("{voters}; this node votes only by command") };
    let pending = counted(status.pending as u64, "object");
    let recorded = counted(status.recorded, "vote");
    format!("{voters}; validator at {subject}: {pending} pending, {recorded} recorded")
}

/// How many entities the schema hides, as a sentence.
pub fn hidden_entities(collection: &CollectionStatus) -> String {
    let noun = if collection.hidden == 1 { "entity" } else { "entities" };
    format!("the schema hides {} {noun}", count(collection.hidden))
}

fn history(collection: &CollectionStatus) -> String {
    let limit = collection.history_max_bytes.map(|limit| format!(" of {}", bytes(limit))).unwrap_or_default();
    collection.history_bytes.map(|size| format!("{}{limit}", bytes(size))).unwrap_or_default()
}

fn row(status: &NodeStatus, collection: &CollectionStatus) -> Row {
    let tone = match collection.state {
        CollectionState::Ready => Tone::Good,
        CollectionState::Failed => Tone::Bad,
        CollectionState::Starting | CollectionState::Rebuilding | CollectionState::Recovering => Tone::Warning,
    };
    let unsynced: Vec<_> = collection.members.iter().filter(|member| member.state != "synced").collect();
    let members = match collection.members.len() {
        0 => Cell::toned(Tone::Dim, "none"),
        all => {
            let tone = if unsynced.is_empty() { Tone::Good } else { Tone::Warning };
            Cell::toned(tone, format!("{} of {all} synced", all - unsynced.len()))
        }
    };
    let is_listed = |error: &&String| status.health.problems.iter().any(|problem| problem.problem == **error);
    let mut notes: Vec<_> =
        collection.error.iter().filter(|error| !is_listed(error)).map(|error| (Tone::Warning, error.clone())).collect();
    for member in unsynced {
        let differs = (!member.differs.is_empty()).then(|| format!("differs in {}", member.differs.join(", ")));
        let missing = (member.missing > 0).then(|| format!("{} to fetch", counted(member.missing, "delta")));
        let facts: Vec<_> = [Some(member.state.clone()), differs, missing].into_iter().flatten().collect();
        notes.push((Tone::Warning, format!("{}: {}", member.title(), facts.join("; "))));
    }
    if collection.hidden > 0 {
        notes.push((Tone::Warning, hidden_entities(collection)));
    }
    if collection.rejected > 0 {
        let last = collection.last_rejection.as_ref().map(|reason| format!("; last: {reason}")).unwrap_or_default();
        notes.push((Tone::Warning, format!("{} rejected{last}", counted(collection.rejected, "delta"))));
    }
    let cells = vec![
        Cell::new(&collection.name),
        Cell::toned(tone, collection.state.name()),
        Cell::new(count(collection.entities)),
        Cell::new(count(collection.deltas)),
        Cell::new(history(collection)),
        members,
    ];
    Row { cells, notes }
}
