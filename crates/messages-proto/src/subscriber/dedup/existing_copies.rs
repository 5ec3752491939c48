//! Finds the existing copies of a log's records, in the destination and in other logs' checkpoints. Each origin's last
//! existing copy becomes a watermark.

use std::collections::BTreeMap;

use rhio_core::headers;
use rhio_core::id::{Digest, LocalSeq};
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::{CanonicalRecord, Position};
use rhio_core::subject::Filter;
use rhio_core::wire::Watermark;

use super::io::{Io, Rival};
use super::other_logs::{self, OtherLog};
use super::overtaken::Sighting;
use super::same_source::{Evidence, Verdict};
use super::target::Target;
use crate::identity::index::{DestinationIndex, IndexLookup, IndexedMessage};
use crate::identity::prefix::{CopyPrefix, CopyWriter};
use crate::identity::source::precedes;
use crate::subscriber::original;
use crate::subscriber::readers::{MessageReader, SourceHeader, StoredMessage};

/// One of the last records of another log's checkpoint.
#[derive(Clone, Copy, Debug)]
pub(super) struct Anchor {
    /// The index in [`ExistingCopies::logs`].
    log: usize,
    digest: Digest,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum ExistingCopy {
    /// In the destination.
    Message(LocalSeq),
    /// The destination may have dropped the message itself.
    Checkpoint(Anchor),
}

struct Match {
    /// The index in [`ExistingCopies::origins`].
    origin: usize,
    existing_copy: ExistingCopy,
}

#[derive(Default)]
pub(super) struct Watermarks {
    pub verified: Vec<Watermark>,
    /// The checkpoints that are probably in the same source stream, and list no record to compare the log with.
    pub unverified: Vec<Watermark>,
    /// Those of [unrecorded](ExistingCopies::is_unrecorded) existing copies. They may not hold for the subjects of an
    /// earlier filter.
    pub unrecorded: Vec<Watermark>,
}

/// A writer of existing copies.
#[derive(PartialEq)]
struct Origin {
    writer: CopyWriter,
    /// The subjects that it replicated.
    filter: Filter,
    is_unrecorded: bool,
}

/// An earlier author's log of a stream with the same name.
struct Namesake {
    /// The index in [`ExistingCopies::logs`].
    log: usize,
    evidence: Evidence,
}

pub(super) struct ExistingCopies<'a, I: Io> {
    target: &'a Target<'a, I>,
    incarnation: String,
    /// The rivals' authors, in header format.
    rivals: Vec<String>,
    logs: Vec<OtherLog<I::Subject>>,
    /// Subscriptions to different subjects can list the same record.
    anchors: BTreeMap<Position, Vec<Anchor>>,
    namesakes: Vec<Namesake>,
    origins: Vec<Origin>,
    /// The subscription replaces another filter for the log's subjects, and has no checkpoint of its own yet.
    has_new_filter: bool,
    /// The last [unrecorded](Self::is_unrecorded) message from the log's own stream that recovery does not find.
    last_unrecorded: Option<Position>,
    /// When the state stream first recorded the subscription. Earlier messages are not its own, unless that state was lost.
    subscribed_at: u64,
    /// The first scanned message that is not earlier.
    first_since_subscribed: Option<LocalSeq>,
    /// The destination's last sequence before the scan.
    pub last: LocalSeq,
    /// The greatest source timestamp of an [unattributed](Self::is_unattributed) message.
    pub newest_unattributed: Option<u64>,
    /// The same among those from another origin.
    pub newest_unattributed_copy: Option<u64>,
    index: DestinationIndex,
    /// The [`original`] rhio has delivered some of the author's messages. Those have no source position, so they are not
    /// existing copies.
    pub has_original: bool,
    /// The greatest source timestamp of a record that the original rhio can have delivered, under any key.
    pub copied_until: Option<u64>,
}

impl<'a, I: Io> ExistingCopies<'a, I> {
    /// Reads the checkpoints of other logs, and scans the destination's headers after sequence `after`. Recovery finds
    /// the log's own messages after sequence `checkpoint`.
    pub async fn scan(
        target: &'a Target<'a, I>,
        rivals: &[Rival],
        after: LocalSeq,
        checkpoint: LocalSeq,
    ) -> Result<Self, I::Error> {
        let io = target.io;
        let mut existing_copies = Self::new(target, rivals);
        let last = io.last_seq().await?;
        if last == LocalSeq(0) {
            return Ok(existing_copies);
        }
        existing_copies.last = last;
        existing_copies.read_checkpoints(checkpoint).await?;
        existing_copies.subscribed_at = io.subscribed_at().await?.unwrap_or_default();
        let author = target.author.to_string();
        let mut messages = io.read_headers(after.next(), last);
        while let Some(message) = messages.next().await? {
            let stamped = message.source_header().map(|source| source.position);
            let position = existing_copies.position(&message);
            if message.time >= existing_copies.subscribed_at {
                existing_copies.first_since_subscribed.get_or_insert(message.local);
            }
            if existing_copies.is_unattributed(&message) {
                existing_copies.newest_unattributed =
                    existing_copies.newest_unattributed.max(stamped.map(|at| at.time));
                existing_copies.newest_unattributed_copy =
                    existing_copies.newest_unattributed_copy.max(position.map(|at| at.time));
            }
            if let Some(position) = position {
                existing_copies.index.add_to_zone_map(message.local, position);
            } else if message.local <= checkpoint && existing_copies.is_unrecorded(&message) {
                existing_copies.last_unrecorded = existing_copies.last_unrecorded.max(stamped);
            } else if let Some(key) = original::author(&message.headers) {
                existing_copies.has_original |= key == author.as_bytes();
                existing_copies.copied_until =
                    existing_copies.copied_until.max(Some(message.time.saturating_add(original::MAX_SKEW)));
            }
        }
        Ok(existing_copies)
    }

    fn new(target: &'a Target<'a, I>, rivals: &[Rival]) -> Self {
        let Target { io, log, scopes, .. } = *target;
        let is_published = |filter: &Filter| log.filter().is_some_and(|published| published.overlaps(filter));
        let has_checkpoint = io.own_logs().iter().any(|own| own.descriptor.overlaps(log) && own.has_checkpoint);
        Self {
            target,
            incarnation: log.incarnation(),
            rivals: rivals.iter().map(|rival| rival.author.to_string()).collect(),
            logs: Vec::new(),
            anchors: BTreeMap::new(),
            namesakes: Vec::new(),
            origins: Vec::new(),
            has_new_filter: !has_checkpoint && scopes.earlier.iter().any(|earlier| is_published(&earlier.scope.filter)),
            last_unrecorded: None,
            subscribed_at: 0,
            first_since_subscribed: None,
            last: LocalSeq(0),
            newest_unattributed: None,
            newest_unattributed_copy: None,
            index: DestinationIndex::default(),
            has_original: false,
            copied_until: None,
        }
    }

    async fn read_checkpoints(&mut self, checkpoint: LocalSeq) -> Result<(), I::Error> {
        self.logs = other_logs::read(self.target, &[]).await?;
        for (index, log) in self.logs.iter().enumerate() {
            for record in &log.anchors {
                self.anchors.entry(record.position).or_default().push(Anchor { log: index, digest: record.digest });
            }
            if log.may_share_source_with(self.target.log) && !self.rivals.contains(&log.descriptor.author.to_string()) {
                self.namesakes.push(Namesake { log: index, evidence: Evidence::new(checkpoint) });
            }
        }
        Ok(())
    }

    /// The other logs of a source stream that have replicated a subject.
    fn logs_with(&self, incarnation: &[u8], subject: &[u8]) -> impl Iterator<Item = &OtherLog<I::Subject>> {
        self.logs.iter().filter(move |log| log.incarnation.as_bytes() == incarnation && log.filter.matches(subject))
    }

    /// Whether the log publishes a subject, and neither another log of that source stream nor a primary accounts for it.
    fn is_unclaimed(&self, incarnation: &[u8], subject: &[u8]) -> bool {
        self.target.is_published(subject)
            && self.logs_with(incarnation, subject).next().is_none()
            && !self.target.scope.primaries.iter().any(|primary| primary.matches(subject))
    }

    /// Whether a subscriber with another state stream has written a message: the filter is new, and no other one that is
    /// known matches it. Without an earlier filter, it is taken for this subscription's, from before a loss of the state.
    fn is_unrecorded(&self, message: &StoredMessage) -> bool {
        let Some(source) = message.source_header().filter(|_| self.has_new_filter) else { return false };
        let Target { scope, scopes, .. } = *self.target;
        let subject = self.target.source_subject(message);
        self.is_unclaimed(source.incarnation, &subject)
            && !scopes.all.iter().any(|other| other.scope != *scope && other.scope.filter.matches(&subject))
    }

    /// Whether a replicated message predates the subscription, and is neither a rival's nor in a log with a checkpoint.
    pub fn is_unattributed(&self, message: &StoredMessage) -> bool {
        if message.time >= self.subscribed_at {
            return false;
        }
        let Some(source) = message.source_header() else { return false };
        self.writer(message.author()) != CopyWriter::Rival
            && self.is_unclaimed(source.incarnation, &self.target.source_subject(message))
    }

    /// Whether another log's checkpoint has passed a record's position for its subject.
    pub fn is_checkpointed(&self, position: Position, subject: &[u8]) -> bool {
        self.logs.iter().any(|log| precedes(position, log.through) && log.filter.matches(subject))
    }

    /// The watermark of the unrecorded messages from the log's own stream.
    pub fn unrecorded(&self) -> Option<Watermark> {
        self.last_unrecorded.map(|through| self.target.watermark(through))
    }

    /// The greatest source timestamp that an existing copy can have.
    pub fn newest(&self) -> Option<u64> {
        self.anchors.keys().map(|position| position.time).max().max(self.index.newest())
    }

    /// The source position of a message that did not come from the log's own stream. Those that did are found by recovery.
    pub fn position(&self, message: &StoredMessage) -> Option<Position> {
        match message.source_header() {
            Some(source) => (source.incarnation != self.incarnation.as_bytes()).then_some(source.position),
            None => original::author(&message.headers).is_none().then(|| message.source_position()),
        }
    }

    fn writer(&self, author: Option<&[u8]>) -> CopyWriter {
        match author {
            None => CopyWriter::Local,
            Some(author) if self.rivals.iter().any(|rival| rival.as_bytes() == author) => CopyWriter::Rival,
            Some(_) => CopyWriter::Predecessor,
        }
    }

    /// An origin's index in `origins`, to which it is added if it is new.
    fn intern(&mut self, origin: Origin) -> usize {
        self.origins.iter().position(|known| *known == origin).unwrap_or_else(|| {
            self.origins.push(origin);
            self.origins.len() - 1
        })
    }

    fn origin_of(&self, message: &StoredMessage) -> Origin {
        let writer = self.writer(message.author());
        let is_unrecorded = writer != CopyWriter::Rival && self.is_unrecorded(message);
        Origin { writer, filter: self.replicated_with(message), is_unrecorded }
    }

    /// The subjects that were replicated in order with a message. It is no evidence for others, which another
    /// subscription may not have delivered yet.
    fn replicated_with(&self, message: &StoredMessage) -> Filter {
        let wanted = &self.target.scope.filter;
        let Some(SourceHeader { incarnation, position }) = message.source_header() else { return wanted.clone() };
        let subject = self.target.source_subject(message);
        let logs = || self.logs_with(incarnation, &subject);
        let committed = logs().filter(|log| precedes(position, log.through)).map(|log| &log.filter);
        if let Some(widest) = committed.reduce(|one, other| if other.covers(one) { other } else { one }) {
            return widest.clone();
        }
        // No checkpoint covers it, so any subscription that matches it may have written it.
        let scopes = self.target.scopes.all.iter().map(|stored| &stored.scope.filter);
        let filters = scopes.filter(|filter| filter.matches(&subject)).chain(logs().map(|log| &log.filter));
        filters.fold(wanted.clone(), |common, filter| common.intersection(filter).unwrap_or(common))
    }

    /// The existing copies at a position.
    async fn find(&mut self, position: Position) -> Result<Vec<Match>, I::Error> {
        let mut matches = Vec::from_iter(self.find_message(position).await?);
        for anchor in self.anchors.get(&position).cloned().unwrap_or_default() {
            let Some(log) = self.logs.get(anchor.log) else { continue };
            let writer = self.writer(Some(log.descriptor.author.to_string().as_bytes()));
            let origin = Origin { writer, filter: log.filter.clone(), is_unrecorded: false };
            matches.push(Match { origin: self.intern(origin), existing_copy: ExistingCopy::Checkpoint(anchor) });
        }
        Ok(matches)
    }

    /// The existing copy in the destination. The scan noted only each block's time range, so blocks are loaded here.
    async fn find_message(&mut self, position: Position) -> Result<Option<Match>, I::Error> {
        loop {
            let mut messages = match self.index.lookup(position) {
                IndexLookup::Found(IndexedMessage { local, origin }) => {
                    return Ok(Some(Match { origin, existing_copy: ExistingCopy::Message(local) }));
                }
                IndexLookup::Absent => return Ok(None),
                IndexLookup::Load(first, last) => self.target.io.read_headers(first, last),
            };
            while let Some(message) = messages.next().await? {
                if let Some(position) = self.position(&message) {
                    let origin = self.intern(self.origin_of(&message));
                    self.index.insert(position, IndexedMessage { local: message.local, origin });
                }
            }
        }
    }

    /// Adds the log's next record to `prefix`, which collects each origin's last existing copies. A rival could copy one record
    /// to hide all earlier ones. So its existing copy vouches for that record alone (`is_exact`): it must match the digest, and
    /// `accepts` refuses it once any record has lacked an existing copy. The exception is a record that is older than its
    /// source stream, which the log's author has itself copied from elsewhere.
    pub async fn compare(
        &mut self,
        record: &ManifestEntry,
        prefix: &mut CopyPrefix<ExistingCopy>,
    ) -> Result<Sighting, I::Error> {
        let mut sighting = Sighting::Missing;
        for Match { origin, existing_copy } in self.find(record.position).await? {
            if let Some(&Origin { writer, .. }) = self.origins.get(origin)
                && prefix.accepts(record, writer)
                && (!prefix.is_exact(record, writer) || self.has_digest(existing_copy, record.digest).await?)
            {
                prefix.existing_copy(*record, origin, writer, existing_copy);
                // A message in the destination comes first, and says more than a checkpoint's record.
                if matches!(sighting, Sighting::Missing) {
                    sighting = self.sighting(record.position, origin, existing_copy);
                }
            }
        }
        if matches!(sighting, Sighting::Missing) {
            prefix.miss();
        }
        for Namesake { log, evidence } in &mut self.namesakes {
            if let Some(log) = self.logs.get(*log) {
                evidence.add(record, log.through);
            }
        }
        Ok(sighting)
    }

    fn sighting(&self, position: Position, origin: usize, existing_copy: ExistingCopy) -> Sighting {
        let local = match existing_copy {
            ExistingCopy::Message(local) => local,
            ExistingCopy::Checkpoint(anchor) => {
                return Sighting::Settled(self.logs.get(anchor.log).map(|log| log.local));
            }
        };
        let lacks_checkpoint = |origin: &&Origin| {
            origin.writer == CopyWriter::Predecessor
                && !self.logs.iter().any(|log| precedes(position, log.through) && log.filter.covers(&origin.filter))
        };
        let is_since_subscribed = self.first_since_subscribed.is_some_and(|first| first <= local);
        let is_unattributed = self.newest_unattributed_copy >= Some(position.time);
        match self.origins.get(origin).filter(lacks_checkpoint) {
            Some(Origin { filter, .. }) if is_since_subscribed => {
                let checkpoints = self.logs.iter().filter(|log| log.local < local && log.filter.covers(filter));
                let checkpoint = checkpoints.map(|log| log.local).max().unwrap_or_default();
                Sighting::Uncommitted { local, filter: filter.clone(), checkpoint: Some(checkpoint) }
            }
            Some(Origin { filter, .. }) if is_unattributed => {
                Sighting::Uncommitted { local, filter: filter.clone(), checkpoint: None }
            }
            _ => Sighting::Settled(Some(local)),
        }
    }

    pub async fn has_digest(&self, existing_copy: ExistingCopy, digest: Digest) -> Result<bool, I::Error> {
        let local = match existing_copy {
            ExistingCopy::Checkpoint(anchor) => return Ok(anchor.digest == digest),
            ExistingCopy::Message(local) => local,
        };
        let Some(message) = self.target.io.message(local).await? else { return Ok(false) };
        let restored = headers::restore(&message.headers).map(|(block, _)| block);
        let block = restored.as_deref().unwrap_or(&message.headers);
        Ok(CanonicalRecord::encode(self.target.source_subject(&message), block, &message.payload)
            .is_ok_and(|existing_copy| existing_copy.digest() == digest))
    }

    /// Whether the destination has not lost the message that an existing copy stands for, as it can when it is truncated.
    async fn is_stored(&self, existing_copy: ExistingCopy) -> Result<bool, I::Error> {
        let ExistingCopy::Checkpoint(anchor) = existing_copy else { return Ok(true) };
        let Some(log) = self.logs.get(anchor.log) else { return Ok(false) };
        log.is_stored(self.target.io).await
    }

    /// The watermark of each origin: the latest of its candidate existing copies that passes verification and is still stored.
    async fn last_copies(&self, prefix: CopyPrefix<ExistingCopy>) -> Result<Watermarks, I::Error> {
        let mut watermarks = Watermarks::default();
        for (origin, candidates) in prefix.finish() {
            let Some(Origin { filter, is_unrecorded, .. }) = self.origins.get(origin) else { continue };
            let kind = if *is_unrecorded { &mut watermarks.unrecorded } else { &mut watermarks.verified };
            for candidate in candidates {
                if (!candidate.needs_verification
                    || self.has_digest(candidate.existing_copy, candidate.record.digest).await?)
                    && self.is_stored(candidate.existing_copy).await?
                {
                    kind.push(Watermark { filter: filter.clone(), through: candidate.record.position });
                    break;
                }
            }
        }
        Ok(watermarks)
    }

    /// The watermarks of all existing copies. A checkpoint's last records may all have other subjects than this log's, so its
    /// earlier commits are searched for the last record that it should cover.
    pub async fn watermarks(&self, prefix: CopyPrefix<ExistingCopy>) -> Result<Watermarks, I::Error> {
        let Watermarks { mut verified, mut unverified, unrecorded } = self.last_copies(prefix).await?;
        for Namesake { log, evidence } in &self.namesakes {
            let Some((log, last)) = self.logs.get(*log).zip(evidence.last) else { continue };
            let is_covered = verified.iter().any(|watermark| watermark.covers(last.position, &log.filter));
            if is_covered || !log.is_stored(self.target.io).await? {
                continue;
            }
            let filter = log.filter.clone();
            match evidence.verdict(self.target, log).await? {
                Verdict::Same => verified.push(Watermark { filter, through: last.position }),
                Verdict::Probable => unverified.push(Watermark { filter, through: log.through }),
                Verdict::Different => {}
            }
        }
        Ok(Watermarks { verified, unverified, unrecorded })
    }
}
