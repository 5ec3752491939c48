//! The checkpoints that other subscriptions have stored for the same subjects of a destination: those of other authors, and
//! those of other nodes that share the state stream. They show what was delivered before the subjects moved to this
//! subscription, even if the destination has dropped it since.

use rhio_core::id::{LocalSeq, PublicKey, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::Position;
use rhio_core::settings::overlap::SubscriptionScope;
use rhio_core::subject::Filter;

use super::io::{Checkpoint, Io};
use super::target::{StoredScope, Target};

/// How many of the last messages that each checkpoint lists are kept.
const ANCHORS: usize = 64;

/// Another subscription's checkpoint in a log.
pub struct OtherLog<S> {
    pub descriptor: LogDescriptor,
    pub scope: SubscriptionScope,
    /// Where its commits are.
    pub subject: S,
    /// The source position that it has reached.
    pub through: Position,
    pub(super) incarnation: String,
    /// It is stored under this node's current key.
    pub(super) is_own: bool,
    /// The subjects that were replicated from the log. The checkpoint says nothing about any other.
    pub(super) filter: Filter,
    /// The last messages that it lists.
    pub(super) anchors: Vec<ManifestEntry>,
    pub(super) local: LocalSeq,
    /// When it was stored, in nanoseconds since the Unix epoch.
    committed: u64,
}

impl<S> OtherLog<S> {
    /// Whether the log names the same source stream as `log`. It may still be a copy that has diverged, because some NATS
    /// versions keep the `Created` time in a restore.
    pub(super) fn has_source_id_of(&self, log: &LogDescriptor) -> bool {
        let sources = self.descriptor.source().zip(log.source());
        sources.is_some_and(|(one, other)| one.stream == other.stream && one.created == other.created)
    }

    /// Whether it is another author's log of a stream with the same name. Two authors can know one stream under different
    /// ids, if one of them first saw it after a restore.
    pub(super) fn may_share_source_with(&self, log: &LogDescriptor) -> bool {
        let sources = self.descriptor.source().zip(log.source());
        self.descriptor.author != log.author && sources.is_some_and(|(one, other)| one.stream == other.stream)
    }

    /// Whether the destination has not lost its messages, as it can when it is truncated.
    pub(super) async fn is_stored<I: Io>(&self, io: &I) -> Result<bool, I::Error> {
        io.confirms(&self.descriptor, self.local, self.committed).await
    }
}

/// The record with this source sequence, if a commit that is not pruned yet lists one.
pub(super) async fn listed_record<I: Io>(
    io: &I,
    log: &OtherLog<I::Subject>,
    seq: SourceSeq,
) -> Result<Option<ManifestEntry>, I::Error> {
    let operations = io.commit_reaching(&log.subject, seq).await?;
    let mut records = operations.iter().flat_map(|operation| operation.records());
    Ok(records.find(|record| record.position.seq == seq).copied())
}

/// Whether the commit that would list this source sequence is pruned.
pub(super) async fn is_pruned<I: Io>(io: &I, log: &OtherLog<I::Subject>, seq: SourceSeq) -> Result<bool, I::Error> {
    let Some(operations) = io.oldest_commit(&log.subject).await? else { return Ok(true) };
    Ok(operations.first().is_some_and(|first| first.seq().0 > 0 && seq < first.first().seq))
}

/// The checkpoints that share subjects with the target's log, without this node's in the logs of `except`. Nor does it return
/// this node's checkpoints in the same source stream, because [`resume`](crate::subscriber::resume) has them.
pub(super) async fn read<I: Io>(
    target: &Target<'_, I>,
    except: &[PublicKey],
) -> Result<Vec<OtherLog<I::Subject>>, I::Error> {
    let log = target.log;
    let mut logs = Vec::new();
    for StoredScope { id, scope } in &target.scopes.all {
        for checkpoint in target.io.checkpoints(id, except).await? {
            let Checkpoint { is_own, descriptor, subject, local, committed, last_operation } = checkpoint;
            let filter = descriptor.filter().and_then(|published| published.intersection(&scope.filter));
            let Some(filter) = filter.filter(|filter| log.filter().is_some_and(|ours| ours.overlaps(filter))) else {
                continue;
            };
            if is_own && descriptor.same_origin(log) {
                continue;
            }
            let Some(last) = last_operation? else { continue };
            logs.push(OtherLog {
                incarnation: descriptor.incarnation(),
                descriptor,
                is_own,
                scope: scope.clone(),
                filter,
                subject,
                through: last.through(),
                anchors: last.records().iter().rev().take(ANCHORS).copied().collect(),
                local,
                committed,
            });
        }
    }
    Ok(logs)
}

/// The checkpoints of the subscriptions from which the log's subjects may have moved to this one. Another node may still
/// be replicating an unrelated author, so one with another source id needs a confirmation.
pub async fn predecessors<I: Io>(target: &Target<'_, I>) -> Result<Vec<OtherLog<I::Subject>>, I::Error> {
    let Target { io, log, author, .. } = *target;
    let running: Vec<PublicKey> = io.rivals().iter().map(|rival| rival.author).chain([author]).collect();
    let mut logs = Vec::new();
    for other in read(target, &running).await? {
        let may_be_related = other.is_own || other.has_source_id_of(log) || other.may_share_source_with(log);
        if may_be_related && other.is_stored(io).await? {
            logs.push(other);
        }
    }
    Ok(logs)
}
