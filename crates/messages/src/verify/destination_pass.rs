//! The second pass of `rhio verify`: scans the destination stream for extra and reordered messages, and locally changed keys.
//!
//! The first pass has put the messages that the source listed into [`MatchedSequences`]. Any other is *excused* if
//! retention, another writer or a *seed* (an initial backup or mirror of the source) explains it. Both streams keep
//! changing, so a *suspect* is confirmed with the publishing node (the *author*) before it is reported.

use std::time::Duration;

use anyhow::Result;
use rhio_api::model::{Difference, DifferenceKind, Verification};
use rhio_core::headers::markers::is_tombstone;
use rhio_core::log::record::Position;
use rhio_core::readiness::contents::max_age_of;
use rhio_core::subject::Filter;
use rhio_messages_proto::verify::content::{expires_by, is_versioned};
use rhio_messages_proto::verify::matches::{MatchedSequences, OrderCheck};
use rhio_messages_proto::verify::wire::MAX_BATCH;
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::source::SourceStream;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::runtime::progress::Progress;
use serde_json::Value;

use super::keys::{self, Revision};
use super::source::{self, Source};
use crate::description::DescribedStream;
use crate::provenance::source_position;
use crate::subscriber::superseded::{is_local_write, literal_filter};

/// An unmatched message that has to be checked with the author.
struct Suspect {
    position: Position,
    difference: Difference,
    revision: Option<Revision>,
}

struct Pass<'a> {
    source: &'a Source<'a>,
    /// The source stream after it was listed.
    current: &'a DescribedStream,
    destination: &'a SourceStream,
    report: &'a mut Verification,
    suspects: Vec<Suspect>,
    /// A replicated message has been seen, so none from an initial backup or mirror can follow.
    is_past_seed: bool,
    /// Caches [`Self::trimmed_through`].
    trimmed_through: Option<u64>,
    /// Replication has been given time to reach `current`.
    has_waited: bool,
}

/// `streams` must be described after the source pass, so that they account for what retention removed during it.
pub async fn run(
    sources: &[Source<'_>],
    streams: &[DescribedStream],
    destination: &SourceStream,
    matches: &MatchedSequences,
    report: &mut Verification,
    progress: &Progress,
) -> Result<()> {
    progress.phase("checking the destination", None);
    for source in sources {
        let current = source.find_in(streams)?;
        let mut pass = Pass {
            source,
            current,
            destination,
            report: &mut *report,
            suspects: Vec::new(),
            is_past_seed: false,
            trimmed_through: None,
            has_waited: false,
        };
        pass.walk(matches, progress).await?;
    }
    Ok(())
}

fn difference(kind: DifferenceKind, message: &ScannedMessage, source_sequence: Option<u64>) -> Difference {
    let name = Some(String::from_utf8_lossy(&message.subject).into_owned());
    Difference { kind, name, source_sequence, local_sequence: Some(message.seq) }
}

impl Pass<'_> {
    async fn walk(&mut self, matches: &MatchedSequences, progress: &Progress) -> Result<()> {
        let mut order = OrderCheck::default();
        // `matches` holds the sequences that the first pass matched with the source.
        let mut walk = self.destination.read_range(
            &self.source.local_filter,
            1..=self.destination.extent().last,
            Content::HeadersOnly,
        );
        while let Some(message) = walk.next().await? {
            let is_replicated = self.source.is_origin_of(&message);
            self.is_past_seed |= is_replicated;
            match (matches.contains(message.seq), is_replicated) {
                (true, true) => self.check_order(&mut order, &message),
                (true, false) => {}
                (false, true) => self.check_unmatched(&message),
                (false, false) => Box::pin(self.check_foreign(&message)).await?,
            }
            if self.suspects.len() == MAX_BATCH {
                Box::pin(self.confirm()).await?;
            }
            progress.add(1);
        }
        Box::pin(self.confirm()).await
    }

    fn check_order(&mut self, order: &mut OrderCheck, message: &ScannedMessage) {
        let subscription = self.source.subscription;
        let position = source_position(message);
        let subject = subscription.subjects.to_source(&message.subject).unwrap_or_default();
        // Overlapping subscriptions (`primaries`) write some subjects instead, and order holds only within a writer.
        let writer = subscription.scope.primaries.iter().position(|primary| primary.matches(&*subject));
        if order.is_late(writer, &message.subject, position) {
            self.report.record(difference(DifferenceKind::OutOfOrder, message, Some(position.seq.0)));
        }
    }

    /// Classifies a message that did not come from this source. It is excused unless an application wrote it to a
    /// subject that this node only subscribes to. A subject `is_versioned` if it is a KV key or an object's metadata.
    async fn check_foreign(&mut self, message: &ScannedMessage) -> Result<()> {
        if let Some(revision) = Revision::of(self.source, message) {
            // A value from before the source was re-created.
            let difference = difference(DifferenceKind::Extra, message, None);
            self.suspects.push(Suspect { position: source_position(message), difference, revision: Some(revision) });
            return Ok(());
        }
        let kind = if !is_local_write(self.source.cx, &self.source.subscription.stream, message) {
            None
        } else if let Some(key) = literal_filter(&message.subject).filter(|_| is_versioned(&message.subject)) {
            self.classify_key(&key, message).await?
        } else {
            (!self.is_seeded(message).await?).then_some(DifferenceKind::Extra)
        };
        match kind {
            Some(kind) => self.report.record(difference(kind, message, None)),
            None => self.report.excused += 1,
        }
        Ok(())
    }

    /// Whether a message may be from a backup or mirror of the source, which keeps sequences and timestamps.
    async fn is_seeded(&mut self, message: &ScannedMessage) -> Result<bool> {
        if message.time < self.destination.created() {
            return Ok(true);
        }
        if self.is_past_seed || message.seq >= self.current.first_seq {
            return Ok(false);
        }
        Ok(message.time <= self.trimmed_through().await?)
    }

    /// An upper bound on the timestamps of the messages that the source has trimmed; `u64::MAX` if none is known.
    async fn trimmed_through(&mut self) -> Result<u64> {
        if let Some(time) = self.trimmed_through {
            return Ok(time);
        }
        let first = self.source.check(vec![self.current.first_seq]).await?.pop().flatten();
        let committed = self.source.replica().map(|replica| replica.end().borrow().through.time);
        let time = first.map(|stored| stored.time).or(committed).filter(|time| *time > 0).unwrap_or(u64::MAX);
        Ok(*self.trimmed_through.insert(time))
    }

    /// Classifies a KV or object revision that the source does not have.
    async fn classify_key(&mut self, key: &Filter, message: &ScannedMessage) -> Result<Option<DifferenceKind>> {
        let source = self.source;
        if !std::mem::replace(&mut self.has_waited, true) {
            // The successor of a seeded revision may be in flight.
            source::catch_up(source.subscription, self.current).await;
        }
        if !keys::is_current(source, key, message.seq).await? {
            return Ok(None);
        }
        let subject = source.subscription.subjects.to_source(&message.subject).unwrap_or_default();
        let Some(source_key) = literal_filter(&subject) else { return Ok(Some(DifferenceKind::Extra)) };
        let is_at_source = source.has_keys(vec![source_key.as_str().to_owned()]).await?.contains(&true);
        Ok(match (is_at_source, is_tombstone(&message.headers)) {
            (true, true) => Some(DifferenceKind::Missing),
            (true, false) => Some(DifferenceKind::Altered),
            (false, true) => None,
            (false, false) => {
                let is_expired_seed = self.has_expired(message.position()) && self.is_seeded(message).await?;
                (!is_expired_seed).then_some(DifferenceKind::Extra)
            }
        })
    }

    /// Classifies a replicated message that the source did not list, or a second copy of one.
    fn check_unmatched(&mut self, message: &ScannedMessage) {
        let position = source_position(message);
        let seq = position.seq.0;
        if seq > self.source.stream.last_seq && seq <= self.current.last_seq {
            // Written after the comparison started.
            return;
        }
        let difference = difference(DifferenceKind::Extra, message, Some(seq));
        let is_in_range = seq >= self.current.first_seq;
        let expires = expires_by(&message.headers, max_age_of(position.time, now_nanos()));
        let revision = Revision::of(self.source, message).filter(|_| !expires && !self.has_expired(position));
        // It is extra if the source never reached its sequence, or cannot have removed it. Otherwise only the author
        // can tell, unless the source has trimmed it and it is not a key's value that could have outlived a delete.
        if seq > self.current.last_seq || is_in_range && !expires && !self.replaces() {
            self.report.record(difference);
        } else if is_in_range || revision.is_some() {
            self.suspects.push(Suspect { position, difference, revision });
        } else {
            self.report.excused += 1;
        }
    }

    /// Whether newer messages remove older ones from within the source stream.
    fn replaces(&self) -> bool {
        self.current.limit("max_msgs_per_subject").is_some()
            || self.current.config.get("allow_rollup_hdrs") == Some(&Value::Bool(true))
    }

    fn has_expired(&self, position: Position) -> bool {
        let age = max_age_of(position.time, now_nanos());
        self.current.limit("max_age").is_some_and(|max| age >= Duration::from_nanos(max))
    }

    /// Checks the suspects with the author. One that the source still holds is a duplicate, as the first pass matched
    /// another copy. That is extra, and so is the current value of a key that the source lacks. The others are excused.
    async fn confirm(&mut self) -> Result<()> {
        let source = self.source;
        let suspects = std::mem::take(&mut self.suspects);
        let extra = self.report.extra;
        let sequences = suspects.iter().map(|suspect| suspect.position.seq.0).collect();
        let count = suspects.len() as u64;
        let responses = source.check(sequences).await?;
        let mut revisions = Vec::new();
        for (suspect, stored) in suspects.into_iter().zip(responses) {
            match stored {
                Some(stored) if stored.time == suspect.position.time => self.report.record(suspect.difference),
                _ => revisions.extend(suspect.revision),
            }
        }
        let absent = keys::absent(source, revisions).await?;
        if !absent.is_empty() {
            // Their deletes may be in flight. If replication has stalled, the keys do differ.
            let streams = source::streams(source.cx, source.subscription).await?;
            source::catch_up(source.subscription, source.find_in(&streams)?).await;
        }
        for revision in absent {
            if keys::is_current(source, &revision.key, revision.local_seq).await? {
                self.report.record(Difference {
                    kind: DifferenceKind::Extra,
                    name: Some(revision.key.as_str().to_owned()),
                    source_sequence: Some(revision.source_seq),
                    local_sequence: Some(revision.local_seq),
                });
            }
        }
        self.report.excused += count - (self.report.extra - extra);
        Ok(())
    }
}
