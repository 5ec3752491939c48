//! Reads the checkpoints that other subscriptions have stored for the same subjects of a destination stream: those of
//! other authors, and those of other nodes that share the state stream. They show what was delivered before the subjects
//! moved to this subscription, even if the destination has dropped it since.
//!
//! A *scope* is a subscription's filter without those of its overlapping subscriptions. A *rival* is another author's
//! running subscription that writes the same subjects.

use std::sync::Arc;

use rhio_core::id::{LocalSeq, PublicKey, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::manifest::ManifestEntry;
use rhio_core::log::record::Position;
use rhio_core::messages::subscriber::overlap::SubscriptionScope;
use rhio_core::subject::Filter;
use rhio_nats::sink::{Presence, Sink};
use rhio_nats::state::{Checkpoint, LogSubject, StateError, StateStore};
use rhio_replication::logs::format1;

use crate::subscriber::error::ApplyError;
use crate::{Context, Subscription};

/// How many of the last messages that each checkpoint lists are kept.
const ANCHORS: usize = 64;
/// How many of a subscription's latest previous scopes are searched for checkpoints of its own logs.
const MAX_EARLIER: usize = 16;

/// The scopes that share subjects with a subscription, oldest first, each with the id of its checkpoints.
pub struct Scopes {
    /// Those that it has replaced on this node. None of them still runs.
    pub earlier: Vec<(String, SubscriptionScope)>,
    /// Those of every node, and its own.
    pub all: Vec<(String, SubscriptionScope)>,
}

impl Scopes {
    /// `destination` is the stream's id.
    pub async fn load(cx: &Context, subscription: &Subscription, destination: u64) -> Result<Self, StateError> {
        let own = &subscription.scope;
        let with_id = |scope: &SubscriptionScope| (subscription.checkpoint_id_under(scope, destination), scope.clone());
        let mut earlier = Vec::new();
        let mut all = Vec::new();
        for (node, scope) in cx.state.filters_of_all_nodes(&subscription.stream, destination).await? {
            if scope == *own || !scope.shares_subjects(own) {
                continue;
            }
            if node == cx.replication.me {
                earlier.push(with_id(&scope));
            }
            if all.iter().all(|(_, known)| *known != scope) {
                all.push(with_id(&scope));
            }
        }
        all.push(with_id(own));
        Ok(Self { earlier: earlier.split_off(earlier.len().saturating_sub(MAX_EARLIER)), all })
    }
}

/// Another subscription's checkpoint in a log.
pub struct OtherLog {
    pub descriptor: LogDescriptor,
    pub incarnation: String,
    /// It is stored under this node's current key.
    pub is_own: bool,
    pub scope: SubscriptionScope,
    /// The subjects that were replicated from the log. The checkpoint says nothing about any other.
    pub filter: Filter,
    /// The subject of its commits.
    pub subject: LogSubject,
    /// The source position that it has reached.
    pub through: Position,
    /// The last messages that it lists.
    pub anchors: Vec<ManifestEntry>,
    local: LocalSeq,
    /// When it was stored, in nanoseconds since the Unix epoch.
    committed: u64,
}

impl OtherLog {
    /// Whether the log names the same source stream as `log`. It may still be a copy that has diverged, because some NATS
    /// versions keep the `Created` time in a restore.
    pub fn has_source_id_of(&self, log: &LogDescriptor) -> bool {
        let sources = self.descriptor.source().zip(log.source());
        sources.is_some_and(|(one, other)| one.stream == other.stream && one.created == other.created)
    }

    /// Whether it is another author's log of a stream with the same name. Two authors can know one stream under different
    /// ids, if one of them first saw it after a restore.
    pub fn may_share_source_with(&self, log: &LogDescriptor) -> bool {
        let sources = self.descriptor.source().zip(log.source());
        self.descriptor.author != log.author && sources.is_some_and(|(one, other)| one.stream == other.stream)
    }

    /// Whether the destination has not lost its messages, as it can when it is truncated.
    pub async fn is_held(&self, sink: &Sink) -> Result<bool, ApplyError> {
        // Any record of the log may be at `local`. One that has expired or was consumed counts as present too.
        let any = Position { seq: SourceSeq(u64::MAX), time: u64::MAX };
        Ok(sink.check_presence(self.local, &self.incarnation, any, self.committed).await? == Presence::Present)
    }

    /// The record with this source sequence, if a commit that is not pruned yet lists one.
    pub async fn record(&self, state: &StateStore, seq: SourceSeq) -> Result<Option<ManifestEntry>, StateError> {
        let stored = match state.find_by(&self.subject, |last| last.through().seq >= seq).await {
            Ok(Some(stored)) => stored,
            Ok(None) | Err(StateError::Format { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let operations = stored.operations(state)?;
        let mut records = operations.iter().flat_map(|operation| operation.records());
        Ok(records.find(|record| record.position.seq == seq).copied())
    }

    /// Whether the commit that would list this source sequence is pruned.
    pub async fn is_pruned(&self, state: &StateStore, seq: SourceSeq) -> Result<bool, StateError> {
        let Some(oldest) = state.first(&self.subject, 1).await? else { return Ok(true) };
        let operations = format1::operations(state, &oldest)?;
        Ok(operations.first().is_some_and(|first| first.seq().0 > 0 && seq < first.first().seq))
    }
}

/// Other authors' subscriptions that can write the same messages into the same stream.
pub fn rivals(cx: &Context, subscription: &Subscription) -> Vec<Arc<Subscription>> {
    let mut all = cx.registry.subscriptions();
    all.retain(|other| {
        other.author != subscription.author
            && other.writes_to(&subscription.stream, &subscription.local_filter)
            && !other.stop.is_cancelled()
    });
    all
}

/// The checkpoints that share subjects with `log`, for whose node and author `is_wanted` holds. This node's own
/// checkpoints in the same source stream are left out, because recovery has them.
pub async fn read(
    state: &StateStore,
    scopes: &Scopes,
    log: &LogDescriptor,
    is_wanted: impl Fn(PublicKey, PublicKey) -> bool,
) -> Result<Vec<OtherLog>, StateError> {
    let mut logs = Vec::new();
    for (id, scope) in &scopes.all {
        for checkpoint in state.select_checkpoints(id, &is_wanted).await? {
            let Checkpoint { is_own, descriptor: Some(descriptor), subject, stored, .. } = checkpoint else { continue };
            let filter = descriptor.filter().and_then(|published| published.intersection(&scope.filter));
            let Some(filter) = filter.filter(|filter| log.filter().is_some_and(|ours| ours.overlaps(filter))) else {
                continue;
            };
            if is_own && descriptor.same_origin(log) {
                continue;
            }
            let Some(last) = format1::last_operation(state, &stored)? else { continue };
            logs.push(OtherLog {
                incarnation: descriptor.incarnation(),
                descriptor,
                is_own,
                scope: scope.clone(),
                filter,
                subject,
                through: last.through(),
                anchors: last.records().iter().rev().take(ANCHORS).copied().collect(),
                local: stored.commit.local,
                committed: stored.time,
            });
        }
    }
    Ok(logs)
}

/// The checkpoints of the subscriptions from which the subjects of `log` may have moved to this one. Another node
/// may still be replicating an unrelated author, so one with another source id needs a confirmation.
pub async fn predecessors(
    cx: &Context,
    subscription: &Subscription,
    scopes: &Scopes,
    log: &LogDescriptor,
    sink: &Sink,
) -> Result<Vec<OtherLog>, ApplyError> {
    let rivals = rivals(cx, subscription);
    let is_running = |author| author == subscription.author || rivals.iter().any(|rival| rival.author == author);
    let mut logs = Vec::new();
    for other in read(&cx.state, scopes, log, |node, author| node != cx.replication.me || !is_running(author)).await? {
        let may_be_related = other.is_own || other.has_source_id_of(log) || other.may_share_source_with(log);
        if may_be_related && other.is_held(sink).await? {
            logs.push(other);
        }
    }
    Ok(logs)
}
