//! Recognises a source stream whose `Created` time has changed, as after a restore, so that its signed log can continue.
//!
//! A stream is identified by the first `Created` time under which it was published. When a publication starts, samples
//! of the stream are compared with this node's logs. On a match, an *alias* from the new time to the id is stored.
//! Otherwise another node's alias counts, so that the authors of one stream agree on its id.

use std::cmp::Reverse;

use rhio_core::headers;
use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_core::subject::Filter;
use rhio_messages_proto::identity::source::{ListedInLog, SourceEvidence, fits_before, precedes};
use rhio_nats::read::Content;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_replication::runtime::clock::now_nanos;
use tracing::info;

use super::error::PublishError;
use super::lost_logs;
use super::recovery::own_end;
use crate::records::{self, Alias};
use crate::{Context, Publication};

/// The maximum number of logs that a stream is compared with, latest first.
const MAX_LOGS: usize = 32;
/// The number of messages that are read from the start of a stream.
const HEAD_LEN: usize = 1024;
/// How many of those are looked up in a log.
const SAMPLES: usize = 8;

/// A log of this node that is not empty.
#[derive(Clone, Debug)]
pub(super) struct KnownLog {
    pub descriptor: LogDescriptor,
    /// The last message that it lists.
    pub through: Position,
}

impl KnownLog {
    pub fn stream_id(&self) -> u64 {
        self.descriptor.source().map_or(0, |source| source.created)
    }
}

/// The first messages of a stream under a filter. Only their headers are read.
#[derive(Debug, Default)]
pub(super) struct StreamHead {
    /// A sample of those that were published locally.
    local: Vec<Position>,
    /// Whether any carries this node's own key, so that it was copied back from a subscriber.
    pub has_returned: bool,
}

impl StreamHead {
    pub async fn read(source: &SourceStream, filter: &Filter, me: PublicKey) -> Result<Self, SourceError> {
        let mut head = Self::default();
        let me = me.to_string();
        let mut walk = source.read_range(filter, 1..=source.range().1.0, Content::HeadersOnly);
        for _ in 0..HEAD_LEN {
            let Some(message) = walk.next().await? else { break };
            match headers::get(&message.headers, headers::PUBLIC_KEY) {
                Some(author) => head.has_returned |= author == me.as_bytes(),
                None if head.local.len() < SAMPLES => head.local.push(message.position()),
                None => {}
            }
        }
        Ok(head)
    }
}

/// This node's logs of streams with this name, latest first.
pub(super) async fn own_logs(cx: &Context, stream: &str) -> Result<Vec<KnownLog>, PublishError> {
    let mut logs = Vec::new();
    for descriptor in cx.state.stream_logs(cx.me, stream).await?.into_iter().rev() {
        if let Some((tail, _)) = own_end(cx, &descriptor).await? {
            logs.push(KnownLog { descriptor, through: tail.through });
        }
    }
    Ok(logs)
}

/// The logs of the publication's stream that its subscribers have, latest first.
pub(super) async fn subscribers_logs(cx: &Context, publication: &Publication) -> Vec<KnownLog> {
    let mut logs = Vec::new();
    for state in lost_logs::query_subscribers(cx, publication, lost_logs::RECOVERY_TIMEOUT).await {
        let is_ours = state.descriptor.source().is_some_and(|source| source.stream == publication.stream);
        if is_ours && state.descriptor.author == cx.me && state.head.is_some() {
            logs.push(KnownLog { descriptor: state.descriptor, through: state.through });
        }
    }
    logs.sort_by_key(|log| Reverse((log.descriptor.epoch, log.through)));
    logs.dedup_by(|shorter, longer| shorter.descriptor == longer.descriptor);
    logs
}

/// Gives the stream the id under which `logs`, this node's [own](own_logs), know it, or else another node's.
pub(super) async fn resolve(
    cx: &Context,
    publication: &Publication,
    source: SourceStream,
    logs: &[KnownLog],
) -> Result<SourceStream, PublishError> {
    let created = source.created();
    let subject = records::source_alias(&publication.stream, created);
    let (handle, alias) = cx.state.record::<Alias>(&subject).await?;
    if let Some(alias) = alias {
        return Ok(source.with_id(alias.id));
    }
    // Messages that predate their stream were restored, perhaps without the state stream.
    let is_restored = logs.is_empty() && source.oldest().is_some_and(|oldest| oldest < created);
    let remote = if is_restored { subscribers_logs(cx, publication).await } else { Vec::new() };
    let logs = if is_restored { &remote } else { logs };
    if logs.iter().any(|log| log.stream_id() == created) {
        return Ok(source);
    }
    for (index, log) in logs.iter().take(MAX_LOGS).enumerate() {
        if compare(cx, &source, log, index == 0).await?.is_same_stream() {
            let alias = Alias { id: log.stream_id(), since: now_nanos() }.store(&cx.state, &subject, handle).await?;
            info!(
                parent: publication.status.span(),
                code = "source_stream_recognized",
                "source stream has a new creation time, but its content matches the signed log; resuming"
            );
            return Ok(source.with_id(alias.id));
        }
    }
    match cx.state.inherited_record::<Alias>(&subject).await? {
        Some(alias) => Ok(source.with_id(alias.store(&cx.state, &subject, handle).await?.id)),
        None => Ok(source),
    }
}

/// Collects evidence of whether `log` was made from this stream. It suffices that the stream holds the log's last or
/// oldest message, with the same sequence and time. Otherwise the stream's first messages are looked up in the log. An
/// unlisted one speaks against a match, unless that part of the log is `Pruned`, or a newer value on its subject may
/// have `Replaced` it before it was signed.
async fn compare(
    cx: &Context,
    source: &SourceStream,
    log: &KnownLog,
    is_latest: bool,
) -> Result<SourceEvidence, PublishError> {
    let (first, last) = source.range();
    let tail = log.through;
    let mut evidence = SourceEvidence { tail, is_latest, first, last, samples: Vec::new(), has_returned: false };
    let subject = cx.state.own_subject(log.descriptor.id());
    let oldest = cx.state.first(&subject, 1).await?.map(|stored| stored.operations(&cx.state)).transpose()?;
    let oldest = oldest.and_then(|operations| operations.into_iter().next());
    for listed in [tail].into_iter().chain(oldest.as_ref().map(Operation::first)) {
        if (first..=last).contains(&listed.seq) && source.time_of(listed.seq).await? == Some(listed.time) {
            evidence.samples.push(ListedInLog::Listed);
            return Ok(evidence);
        }
    }
    let Some(filter) = log.descriptor.filter() else { return Ok(evidence) };
    let head = StreamHead::read(source, filter, cx.me).await?;
    evidence.has_returned = head.has_returned;
    for message in head.local.into_iter().filter(|message| precedes(*message, tail)) {
        if oldest.as_ref().is_none_or(|oldest| oldest.seq().0 > 0 && message.seq < oldest.first().seq) {
            evidence.samples.push(ListedInLog::Pruned);
            continue;
        }
        let found = cx.state.find_by(&subject, |operation| operation.through().seq >= message.seq).await?;
        let operations = found.map(|stored| stored.operations(&cx.state)).transpose()?.unwrap_or_default();
        let mut listed = operations.iter().flat_map(Operation::records).map(|entry| entry.position);
        evidence.samples.push(match listed.find(|next| next.seq >= message.seq) {
            Some(next) if next == message => ListedInLog::Listed,
            Some(next) if source.info().replaces && fits_before(message, next, log.stream_id()) => {
                ListedInLog::Replaced
            }
            _ => ListedInLog::Unlisted,
        });
    }
    Ok(evidence)
}
