//! Finds *twins*: messages that equal one in the signed log that is about to be replicated, and that reached the
//! destination stream from another origin, such as a backup or another author. They are found in the stream, or in
//! other logs' checkpoints.
//!
//! Each origin's last twin becomes a *watermark* ([`Floor`]): the source position up to which the log is not written.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use rhio_core::id::{Digest, LocalSeq, PublicKey};
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::{CanonicalRecord, Position};
use rhio_core::messages::headers;
use rhio_core::messages::identity::index::{DestinationIndex, IndexLookup, IndexedMessage};
use rhio_core::messages::identity::prefix::{TwinPrefix, TwinWriter};
use rhio_core::messages::subscriber::original;
use rhio_core::subject::Filter;
use rhio_core::wire::Floor;
use rhio_nats::read::ScannedMessage;
use rhio_nats::sink::{Presence, SinkError};

use crate::messages::provenance::source_header;
use crate::messages::subscriber::error::ApplyError;
use crate::messages::subscriber::recovery::checkpoint::Recovery;
use crate::messages::subscription::Subscription;
use crate::replication::logs::format1;

/// How many of the last messages that each checkpoint lists (its anchors) are compared.
const ANCHORS: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(super) enum Twin {
    /// In the destination.
    Message(LocalSeq),
    /// In the checkpoint with this index, under this digest. The destination may have dropped the message itself.
    Checkpoint(usize, Digest),
}

/// Another log's checkpoint in the same destination, at sequence `local`. It was stored at the time `committed`.
struct OtherLog {
    author: PublicKey,
    incarnation: String,
    /// The subjects that were replicated from it.
    filter: Filter,
    local: LocalSeq,
    committed: u64,
}

pub(super) struct Twins<'a> {
    recovery: &'a Recovery<'a>,
    incarnation: String,
    /// The keys of the other authors that write the same subjects, in header format.
    rivals: Vec<String>,
    logs: Vec<OtherLog>,
    /// The last records of `logs`, each with its log's index.
    anchors: BTreeMap<Position, (usize, Digest)>,
    /// The writers of twins, and the subjects that each replicated.
    origins: Vec<(TwinWriter, Filter)>,
    index: DestinationIndex,
    /// The earlier rhio implementation has delivered some of the author's messages. Those have no source position, so
    /// they are not twins.
    pub has_original: bool,
}

impl<'a> Twins<'a> {
    /// Reads the checkpoints of other logs, and scans the destination's headers after sequence `after`.
    pub async fn scan(
        recovery: &'a Recovery<'a>,
        rivals: &[Arc<Subscription>],
        after: LocalSeq,
    ) -> Result<Self, ApplyError> {
        let mut twins = Self {
            recovery,
            incarnation: recovery.descriptor.incarnation(),
            rivals: rivals.iter().map(|rival| rival.author.to_string()).collect(),
            logs: Vec::new(),
            anchors: BTreeMap::new(),
            origins: Vec::new(),
            index: DestinationIndex::default(),
            has_original: false,
        };
        let last = recovery.sink.last_seq().await?;
        if last == LocalSeq(0) {
            return Ok(twins);
        }
        twins.read_checkpoints(recovery.id, &recovery.subscription.filter).await?;
        for (id, scope) in recovery.earlier {
            twins.read_checkpoints(id, &scope.filter).await?;
        }
        let author = recovery.subscription.author.to_string();
        let mut walk = recovery.sink.read_headers(&recovery.subscription.local_filter, after.next(), last);
        while let Some(message) = walk.next().await.map_err(SinkError::from)? {
            if let Some(position) = twins.position(&message) {
                twins.index.add_to_zone_map(LocalSeq(message.seq), position);
            } else if !twins.has_original {
                twins.has_original = original::author(&message.headers) == Some(author.as_bytes());
            }
        }
        Ok(twins)
    }

    async fn read_checkpoints(&mut self, id: &str, subscribed: &Filter) -> Result<(), ApplyError> {
        let state = &self.recovery.cx.state;
        for checkpoint in state.checkpoints(id).await? {
            let Some(log) = checkpoint.descriptor else { continue };
            let Some(filter) = log.filter().and_then(|published| published.intersection(subscribed)) else { continue };
            let incarnation = log.incarnation();
            if checkpoint.is_own && incarnation == self.incarnation {
                continue;
            }
            let Some(last) = format1::last_operation(state, &checkpoint.stored)? else { continue };
            for record in last.records().iter().rev().take(ANCHORS) {
                self.anchors.insert(record.position, (self.logs.len(), record.digest));
            }
            let local = checkpoint.stored.commit.local;
            let committed = checkpoint.stored.time;
            self.logs.push(OtherLog { author: log.author, incarnation, filter, local, committed });
        }
        Ok(())
    }

    /// The greatest source timestamp that a twin can have.
    pub fn newest(&self) -> Option<u64> {
        self.anchors.keys().map(|position| position.time).max().max(self.index.newest())
    }

    /// The source position of a message that did not come from the log's own stream. Those that did are found by recovery.
    fn position(&self, message: &ScannedMessage) -> Option<Position> {
        match source_header(message) {
            Some((incarnation, position)) => (incarnation != self.incarnation.as_bytes()).then_some(position),
            None => original::author(&message.headers).is_none().then(|| message.position()),
        }
    }

    /// The index in `origins` of this author and filter, which are added if they are new. A `Local` twin is from an
    /// application, restore or mirror. A `Predecessor` is the log's author, or one that is no longer subscribed.
    fn origin(&mut self, author: Option<&[u8]>, filter: &Filter) -> usize {
        let writer = match author {
            None => TwinWriter::Local,
            Some(author) if self.rivals.iter().any(|rival| rival.as_bytes() == author) => TwinWriter::Rival,
            Some(_) => TwinWriter::Predecessor,
        };
        self.origins.iter().position(|known| known.0 == writer && known.1 == *filter).unwrap_or_else(|| {
            self.origins.push((writer, filter.clone()));
            self.origins.len() - 1
        })
    }

    fn source_subject<'m>(&self, message: &'m ScannedMessage) -> Cow<'m, [u8]> {
        self.recovery.subscription.subjects.to_source(&message.subject).unwrap_or_default()
    }

    /// A message's index in `origins`. It is evidence only for the subjects that its log replicated.
    fn origin_of(&mut self, message: &ScannedMessage) -> usize {
        let incarnation = source_header(message).map(|(incarnation, _)| incarnation);
        let subject = self.source_subject(message);
        let is_origin =
            |log: &&OtherLog| Some(log.incarnation.as_bytes()) == incarnation && log.filter.matches(&subject);
        let filter =
            self.logs.iter().find(is_origin).map_or(&self.recovery.subscription.filter, |log| &log.filter).clone();
        self.origin(headers::get(&message.headers, headers::PUBLIC_KEY), &filter)
    }

    /// The twin at a position, and its origin. The scan noted only each block's time range, so blocks are loaded here.
    async fn find(&mut self, position: Position) -> Result<Option<(usize, Twin)>, ApplyError> {
        if let Some(&(index, digest)) = self.anchors.get(&position)
            && let Some(log) = self.logs.get(index)
        {
            let author = log.author.to_string();
            let filter = log.filter.clone();
            return Ok(Some((self.origin(Some(author.as_bytes()), &filter), Twin::Checkpoint(index, digest))));
        }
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
        if let Some((origin, twin)) = self.find(record.position).await?
            && let Some(&(writer, _)) = self.origins.get(origin)
            && prefix.accepts(record, writer)
            && (!prefix.is_exact(record, writer) || self.has_digest(twin, record.digest).await?)
        {
            prefix.twin(*record, origin, writer, twin);
        } else {
            prefix.miss();
        }
        Ok(())
    }

    async fn has_digest(&self, twin: Twin, digest: Digest) -> Result<bool, ApplyError> {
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
        // Any record of that log may be at `log.local`. One that has expired or was consumed counts as present too.
        let any = Position { seq: rhio_core::id::SourceSeq(u64::MAX), time: u64::MAX };
        Ok(self.recovery.sink.check_presence(log.local, &log.incarnation, any, log.committed).await?
            == Presence::Present)
    }

    /// The watermark of each origin: the latest of its candidate twins that passes verification and is still held.
    pub async fn floors(&self, prefix: TwinPrefix<Twin>) -> Result<Vec<Floor>, ApplyError> {
        let mut floors = Vec::new();
        for (origin, candidates) in prefix.finish() {
            let Some((_, filter)) = self.origins.get(origin) else { continue };
            for candidate in candidates {
                if (!candidate.needs_verification || self.has_digest(candidate.twin, candidate.record.digest).await?)
                    && self.is_held(candidate.twin).await?
                {
                    floors.push(Floor { filter: filter.clone(), through: candidate.record.position });
                    break;
                }
            }
        }
        Ok(floors)
    }
}
