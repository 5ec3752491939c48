//! The author's side of readiness: records everything that the publishing patterns select, however it is published.

use super::expansion::{Expansion, Selected};
use super::facts::{Context, LocalStream, Record, StreamKind};
use super::listing::{Cause, SourceKind};
use super::publish::{BUCKETS, STREAMS};
use super::report::{Match, Outcome, Reason};
use crate::settings::streams::is_jetstream_name;

/// The length of an RFC 3339 time up to its seconds. NATS writes the fraction with varying length.
const SECONDS_LEN: usize = "2000-01-01T00:00:00".len();

/// The subscriptions must be expanded, to recognise copies.
pub fn take(cx: &Context, expansion: &mut Expansion) {
    let copies = cx.facts.copies();
    for report in &expansion.reports {
        let kind = match report.section {
            STREAMS => SourceKind::Stream,
            BUCKETS => SourceKind::Bucket,
            _ => continue,
        };
        for Match { source: name, outcome, .. } in &report.matches {
            let Some(cause) = cause(outcome) else { continue };
            let selected = match kind {
                SourceKind::Stream => {
                    Selected { cause, copy_of: copies.get(name).map(Record::origin), upstreams: upstreams(cx, name) }
                }
                SourceKind::Bucket => {
                    Selected { cause, copy_of: expansion.bucket_origins.get(name).copied(), upstreams: None }
                }
            };
            // An entry with a queue's exact name publishes it, but not to the readers of a wildcard.
            if *outcome != Outcome::Matched || !expansion.selected.contains_key(&(kind, name.clone())) {
                expansion.selected.insert((kind, name.clone()), selected);
            }
        }
    }
    for name in expansion.whole_streams.keys() {
        expansion.settings.extend(cx.facts.stream(name).map(|stream| (name.clone(), stream.settings.clone())));
    }
    for entry in &expansion.entries.subscribe.nats_subjects {
        if let Some((settings, create)) = expansion.settings.get_mut(&entry.stream).zip(entry.create.as_ref()) {
            settings.mark_overridden(create);
        }
    }
}

/// Why a pattern's reader may not get a match. `None` if it does not exist, or is a standby of another node's stream.
fn cause(outcome: &Outcome) -> Option<Cause> {
    let (Outcome::Skipped(reason) | Outcome::Refused(reason)) = outcome else { return Some(Cause::Other) };
    Some(match reason {
        Reason::Missing | Reason::Standby => return None,
        Reason::Queue => Cause::Queue,
        Reason::Derived => Cause::Derived,
        Reason::Mirror => Cause::Mirror,
        Reason::Internal => Cause::Reserved,
        Reason::OtherEntry => Cause::Named,
        Reason::Collected => Cause::Collected,
        _ => Cause::Other,
    })
}

/// The streams from which NATS could fill this one again, if they hold all of its messages and it has no consumer to move.
fn upstreams(cx: &Context, name: &str) -> Option<Vec<String>> {
    let stream = cx.facts.stream(name).filter(|it| it.has_no_consumers && it.subjects.is_empty())?;
    let created = |it: &LocalStream| it.created_at.as_ref().and_then(|time| time.get(..SECONDS_LEN)).map(str::to_owned);
    // A younger upstream may have replaced the one whose messages the stream holds.
    let is_complete =
        |it: &LocalStream| it.kind == StreamKind::Plain && it.has_whole_history && created(it) <= created(stream);
    let complete = |name: &Option<String>| name.clone().filter(|name| cx.facts.stream(name).is_some_and(is_complete));
    let all: Vec<String> = stream.upstreams.iter().map(complete).collect::<Option<_>>()?;
    (!all.is_empty() && is_jetstream_name(name)).then_some(all)
}
