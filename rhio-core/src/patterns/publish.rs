//! Expands `publish.streams`, and the patterns in `publish.s3_buckets`.

use std::collections::BTreeSet;

use super::expansion::Expansion;
use super::facts::{Context, Input, LocalStream, Record, StreamKind};
use super::listing::{MAX_SOURCES, MAX_SUBJECT_BYTES, MAX_SUBJECTS, Source, SourceKind, subject_bytes};
use super::mirrors;
use super::report::{Outcome, Reason, Report};
use crate::peers::access::{Access, AllowedPeers};
use crate::settings::patterns::{is_bucket_name, matches};
use crate::settings::router::{PeerRef, PublishBucket, PublishStreams, PublishSubject, SharedConsumers};
use crate::settings::streams::is_jetstream_name;
use crate::sources::redirect::DEFAULT_MAX_DIRECT;
use crate::subject::Filter;
use crate::subject::capture::is_store;

pub const STREAMS: &str = "publish.streams";
pub const BUCKETS: &str = "publish.s3_buckets";

pub fn streams(cx: &Context, expansion: &mut Expansion) {
    let copies = cx.facts.copies();
    for entry in &cx.configured.publish.streams {
        let selector = &entry.selector;
        let mut report = Report::new(STREAMS, entry.name.as_deref(), &selector.pattern, None);
        report.is_mirror = entry.mirror;
        report.missing.extend(cx.facts.missing(SourceKind::Stream));
        expansion.unlisted.extend(report.missing.clone());
        for (name, stream) in cx.facts.streams.iter().flatten().filter(|(name, _)| selector.selects(name)) {
            if cx.facts.is_rhio_state(name) && !selector.is_exact() {
                continue;
            }
            if let Some(excluded) = selector.near_exclusion(name) {
                report.add(None, name, withhold(cx, name, excluded));
                continue;
            }
            if entry.mirror {
                let outcome = mirrors::publish(cx, expansion, entry, &report, name, stream);
                report.add(None, name, outcome);
                continue;
            }
            if let Err(outcome) = check(cx, expansion, entry, name, stream) {
                // Subscribers must not take an offline stream for a deleted one.
                expansion.unlisted.extend((stream.kind == StreamKind::Offline).then_some(Input::Streams));
                report.add(None, name, outcome);
                continue;
            }
            let source = Source {
                name: name.clone(),
                copy_of: copies.get(name).map(Record::origin),
                subjects: stream.subjects.clone(),
                is_queue: stream.kind == StreamKind::Queue,
            };
            expansion.whole_streams.insert(name.clone(), source);
            let outcome = add_stream(cx, &mut expansion.entries.publish.nats_subjects, entry, &report, name);
            if outcome == Outcome::Matched && copies.contains_key(name) && !is_store(name) && !is_named(cx, name) {
                expansion.standby_copies.insert(name.clone());
            }
            report.add(None, name, outcome);
        }
        if selector.is_exact() && report.matches.is_empty() && report.missing.is_empty() {
            report.add(None, &selector.pattern, Outcome::Refused(Reason::Missing));
        }
        expansion.reports.push(report);
    }
    warn_of_other_readers(cx, expansion);
}

/// Whether an entry publishes the stream by its exact name.
fn is_named(cx: &Context, name: &str) -> bool {
    cx.configured.publish.streams.iter().any(|entry| entry.selector.pattern == name)
}

/// The outcome for a stream that `exclude` was probably meant to name. Only an entry with its exact name publishes it.
fn withhold(cx: &Context, name: &str, excluded: &str) -> Outcome {
    if is_named(cx, name) {
        Outcome::Skipped(Reason::OtherEntry)
    } else {
        Outcome::Refused(Reason::NearlyExcluded(excluded.to_owned()))
    }
}

/// Entries add readers, so an empty `allow` list does not close a stream that another entry publishes.
fn warn_of_other_readers(cx: &Context, expansion: &mut Expansion) {
    let published = &expansion.entries.publish.nats_subjects;
    let mirrored = &expansion.published_mirrors;
    let has_readers = |name: &String| {
        published.iter().any(|it| it.stream == *name && it.allow.as_ref().is_none_or(|allow| !allow.is_empty()))
            || mirrored.get(name).is_some_and(|it| it.readers != AllowedPeers::Listed(BTreeSet::new()))
    };
    let reports = expansion.reports.iter_mut().filter(|report| report.section == STREAMS);
    for (entry, report) in cx.configured.publish.streams.iter().zip(reports) {
        let is_closed = entry.allow.as_ref().is_some_and(Vec::is_empty);
        if let Some(name) = report.matches.iter().map(|found| &found.source).find(|name| is_closed && has_readers(name))
        {
            report.warnings.push(format!(
                "'allow' is empty, but another entry still publishes '{name}'; add it to that entry's 'exclude'"
            ));
        }
    }
}

fn check(
    cx: &Context,
    expansion: &Expansion,
    entry: &PublishStreams,
    name: &str,
    stream: &LocalStream,
) -> Result<(), Outcome> {
    let is_exact = entry.selector.is_exact();
    let unsuitable = if is_exact { Outcome::Refused } else { Outcome::Skipped };
    let limit = |max, unit| Outcome::Refused(Reason::Limit(max, unit));
    let published = &expansion.whole_streams;
    let subjects = published.values().map(|source| source.subjects.len()).sum::<usize>() + stream.subjects.len();
    Err(match stream.kind {
        _ if cx.facts.is_internal(name) => unsuitable(Reason::Internal),
        StreamKind::Mirror => unsuitable(Reason::Mirror),
        StreamKind::Derived => unsuitable(Reason::Derived),
        StreamKind::Queue if !is_exact => unsuitable(Reason::Queue),
        StreamKind::Offline => Outcome::Refused(Reason::Offline),
        _ if published.contains_key(name) => return Ok(()),
        _ if !is_jetstream_name(name) || stream.subjects.is_empty() => {
            Outcome::Refused(Reason::Invalid(name.to_owned()))
        }
        _ if published.len() >= MAX_SOURCES => limit(MAX_SOURCES, "published streams"),
        _ if subjects > MAX_SUBJECTS => limit(MAX_SUBJECTS, "subjects in all published streams"),
        _ if subject_bytes(&stream.subjects) > MAX_SUBJECT_BYTES => limit(MAX_SUBJECT_BYTES, "bytes of subjects"),
        _ => return Ok(()),
    })
}

/// A stream has one publication. Further patterns add their readers to it, and share their consumers with those only.
fn add_stream(
    cx: &Context,
    all: &mut Vec<PublishSubject>,
    entry: &PublishStreams,
    report: &Report,
    name: &str,
) -> Outcome {
    let readers = cx.configured.readers(cx.nodes, entry.allow.as_deref());
    let consumers = SharedConsumers::with(readers, entry.consumers.clone());
    match all.iter_mut().find(|other| other.stream == name && other.subject == Filter::all()) {
        Some(other) if other.pattern.is_none() => return Outcome::Skipped(Reason::OtherEntry),
        Some(other) => {
            other.allow = union(cx, other.allow.as_deref(), entry.allow.as_deref());
            other.consumers.extend(consumers);
        }
        None => all.push(PublishSubject {
            name: Some(report.label(None, name)),
            pattern: Some(report.name.clone()),
            subject: Filter::all(),
            stream: name.to_owned(),
            allow: entry.allow.clone(),
            max_direct: DEFAULT_MAX_DIRECT,
            signatures: Default::default(),
            consumers,
        }),
    }
    Outcome::Matched
}

/// The `allow` list that admits the readers of both.
fn union(cx: &Context, one: Option<&[PeerRef]>, other: Option<&[PeerRef]>) -> Option<Vec<PeerRef>> {
    match (one, other) {
        (Some(one), Some(other)) => Some([one, other].concat()),
        (Some(list), None) | (None, Some(list)) => match cx.configured.access {
            Access::Open => None,
            Access::Known => {
                Some(cx.nodes.iter().map(|node| PeerRef::Key(node.public_key)).chain(list.iter().cloned()).collect())
            }
            Access::OnlyPeer => Some(list.to_vec()),
        },
        (None, None) => None,
    }
}

/// A bucket has one catalog, so the first entry that selects it decides its keys and readers.
pub fn buckets(cx: &Context, expansion: &mut Expansion) {
    for entry in &cx.configured.publish.bucket_patterns {
        let mut report = Report::new(BUCKETS, entry.name.as_deref(), &entry.bucket, None);
        report.missing.extend(cx.facts.missing(SourceKind::Bucket));
        expansion.unlisted.extend(report.missing.clone());
        let all = &mut expansion.entries.publish.s3_buckets;
        for name in cx.facts.buckets.iter().flatten().filter(|name| matches(&entry.bucket, name)) {
            let outcome = if all.iter().any(|other| other.bucket == *name) {
                Outcome::Skipped(Reason::OtherEntry)
            } else if !is_bucket_name(name) {
                Outcome::Skipped(Reason::BucketName)
            } else if all.len() >= MAX_SOURCES {
                Outcome::Refused(Reason::Limit(MAX_SOURCES, "published buckets"))
            } else {
                all.push(PublishBucket {
                    name: Some(report.label(None, name)),
                    pattern: Some(report.name.clone()),
                    bucket: name.clone(),
                    ..entry.clone()
                });
                Outcome::Matched
            };
            report.add(None, name, outcome);
        }
        expansion.reports.push(report);
    }
}
