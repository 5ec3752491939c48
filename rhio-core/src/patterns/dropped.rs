//! The subjects that a copy still captures after its source has dropped them.
//!
//! The source may still hold their messages, which a refill or a resync must be able to write. So the copy *releases* them
//! only when another stream of the same author needs one.

use super::facts::{Context, Record, SourceId, StreamKind};
use crate::subject::{Filter, capture};

fn covers(subjects: &[Filter], subject: &Filter) -> bool {
    subjects.iter().any(|it| it.covers(subject))
}

fn merge(cx: &Context, stream: &str, subjects: &[Filter]) -> Option<Vec<Filter>> {
    capture::derive(stream, subjects, &cx.facts.inbox_prefix).ok()
}

/// The dropped subjects of a source that now has `wanted`. Those that only the copy has ever had do not count.
pub fn subjects(cx: &Context, stored: &Record, wanted: &[Filter]) -> Vec<Filter> {
    let name = &stored.source.name;
    let Some(local) = cx.facts.stream(name).filter(|local| local.subjects != wanted) else { return Vec::new() };
    if local.kind == StreamKind::Offline {
        return stored.dropped.clone();
    }
    let inherited = [stored.dropped.as_slice(), &stored.source.subjects].concat();
    // The copy has one subject for those that overlap.
    let merged = merge(cx, name, &inherited).unwrap_or_default();
    let is_dropped =
        |subject: &&Filter| (inherited.contains(subject) || merged.contains(subject)) && !covers(wanted, subject);
    local.subjects.iter().filter(is_dropped).cloned().collect()
}

/// What a source's copy captures once it has released its dropped subjects; `None` if it may not do that now.
pub fn kept(cx: &Context, id: &SourceId) -> Option<Vec<Filter>> {
    let stored = cx.facts.records.get(id).filter(|it| it.is_created && !it.is_gone && !it.dropped.is_empty())?;
    let current = &cx.facts.stream(&id.name)?.subjects;
    let wanted = &stored.source.subjects;
    let is_other_writer = |other: &Record| {
        other.kind == id.kind && other.source.name == id.name && other.author != id.author && !other.is_gone
    };
    // Only the source is known to have stopped using them. Its new subjects are checked and added first.
    if cx.configured.lists_stream(&id.name)
        || cx.facts.records.values().any(is_other_writer)
        || !wanted.iter().all(|subject| covers(current, subject))
    {
        return None;
    }
    let others = current.iter().filter(|subject| !stored.dropped.contains(subject));
    let merged = merge(cx, &id.name, &others.chain(wanted).cloned().collect::<Vec<_>>())?;
    Some(capture::in_order_of(wanted, &merged))
}
