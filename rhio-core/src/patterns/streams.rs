//! Expands `subscribe.streams`. The author chooses the names and subjects, so this decides which of them are safe.
//!
//! A missing stream is created unless its subjects are reserved or captured already. An existing stream is written only
//! in three cases: the entry names it exactly, it was created for this source, or both sites publish it to each other.

use std::collections::{BTreeMap, BTreeSet};

use super::dropped;
use super::expansion::Expansion;
use super::facts::{Author, Context, Input, Record, SourceId, StreamKind};
use super::listing::{Cause, MAX_SUBJECT_BYTES, SourceKind, subject_bytes};
use super::report::{Outcome, Reason, Report};
use crate::id::PublicKey;
use crate::settings::router::{CreateStream, PeerRef, SubscribeStreams, SubscribeSubject};
use crate::subject::capture::SubjectsError;
use crate::subject::{Filter, capture};

pub const SECTION: &str = "subscribe.streams";

pub fn expand(cx: &Context, expansion: &mut Expansion) {
    // A copy keeps its record without an entry, so that it is recognised when the entry returns.
    let may_exist = |name: &str| cx.facts.streams.is_none() || cx.facts.stream(name).is_some();
    let kept = cx.facts.records.iter().filter(|(id, _)| id.kind == SourceKind::Stream && may_exist(&id.name));
    expansion.records.extend(kept.map(|(id, record)| (id.clone(), record.clone())));

    let local = cx.facts.streams.iter().flatten();
    let mut planner = Planner {
        cx,
        expansion,
        captured: local.map(|(name, stream)| (name.clone(), stream.subjects.clone())).collect(),
        copies: cx.facts.copies(),
        accepted: Vec::new(),
    };
    // An exact name takes precedence over a wildcard.
    let mut entries: Vec<_> = cx.configured.subscribe.streams.iter().filter(|entry| !entry.mirror).collect();
    entries.sort_by_key(|entry| !entry.selector.is_exact());
    entries.into_iter().for_each(|entry| planner.expand(entry));
}

struct Planner<'a> {
    cx: &'a Context<'a>,
    expansion: &'a mut Expansion,
    /// The subjects of each local stream, including those that are about to be created.
    captured: BTreeMap<String, Vec<Filter>>,
    /// The source that each copy was created for.
    copies: BTreeMap<String, Record>,
    /// The subscriptions that wait for their record to be stored.
    accepted: Vec<SubscribeSubject>,
}

impl Planner<'_> {
    fn expand(&mut self, entry: &SubscribeStreams) {
        let cx = self.cx;
        let SubscribeStreams { name, selector, author: peer, .. } = entry;
        let mut report = Report::new(SECTION, name.as_deref(), &selector.pattern, Some(peer));
        report.consumers = entry.consumers.clone();
        report.missing.extend(cx.missing_listings(peer, SourceKind::Stream));
        report.missing.extend(cx.facts.missing(SourceKind::Stream));
        // The local streams that count towards `max_streams`. A copy counts whatever has become of its source.
        let mut counted = BTreeSet::new();
        for (author, record) in cx.sources(peer, SourceKind::Stream, |name| selector.selects(name)) {
            let id = record.id();
            let stored = cx.facts.records.get(&id);
            if record.is_created && self.expansion.records.contains_key(&id) {
                counted.insert(id.name.clone());
            }
            let is_full = counted.len() >= entry.max_streams && !counted.contains(&id.name);
            let mut subscription = subscription(entry, &report, author, &id.name);
            if record.is_gone {
                if let Some(kept) = self.expansion.records.get_mut(&id) {
                    kept.is_gone = true;
                    self.retire(subscription, author, &mut report);
                }
                continue;
            }
            let admitted = match stored {
                _ if cx.facts.streams.is_none() => {
                    // Nothing can be checked, so only what was accepted before continues.
                    let Some(stored) = stored.filter(|it| it.is_created || selector.is_exact()) else { continue };
                    self.check_entries(&subscription).map(|()| stored.clone())
                }
                None if cx.facts.stale.contains(&Input::Streams) => continue,
                _ => self.check_entries(&subscription).and_then(|()| self.admit(entry, record, is_full)),
            };
            let record = match admitted {
                Ok(record) => record,
                Err(outcome) => {
                    let is_moving = matches!(outcome, Outcome::Refused(Reason::Moving { .. }));
                    report.missing.extend(is_moving.then_some(Input::Subjects));
                    report.add(Some(author), &id.name, outcome);
                    continue;
                }
            };
            counted.insert(id.name.clone());
            report.missing.extend(self.expansion.new_subjects.contains_key(&id.name).then_some(Input::Subjects));
            let subjects = record.source.subjects.clone();
            subscription.create = record.is_created.then(|| CreateStream { subjects, ..entry.create.clone() });
            // A release restarts the subscription, whose open connection could otherwise write into the other copy.
            let has_released = stored.is_some_and(|stored| stored.dropped.len() > record.dropped.len());
            if stored.is_some_and(|stored| stored.is_created == record.is_created && !stored.is_gone) && !has_released {
                self.expansion.entries.subscribe.nats_subjects.push(subscription);
                report.add(Some(author), &id.name, Outcome::Matched);
            } else {
                self.accepted.push(subscription);
                report.missing.insert(Input::Records);
            }
            self.expansion.records.insert(id, record);
        }
        for author in cx.authors(peer) {
            self.expansion.authors.insert(author.key);
            report.listings.push((author.key, SourceKind::Stream));
            self.report_unlisted(entry, author, &mut report);
        }
        report.check_excludes(selector);
        self.expansion.reports.push(report);
    }

    fn retire(&mut self, subscription: SubscribeSubject, author: Author, report: &mut Report) {
        let mut retired = self.expansion.retired_streams.iter();
        let is_new = !retired.any(|(other, key)| *key == author.key && other.stream == subscription.stream);
        if is_new && self.check_entries(&subscription).is_ok() {
            report.add(Some(author), &subscription.stream, Outcome::Gone);
            self.expansion.retired_streams.push((subscription, author.key));
        }
    }

    /// Reports the selected streams that the author does not publish whole.
    fn report_unlisted(&self, entry: &SubscribeStreams, author: Author, report: &mut Report) {
        let Some(listing) = self.cx.facts.listings.get(&author.key).filter(|it| it.has_all_streams) else { return };
        let whole: BTreeSet<&str> = listing.streams.iter().map(|source| source.name.as_str()).collect();
        let mirrored: BTreeSet<&str> = listing.mirrors.streams.iter().map(String::as_str).collect();
        for name in mirrored.difference(&whole).filter(|name| entry.selector.selects(name)) {
            let outcome = match self.expansion.mirrors.get(*name) {
                Some(_) => Outcome::Skipped(Reason::OtherEntry),
                None => Outcome::Refused(Reason::OnlyMirrored),
            };
            report.add(Some(author), name, outcome);
        }
        if entry.selector.is_exact() {
            let name = entry.selector.pattern.as_str();
            if !whole.contains(name) && !report.matches.iter().any(|it| it.node == Some(author.title())) {
                report.add(Some(author), name, Outcome::Refused(Reason::NotPublished));
            }
            return;
        }
        report.missing.extend(self.cx.missing_access(author, SourceKind::Stream, &entry.selector.pattern));
        let mut partial = BTreeMap::<&str, Vec<Filter>>::new();
        for listed in listing.subjects.iter().filter(|listed| !whole.contains(listed.stream.as_str())) {
            partial.entry(&listed.stream).or_default().push(listed.subject.clone());
        }
        let mut unlisted = BTreeMap::from_iter(partial.keys().map(|name| (*name, Reason::BySubject)));
        for omission in self.cx.omissions(author, SourceKind::Stream) {
            if omission.cause != Cause::Named || !partial.contains_key(omission.name.as_str()) {
                unlisted.insert(&omission.name, Reason::Omitted(omission.cause));
            }
        }
        for (name, upstreams) in self.cx.inventory(author.key).into_iter().flat_map(|inventory| &inventory.derived) {
            let is_covered = upstreams.iter().all(|upstream| entry.selector.selects(upstream));
            unlisted.insert(name, if is_covered { Reason::Rebuildable } else { Reason::Omitted(Cause::Derived) });
        }
        for (name, reason) in
            unlisted.into_iter().filter(|(name, _)| entry.selector.selects(name) && !mirrored.contains(name))
        {
            let subjects = partial.remove(name).unwrap_or_default();
            report.add(Some(author), name, self.omit(author.key, &subjects, reason));
        }
    }

    /// The outcome for a stream that a wildcard cannot replicate, given the subjects of it that the author publishes.
    fn omit(&self, author: PublicKey, published: &[Filter], reason: Reason) -> Outcome {
        let is_subscribed = self.expansion.entries.subscribe.nats_subjects.iter().any(|entry| {
            entry.source_stream.is_none()
                && published.iter().any(|subject| subject.overlaps(&entry.subject))
                && entry.author.resolve(self.cx.nodes) == Some(author)
        });
        Outcome::Skipped(if is_subscribed { Reason::OtherEntry } else { reason })
    }

    /// Checks a subscription against the others into its stream.
    fn check_entries(&self, new: &SubscribeSubject) -> Result<(), Outcome> {
        if let Some(mirror) = self.expansion.mirrors.get(&new.stream) {
            let is_same_author = new.author.resolve(self.cx.nodes) == Some(mirror.author);
            return Err(if is_same_author {
                Outcome::Skipped(Reason::OtherEntry)
            } else {
                Outcome::Refused(Reason::Conflict(new.stream.clone()))
            });
        }
        let all = self.expansion.entries.subscribe.nats_subjects.iter().chain(&self.accepted);
        let others: Vec<_> = all.filter(|other| other.stream == new.stream).collect();
        if others.iter().any(|other| other.author.resolve(self.cx.nodes) == new.author.resolve(self.cx.nodes)) {
            return Err(Outcome::Skipped(Reason::OtherEntry));
        }
        // A stream that a listed entry is about to create is not the author's to define.
        let is_missing = self.cx.facts.streams.is_some() && !self.captured.contains_key(&new.stream);
        if others.iter().any(|other| is_missing || other.writes.exclusive != new.writes.exclusive) {
            return Err(Outcome::Refused(Reason::Conflict(new.stream.clone())));
        }
        Ok(())
    }

    /// Decides whether a source may be written, and returns its record.
    fn admit(&mut self, entry: &SubscribeStreams, mut record: Record, is_full: bool) -> Result<Record, Outcome> {
        let name = record.source.name.clone();
        let is_exact = entry.selector.is_exact();
        let exists = self.captured.contains_key(&name);
        if self.cx.facts.is_internal(&name) {
            return Err(Outcome::Refused(Reason::Internal));
        }
        if record.source.is_queue && !is_exact {
            return Err(self.omit(record.author, &record.source.subjects, Reason::Omitted(Cause::Queue)));
        }
        let is_read_only = self.cx.facts.stream(&name).is_some_and(|local| local.settings.is_read_only());
        if is_read_only && record.source.copy_of == Some(self.cx.me) {
            return Err(Outcome::Skipped(Reason::ReadOnly));
        }
        if !exists && self.has_better_source(&record) {
            return Err(Outcome::Skipped(Reason::Copy));
        }
        if is_full {
            return Err(Outcome::Refused(Reason::MaxStreams(entry.max_streams)));
        }
        let is_same_node =
            |copy: &Record| copy.author == record.author || copy.node.is_some() && copy.node == record.node;
        record.is_created = !exists || self.copies.get(&name).is_some_and(is_same_node);
        if record.is_created {
            record.source.subjects = self.capture(&record).map_err(Outcome::Refused)?;
            if let Some(stored) = self.copies.get(&name) {
                record.dropped = dropped::subjects(self.cx, stored, &record.source.subjects);
            }
            let local = self.cx.facts.stream(&name);
            record.created_at = local.and_then(|local| local.created_at.clone().or(record.created_at.take()));
            if let Some(previous) = self.copies.insert(name, record.clone()) {
                self.expansion.records.insert(previous.id(), Record { is_created: false, ..previous });
            }
        } else if !is_exact {
            self.check_shared(&record)?;
        }
        Ok(record)
    }

    /// Whether the source is a copy of a stream that this node has had itself, or would get from its origin. Creating
    /// it from the copy would bring back a deleted stream.
    fn has_better_source(&self, record: &Record) -> bool {
        let Some(origin) = record.source.copy_of else { return false };
        let entries = self.cx.configured.subscribe.streams.iter().filter(|it| it.selector.selects(&record.source.name));
        origin == self.cx.me || entries.flat_map(|it| self.cx.authors(&it.author)).any(|author| author.key == origin)
    }

    /// Checks that an existing stream and the source have one origin, and that the author is entitled to say so: it is
    /// that origin, or this node publishes the stream to it.
    fn check_shared(&self, record: &Record) -> Result<(), Outcome> {
        let cx = self.cx;
        let name = &record.source.name;
        let origin = self.copies.get(name).map_or(cx.me, Record::origin);
        if record.origin() != origin {
            return Err(Outcome::Refused(Reason::Exists));
        }
        // Another source's subscription is about to create it.
        let local = cx.facts.stream(name).ok_or(Outcome::Skipped(Reason::Copy))?;
        if local.kind == StreamKind::Offline {
            return Err(Outcome::Refused(Reason::Offline));
        }
        let is_published = self.expansion.entries.publish.nats_subjects.iter().any(|entry| {
            (entry.stream == *name && entry.subject == Filter::all())
                && cx.configured.readers(cx.nodes, entry.allow.as_deref()).admit(&record.author)
        });
        if origin != record.author && !is_published {
            return Err(Outcome::Refused(Reason::Exists));
        }
        self.permitted(name, &local.subjects).map(drop).map_err(Outcome::Refused)
    }

    /// Reserves a source's subjects for its copy, and returns them.
    fn capture(&mut self, record: &Record) -> Result<Vec<Filter>, Reason> {
        let name = record.source.name.as_str();
        let in_order = |subjects: &[Filter]| capture::in_order_of(&record.source.subjects, subjects);
        let wanted = in_order(&self.permitted(name, &record.source.subjects)?);
        let local = self.cx.facts.stream(name);
        let current = local.map_or(&[][..], |stream| &stream.subjects);
        let is_offline = local.is_some_and(|stream| stream.kind == StreamKind::Offline);
        if is_offline || wanted.iter().all(|subject| current.iter().any(|it| it.covers(subject))) {
            if in_order(current) != current {
                self.expansion.new_subjects.insert(name.to_owned(), in_order(current));
            }
            return Ok(wanted);
        }
        let all = in_order(&self.permitted(name, &[current, &wanted].concat())?);
        if subject_bytes(&all) > MAX_SUBJECT_BYTES {
            return Err(Reason::Limit(MAX_SUBJECT_BYTES, "bytes of subjects"));
        }
        self.check_overlaps(record, &all)?;
        if local.is_some() {
            self.expansion.new_subjects.insert(name.to_owned(), all.clone());
        }
        self.captured.insert(name.to_owned(), all);
        Ok(wanted)
    }

    /// If only subjects that the author's other sources have dropped are in the way, requests their release.
    fn check_overlaps(&mut self, record: &Record, subjects: &[Filter]) -> Result<(), Reason> {
        let overlap = |taken: &[Filter]| subjects.iter().find(|subject| taken.iter().any(|it| it.overlaps(subject)));
        let mut releases = Vec::new();
        let mut outcome = Ok(());
        for (stream, taken) in self.captured.iter().filter(|(stream, _)| **stream != record.source.name) {
            let Some(subject) = overlap(taken).cloned() else { continue };
            let stream = stream.clone();
            match dropped::kept(self.cx, &SourceId { name: stream.clone(), ..record.id() }) {
                Some(kept) if overlap(&kept).is_none() => releases.push((stream.clone(), kept)),
                _ => return Err(Reason::Overlaps { subject, stream }),
            }
            outcome = Err(Reason::Moving { subject, stream });
        }
        self.expansion.releases.extend(releases);
        outcome
    }

    fn permitted(&self, name: &str, subjects: &[Filter]) -> Result<Vec<Filter>, Reason> {
        capture::derive(name, subjects, &self.cx.facts.inbox_prefix)
            .map_err(|(SubjectsError::Reserved(subject) | SubjectsError::Misnamed(subject))| Reason::Reserved(subject))
    }
}

fn subscription(entry: &SubscribeStreams, report: &Report, author: Author, stream: &str) -> SubscribeSubject {
    SubscribeSubject {
        name: Some(report.label(Some(author), stream)),
        pattern: Some(report.name.clone()),
        subject: Filter::all(),
        source_stream: Some(stream.to_owned()),
        stream: stream.to_owned(),
        author: PeerRef::Key(author.key),
        missing: Default::default(),
        start: Default::default(),
        subjects: Default::default(),
        writes: entry.writes,
        create: None,
        consumers: entry.consumers.clone(),
        paused: entry.paused,
    }
}
