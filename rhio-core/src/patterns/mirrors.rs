//! Expands the entries of `streams` that have `mirror`.
//!
//! A mirror names its author in its own configuration, so it needs no record.

use std::collections::BTreeSet;

use super::expansion::Expansion;
use super::facts::{Author, Context, Input, LocalStream, SourceId, StreamKind};
use super::listing::{Cause, MAX_SOURCES, SourceKind};
use super::report::{Outcome, Reason, Report};
use super::streams::SECTION;
use crate::id::PublicKey;
use crate::mirrors::names;
use crate::settings::router::{PublishStreams, SharedConsumers, SubscribeStreams};
use crate::settings::streams::{PublishMirror, SubscribeMirror, is_jetstream_name};

/// Adds a stream that an entry selects. Further entries add their readers.
pub fn publish(
    cx: &Context,
    expansion: &mut Expansion,
    entry: &PublishStreams,
    report: &Report,
    name: &str,
    stream: &LocalStream,
) -> Outcome {
    let all = &mut expansion.published_mirrors;
    if stream.mirror_of.is_some() {
        return Outcome::Skipped(Reason::Standby);
    }
    if cx.facts.is_internal(name) {
        let unsuitable = if entry.selector.is_exact() { Outcome::Refused } else { Outcome::Skipped };
        return unsuitable(Reason::Internal);
    }
    if stream.kind == StreamKind::Offline {
        // Subscribers must not take it for a deleted one.
        expansion.unlisted.insert(Input::Streams);
        return Outcome::Refused(Reason::Offline);
    }
    if !is_jetstream_name(name) {
        return Outcome::Refused(Reason::Invalid(name.to_owned()));
    }
    if all.len() >= MAX_SOURCES && !all.contains_key(name) {
        return Outcome::Refused(Reason::Limit(MAX_SOURCES, "published mirrors"));
    }
    let readers = cx.configured.readers(cx.nodes, entry.allow.as_deref());
    let published = all.entry(name.to_owned()).or_insert_with(|| PublishMirror {
        name: report.label(None, name),
        pattern: report.name.clone(),
        stream: name.to_owned(),
        readers: readers.clone(),
        consumers: SharedConsumers::default(),
    });
    published.readers = published.readers.union(&readers);
    published.consumers.extend(SharedConsumers::with(readers, entry.consumers.clone()));
    Outcome::Matched
}

pub fn subscribe(cx: &Context, expansion: &mut Expansion) {
    let demoted = cx.facts.streams.iter().flatten().filter(|(_, stream)| stream.is_demoted);
    expansion.demoted = demoted.map(|(name, _)| name.clone()).collect();
    // An exact name takes precedence over a wildcard.
    let mut entries: Vec<_> = cx.configured.subscribe.streams.iter().filter(|entry| entry.mirror).collect();
    entries.sort_by_key(|entry| !entry.selector.is_exact());
    for entry in entries {
        let SubscribeStreams { name, selector, author: peer, .. } = entry;
        let mut report = Report::new(SECTION, name.as_deref(), &selector.pattern, Some(peer));
        report.consumers = entry.consumers.clone();
        report.is_mirror = true;
        report.missing.extend(cx.missing_listings(peer, SourceKind::Stream));
        report.missing.extend(cx.facts.missing(SourceKind::Stream));
        let mut planner = Planner { cx, entry, report, count: 0 };
        for author in cx.authors(peer) {
            expansion.authors.insert(author.key);
            planner.expand(author, expansion);
        }
        planner.report.check_excludes(selector);
        expansion.reports.push(planner.report);
    }
}

struct Planner<'a> {
    cx: &'a Context<'a>,
    entry: &'a SubscribeStreams,
    report: Report,
    /// The streams that count towards `max_streams`.
    count: usize,
}

impl Planner<'_> {
    fn expand(&mut self, author: Author, expansion: &mut Expansion) {
        let Self { cx, entry, .. } = *self;
        self.report.listings.push((author.key, SourceKind::Stream));
        let Some(streams) = &cx.facts.streams else { return };
        let listing = cx.facts.listings.get(&author.key);
        let is_complete = listing.is_some_and(|listing| listing.has_all_streams);
        let listed: BTreeSet<&String> = listing.iter().flat_map(|it| &it.mirrors.streams).collect();
        let local = streams.iter().filter(|(_, stream)| stream.mirror_of == Some(author.key)).map(|(name, _)| name);
        let local: BTreeSet<&String> = local.filter(|name| !cx.facts.is_internal(name)).collect();
        // Existing mirrors come first, so that a new stream cannot displace them.
        for name in local.iter().chain(listed.difference(&local)).filter(|name| entry.selector.selects(name)) {
            let outcome = if is_complete && !listed.contains(name) {
                self.count += 1;
                Outcome::Gone
            } else {
                self.admit(author, name, expansion)
            };
            self.report.add(Some(author), name, outcome);
        }
        if is_complete {
            self.report_unlisted(author, &(&listed | &local), expansion);
        }
    }

    fn admit(&mut self, author: Author, name: &str, expansion: &mut Expansion) -> Outcome {
        let Self { cx, entry, .. } = *self;
        if cx.facts.is_internal(name) {
            return Outcome::Refused(Reason::Internal);
        }
        if let Some(other) = self.other_writer(name, expansion) {
            let is_same_author = other == Some(author.key);
            return if is_same_author {
                Outcome::Skipped(Reason::OtherEntry)
            } else {
                Outcome::Refused(Reason::Conflict(name.to_owned()))
            };
        }
        if self.count >= entry.max_streams {
            return Outcome::Refused(Reason::MaxStreams(entry.max_streams));
        }
        self.count += 1;
        let record =
            cx.facts.records.get(&SourceId { kind: SourceKind::Stream, author: author.key, name: name.into() });
        let streams = cx.facts.streams.iter().flat_map(|all| all.range(names::KEPT_PREFIX.to_owned()..));
        let kept = streams.map(|(name, _)| name).take_while(|name| name.starts_with(names::KEPT_PREFIX));
        let mirror = SubscribeMirror {
            name: self.report.label(Some(author), name),
            pattern: self.report.name.clone(),
            stream: name.to_owned(),
            author: author.key,
            overrides: entry.create.overrides.clone(),
            consumers: entry.consumers.clone(),
            paused: entry.paused,
            has_copy: record.is_some_and(|record| record.is_created),
            kept: kept.filter(|kept| names::is_kept_of(kept, name)).cloned().collect(),
        };
        expansion.mirrors.insert(name.to_owned(), mirror);
        Outcome::Matched
    }

    /// The author of another entry that writes to a stream, and takes precedence. It is unknown until it has joined.
    fn other_writer(&self, name: &str, expansion: &Expansion) -> Option<Option<PublicKey>> {
        let cx = self.cx;
        if let Some(mirror) = expansion.mirrors.get(name) {
            return Some(Some(mirror.author));
        }
        let subjects = expansion.entries.subscribe.nats_subjects.iter().filter(|it| it.stream == name);
        let copies = cx.configured.subscribe.streams.iter().filter(|it| !it.mirror && it.selector.pattern == name);
        let author = subjects.map(|it| &it.author).chain(copies.map(|it| &it.author)).next()?;
        Some(author.resolve(cx.nodes))
    }

    /// Reports the selected streams that the author does not publish with `mirror`.
    fn report_unlisted(&mut self, author: Author, known: &BTreeSet<&String>, expansion: &Expansion) {
        let Self { cx, entry, .. } = *self;
        let selector = &entry.selector;
        let Some(listing) = cx.facts.listings.get(&author.key) else { return };
        let mut seen = known.clone();
        let published = listing.streams.iter().map(|it| &it.name).chain(listing.subjects.iter().map(|it| &it.stream));
        for name in published.filter(|name| selector.selects(name) && seen.insert(name)) {
            let outcome = match self.other_writer(name, expansion) {
                Some(_) => Outcome::Skipped(Reason::OtherEntry),
                None => Outcome::Refused(Reason::NotMirrored),
            };
            self.report.add(Some(author), name, outcome);
        }
        let omitted = cx.omissions(author, SourceKind::Stream);
        for omission in omitted.iter().filter(|it| selector.selects(&it.name) && seen.insert(&it.name)) {
            let reason = match omission.cause {
                Cause::Queue | Cause::Derived | Cause::Mirror => Reason::NotMirrored,
                cause => Reason::Omitted(cause),
            };
            self.report.add(Some(author), &omission.name, Outcome::Skipped(reason));
        }
        let mut reported = self.report.matches.iter().filter(|found| found.author == Some(author.key));
        let is_reported = reported.clone().next().is_some();
        let lacks_flag = reported.any(|found| found.outcome == Outcome::Refused(Reason::NotMirrored));
        if listing.mirrors.denies(&selector.pattern) && !lacks_flag && !(is_reported && selector.is_exact()) {
            self.report.missing.insert(Input::Access(author.title()));
        } else if selector.is_exact() && !is_reported {
            self.report.add(Some(author), &selector.pattern, Outcome::Refused(Reason::NotPublished));
        }
    }
}
