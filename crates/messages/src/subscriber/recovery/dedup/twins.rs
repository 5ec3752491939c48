//! Finds *twins*: messages that equal one in the signed log that is about to be replicated, and that reached the
//! destination stream from another origin, such as a backup or another author. They are found in the stream, or in
//! other logs' checkpoints.
//!
//! Each origin's last twin becomes a *watermark* ([`Floor`]): the source position up to which the log is not written.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use rhio_core::id::{Digest, LocalSeq};
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::{CanonicalRecord, Position};
use rhio_core::messages::headers;
use rhio_core::messages::identity::index::{DestinationIndex, IndexLookup, IndexedMessage};
use rhio_core::messages::identity::prefix::{TwinPrefix, TwinWriter};
use rhio_core::messages::identity::source::precedes;
use rhio_core::messages::subscriber::original;
use rhio_core::subject::Filter;
use rhio_core::wire::Floor;
use rhio_nats::read::ScannedMessage;
use rhio_nats::sink::SinkError;

use super::same_source::{Evidence, Verdict};
use crate::provenance::source_header;
use crate::subscriber::error::ApplyError;
use crate::subscriber::recovery::checkpoint::Recovery;
use crate::subscriber::recovery::other_logs::{self, OtherLog};
use crate::subscription::Subscription;

#[derive(Clone, Copy, Debug)]
pub(super) enum Twin {
    /// In the destination.
    Message(LocalSeq),
    /// In the checkpoint with this index, under this digest. The destination may have dropped the message itself.
    Checkpoint(usize, Digest),
}

pub(super) struct Watermarks {
    pub verified: Vec<Floor>,
    /// The checkpoints that are probably in the same source stream, and list no record to compare the log with.
    pub unverified: Vec<Floor>,
    /// Those of [unrecorded](Twins::is_unrecorded) twins. They may not hold for the subjects of an earlier filter.
    pub unrecorded: Vec<Floor>,
}

/// A writer of twins.
#[derive(PartialEq)]
struct Origin {
    writer: TwinWriter,
    /// The subjects that it replicated.
    filter: Filter,
    is_unrecorded: bool,
}

pub(super) struct Twins<'a> {
    recovery: &'a Recovery<'a>,
    incarnation: String,
    /// The keys of the other authors that write the same subjects, in header format.
    rivals: Vec<String>,
    logs: Vec<OtherLog>,
    /// The last records of `logs`, each with its log's index. Subscriptions to different subjects can list the same.
    anchors: BTreeMap<Position, Vec<(usize, Digest)>>,
    /// The indexes of earlier authors' `logs` with the same stream name, each with what the compared records show.
    same_source: Vec<(usize, Evidence)>,
    origins: Vec<Origin>,
    /// The subscription replaces another filter for the log's subjects, and has no checkpoint of its own yet.
    has_new_filter: bool,
    /// The last [unrecorded](Self::is_unrecorded) message from the log's own stream that recovery does not find.
    last_unrecorded: Option<Position>,
    /// When the state stream first recorded the subscription. Earlier messages are not its own, unless that state was lost.
    subscribed_at: u64,
    /// The greatest source timestamp of an [unattributed](Self::is_unattributed) message.
    pub newest_unattributed: Option<u64>,
    /// The same among those from another origin.
    pub newest_unattributed_twin: Option<u64>,
    index: DestinationIndex,
    /// The earlier rhio implementation has delivered some of the author's messages. Those have no source position, so
    /// they are not twins.
    pub has_original: bool,
}

impl<'a> Twins<'a> {
    /// Reads the checkpoints of other logs, and scans the destination's headers after sequence `after`. Recovery finds
    /// the log's own messages after sequence `checkpoint`.
    pub async fn scan(
        recovery: &'a Recovery<'a>,
        rivals: &[Arc<Subscription>],
        after: LocalSeq,
        checkpoint: LocalSeq,
    ) -> Result<Self, ApplyError> {
        let Recovery { subscription, scopes, descriptor, .. } = *recovery;
        let is_published = |filter: &Filter| descriptor.filter().is_some_and(|published| published.overlaps(filter));
        let has_checkpoint = subscription
            .replicas
            .all()
            .iter()
            .any(|replica| replica.descriptor.overlaps(descriptor) && replica.end().borrow().head.is_some());
        let mut twins = Self {
            recovery,
            incarnation: recovery.descriptor.incarnation(),
            rivals: rivals.iter().map(|rival| rival.author.to_string()).collect(),
            logs: Vec::new(),
            anchors: BTreeMap::new(),
            same_source: Vec::new(),
            origins: Vec::new(),
            has_new_filter: !has_checkpoint && scopes.earlier.iter().any(|(_, scope)| is_published(&scope.filter)),
            last_unrecorded: None,
            subscribed_at: 0,
            newest_unattributed: None,
            newest_unattributed_twin: None,
            index: DestinationIndex::default(),
            has_original: false,
        };
        let last = recovery.sink.last_seq().await?;
        if last == LocalSeq(0) {
            return Ok(twins);
        }
        twins.read_checkpoints(checkpoint).await?;
        let subscribed_at = recovery.cx.state.filter_time(&subscription.stream, recovery.destination.id, recovery.id);
        twins.subscribed_at = subscribed_at.await?.unwrap_or_default();
        let author = recovery.subscription.author.to_string();
        let mut walk = recovery.sink.read_headers(&recovery.subscription.local_filter, after.next(), last);
        while let Some(message) = walk.next().await.map_err(SinkError::from)? {
            if twins.is_unattributed(&message) {
                twins.newest_unattributed =
                    twins.newest_unattributed.max(source_header(&message).map(|(_, at)| at.time));
                twins.newest_unattributed_twin =
                    twins.newest_unattributed_twin.max(twins.position(&message).map(|at| at.time));
            }
            if let Some(position) = twins.position(&message) {
                twins.index.add_to_zone_map(LocalSeq(message.seq), position);
            } else if message.seq <= checkpoint.0 && twins.is_unrecorded(&message) {
                twins.last_unrecorded = twins.last_unrecorded.max(source_header(&message).map(|(_, at)| at));
            } else if !twins.has_original {
                twins.has_original = original::author(&message.headers) == Some(author.as_bytes());
            }
        }
        Ok(twins)
    }

    async fn read_checkpoints(&mut self, checkpoint: LocalSeq) -> Result<(), ApplyError> {
        let Recovery { cx, scopes, descriptor, .. } = *self.recovery;
        self.logs = other_logs::read(&cx.state, scopes, descriptor, |_, _| true).await?;
        for (index, log) in self.logs.iter().enumerate() {
            for record in &log.anchors {
                self.anchors.entry(record.position).or_default().push((index, record.digest));
            }
            if log.may_share_source_with(descriptor) && !self.rivals.contains(&log.descriptor.author.to_string()) {
                self.same_source.push((index, Evidence::new(checkpoint)));
            }
        }
        Ok(())
    }

    /// Whether a subscriber with another state stream has written a message: the filter is new, and no other one that is
    /// known matches it. Without an earlier filter, it is taken for this subscription's, from before a loss of the state.
    fn is_unrecorded(&self, message: &ScannedMessage) -> bool {
        let Some((incarnation, _)) = source_header(message).filter(|_| self.has_new_filter) else { return false };
        let Recovery { subscription, scopes, descriptor, .. } = *self.recovery;
        let own = &subscription.scope;
        let subject = self.source_subject(message);
        let scopes = scopes.all.iter().filter(|(_, scope)| scope != own).map(|(_, scope)| &scope.filter);
        let logs = self.logs.iter().filter(|log| log.incarnation.as_bytes() == incarnation).map(|log| &log.filter);
        descriptor.filter().is_some_and(|published| published.matches(&subject))
            && !scopes.chain(logs).chain(&own.primaries).any(|filter| filter.matches(&subject))
    }

    /// Whether a replicated message predates the subscription, and is neither a rival's nor in a log with a checkpoint.
    pub fn is_unattributed(&self, message: &ScannedMessage) -> bool {
        if message.time >= self.subscribed_at {
            return false;
        }
        let Some((incarnation, _)) = source_header(message) else { return false };
        let author = headers::get(&message.headers, headers::PUBLIC_KEY);
        let subject = self.source_subject(message);
        let logs = self.logs.iter().filter(|log| log.incarnation.as_bytes() == incarnation).map(|log| &log.filter);
        self.recovery.descriptor.filter().is_some_and(|published| published.matches(&subject))
            && !self.rivals.iter().any(|rival| author == Some(rival.as_bytes()))
            && !logs.chain(&self.recovery.subscription.scope.primaries).any(|filter| filter.matches(&subject))
    }

    /// Whether another log's checkpoint has passed a record's position for its subject.
    pub fn is_checkpointed(&self, position: Position, subject: &[u8]) -> bool {
        self.logs.iter().any(|log| precedes(position, log.through) && log.filter.matches(subject))
    }

    /// The watermark of the unrecorded messages from the log's own stream.
    pub fn unrecorded(&self) -> Option<Floor> {
        self.last_unrecorded.map(|through| Floor { filter: self.recovery.subscription.filter.clone(), through })
    }

    /// The greatest source timestamp that a twin can have.
    pub fn newest(&self) -> Option<u64> {
        self.anchors.keys().map(|position| position.time).max().max(self.index.newest())
    }

    /// The source position of a message that did not come from the log's own stream. Those that did are found by recovery.
    pub fn position(&self, message: &ScannedMessage) -> Option<Position> {
        match source_header(message) {
            Some((incarnation, position)) => (incarnation != self.incarnation.as_bytes()).then_some(position),
            None => original::author(&message.headers).is_none().then(|| message.position()),
        }
    }

    /// The index in `origins` of this author and filter, which are added if they are new. A `Local` twin is from an
    /// application, restore or mirror. A `Predecessor` is the log's author, or one that is no longer subscribed.
    fn origin(&mut self, author: Option<&[u8]>, filter: Filter, is_unrecorded: bool) -> usize {
        let writer = match author {
            None => TwinWriter::Local,
            Some(author) if self.rivals.iter().any(|rival| rival.as_bytes() == author) => TwinWriter::Rival,
            Some(_) => TwinWriter::Predecessor,
        };
        let origin = Origin { writer, filter, is_unrecorded: is_unrecorded && writer != TwinWriter::Rival };
        self.origins.iter().position(|known| *known == origin).unwrap_or_else(|| {
            self.origins.push(origin);
            self.origins.len() - 1
        })
    }

    pub fn source_subject<'m>(&self, message: &'m ScannedMessage) -> Cow<'m, [u8]> {
        self.recovery.subscription.subjects.to_source(&message.subject).unwrap_or_default()
    }

    /// A message's index in `origins`.
    fn origin_of(&mut self, message: &ScannedMessage) -> usize {
        let filter = self.replicated_with(message);
        let is_unrecorded = self.is_unrecorded(message);
        self.origin(headers::get(&message.headers, headers::PUBLIC_KEY), filter, is_unrecorded)
    }

    /// The subjects that were replicated in order with a message. It is no evidence for others, which another
    /// subscription may not have delivered yet.
    fn replicated_with(&self, message: &ScannedMessage) -> Filter {
        let wanted = &self.recovery.subscription.filter;
        let Some((incarnation, position)) = source_header(message) else { return wanted.clone() };
        let subject = self.source_subject(message);
        let logs =
            || self.logs.iter().filter(|log| log.incarnation.as_bytes() == incarnation && log.filter.matches(&subject));
        let committed = logs().filter(|log| precedes(position, log.through)).map(|log| &log.filter);
        if let Some(widest) = committed.reduce(|one, other| if other.covers(one) { other } else { one }) {
            return widest.clone();
        }
        // No checkpoint covers it, so any subscription that matches it may have written it.
        let scopes = self.recovery.scopes.all.iter().map(|(_, scope)| &scope.filter);
        let filters = scopes.filter(|filter| filter.matches(&subject)).chain(logs().map(|log| &log.filter));
        filters.fold(wanted.clone(), |common, filter| common.intersection(filter).unwrap_or(common))
    }

    /// The twins at a position, each with its origin.
    async fn find(&mut self, position: Position) -> Result<Vec<(usize, Twin)>, ApplyError> {
        let mut twins = Vec::from_iter(self.find_message(position).await?);
        for (index, digest) in self.anchors.get(&position).cloned().unwrap_or_default() {
            let Some(log) = self.logs.get(index) else { continue };
            let author = log.descriptor.author.to_string();
            let filter = log.filter.clone();
            twins.push((self.origin(Some(author.as_bytes()), filter, false), Twin::Checkpoint(index, digest)));
        }
        Ok(twins)
    }

    /// The twin in the destination. The scan noted only each block's time range, so blocks are loaded here.
    async fn find_message(&mut self, position: Position) -> Result<Option<(usize, Twin)>, ApplyError> {
        loop {
            let (first, last) = match self.index.lookup(position) {
                IndexLookup::Found(IndexedMessage { local, origin }) => {
                    return Ok(Some((origin, Twin::Message(local))));
                }
                IndexLookup::Absent => return Ok(None),
                IndexLookup::Load(first, last) => (first, last),
            };
            let mut walk = self.recovery.sink.read_headers(&self.recovery.subscription.local_filter, first, last);
            while let Some(message) = walk.next().await.map_err(SinkError::from)? {
                if let Some(position) = self.position(&message) {
                    let origin = self.origin_of(&message);
                    self.index.insert(position, IndexedMessage { local: LocalSeq(message.seq), origin });
                }
            }
        }
    }

    /// Adds the log's next record to `prefix`, which collects each origin's last twins. A rival could copy one record
    /// to hide all earlier ones. So its twin vouches for that record alone (`is_exact`): it must match the digest, and
    /// `accepts` refuses it once any record has lacked a twin. The exception is a record that is older than its source
    /// stream, which the log's author has itself copied from elsewhere.
    pub async fn compare(&mut self, record: &ManifestEntry, prefix: &mut TwinPrefix<Twin>) -> Result<(), ApplyError> {
        let mut has_twin = false;
        for (origin, twin) in self.find(record.position).await? {
            if let Some(&Origin { writer, .. }) = self.origins.get(origin)
                && prefix.accepts(record, writer)
                && (!prefix.is_exact(record, writer) || self.has_digest(twin, record.digest).await?)
            {
                prefix.twin(*record, origin, writer, twin);
                has_twin = true;
            }
        }
        if !has_twin {
            prefix.miss();
        }
        for (index, evidence) in &mut self.same_source {
            if let Some(log) = self.logs.get(*index) {
                evidence.add(record, log);
            }
        }
        Ok(())
    }

    pub async fn has_digest(&self, twin: Twin, digest: Digest) -> Result<bool, ApplyError> {
        let local = match twin {
            Twin::Checkpoint(_, listed) => return Ok(listed == digest),
            Twin::Message(local) => local,
        };
        let Some(message) = self.recovery.sink.message(local).await? else { return Ok(false) };
        let restored = headers::restore(&message.headers).map(|(block, _)| block);
        let block = restored.as_deref().unwrap_or(&message.headers);
        Ok(CanonicalRecord::encode(self.source_subject(&message), block, &message.payload)
            .is_ok_and(|twin| twin.digest() == digest))
    }

    /// Whether the destination has not lost the message that a twin stands for, as it can when it is truncated.
    async fn is_held(&self, twin: Twin) -> Result<bool, ApplyError> {
        let Twin::Checkpoint(index, _) = twin else { return Ok(true) };
        let Some(log) = self.logs.get(index) else { return Ok(false) };
        log.is_held(self.recovery.sink).await
    }

    /// The watermark of each origin: the latest of its candidate twins that passes verification and is still held.
    async fn floors(&self, prefix: TwinPrefix<Twin>) -> Result<Watermarks, ApplyError> {
        let mut watermarks = Watermarks { verified: Vec::new(), unverified: Vec::new(), unrecorded: Vec::new() };
        for (origin, candidates) in prefix.finish() {
            let Some(Origin { filter, is_unrecorded, .. }) = self.origins.get(origin) else { continue };
            let floors = if *is_unrecorded { &mut watermarks.unrecorded } else { &mut watermarks.verified };
            for candidate in candidates {
                if (!candidate.needs_verification || self.has_digest(candidate.twin, candidate.record.digest).await?)
                    && self.is_held(candidate.twin).await?
                {
                    floors.push(Floor { filter: filter.clone(), through: candidate.record.position });
                    break;
                }
            }
        }
        Ok(watermarks)
    }

    /// The watermarks of all twins. A checkpoint's last records may all have other subjects than this log's, so its
    /// earlier commits are searched for the last record that it should cover.
    pub async fn watermarks(&self, prefix: TwinPrefix<Twin>) -> Result<Watermarks, ApplyError> {
        let Watermarks { mut verified, mut unverified, unrecorded } = self.floors(prefix).await?;
        for (index, evidence) in &self.same_source {
            let Some((log, last)) = self.logs.get(*index).zip(evidence.last) else { continue };
            let covers = |floor: &Floor| floor.filter.covers(&log.filter) && precedes(last.position, floor.through);
            if verified.iter().any(covers) || !log.is_held(self.recovery.sink).await? {
                continue;
            }
            let filter = log.filter.clone();
            match evidence.verdict(self.recovery, log).await? {
                Verdict::Same => verified.push(Floor { filter, through: last.position }),
                Verdict::Probable => unverified.push(Floor { filter, through: log.through }),
                Verdict::Different => {}
            }
        }
        Ok(Watermarks { verified, unverified, unrecorded })
    }
}
