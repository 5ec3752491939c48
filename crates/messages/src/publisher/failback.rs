//! Publishes the messages that a failback has returned. It runs before a publication starts to sign.
//!
//! A returned message carries this node's own key. It is signed at its position in the earlier incarnation of the
//! stream, from its `X-Rhio-Source` header, so that subscribers who have it skip it. Those positions do not continue
//! the present stream's, so returned messages get closed logs of their own, ahead of the live log.

use rhio_core::id::{PublicKey, SourceSeq};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::{LogDescriptor, Source};
use rhio_core::log::record::Position;
use rhio_core::log::start::next_epoch;
use rhio_core::log::tail::Tail;
use rhio_messages_proto::identity::source::precedes;
use rhio_messages_proto::publisher::signer::Signer;
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::sink::forwarded::restore;
use rhio_nats::source::{SourceError, SourceStream};
use rhio_replication::runtime::clock::{now_micros, now_millis};
use tracing::info;

use super::error::PublishError;
use super::identity::{self, KnownLog, StreamHead};
use crate::provenance::{is_from, source_header};
use crate::publication::lineage::{Lineage, Returned};
use crate::{Context, Publication, records};

/// The maximum number of earlier stream incarnations whose returned messages are published.
const MAX_INCARNATIONS: usize = 8;
/// The maximum number of logs for one incarnation. Each reuse of its sequences needs another.
const MAX_LOGS: usize = 3;

/// Finds the returned messages in a stream, and signs those that none of `logs` lists. `logs` are latest first, and a
/// log's `through` is the position of its last message. Fails while a mirror is still copying them.
pub(super) async fn prepare(
    cx: &Context,
    publication: &Publication,
    source: &SourceStream,
    logs: &[KnownLog],
) -> Result<Lineage, PublishError> {
    let mut lineage = Lineage { created: source.created(), id: source.id(), returned: Vec::new() };
    // A work-queue or interest stream would never drop them, because only the live log acknowledges messages.
    let Some(oldest) = source.oldest().filter(|_| !source.is_queue()) else { return Ok(lineage) };
    let subject = records::returned(&publication.stream, source.id(), &publication.filter);
    let (handle, known) = cx.state.record::<Vec<Returned>>(&subject).await?;
    lineage.returned = known.unwrap_or_default();

    let mut logs = logs.to_vec();
    logs.retain(|log| log.descriptor.filter() == Some(&publication.filter));
    // Skip the scan if the latest log is of this stream, and the stream simply continues it. There are two cases:
    // - The log's last message has expired, even the oldest remaining one is newer, and no returned ones are recorded.
    // - The log's last message is still at its sequence with its timestamp, so the stream was not rolled back.
    if let Some(latest) = logs.first().filter(|log| log.stream_id() == source.id())
        && (latest.through.seq < source.range().0 && oldest > latest.through.time && lineage.returned.is_empty()
            || source.time_of(latest.through.seq).await? == Some(latest.through.time))
    {
        return Ok(lineage);
    }
    let has_returned = StreamHead::read(source, &publication.filter, cx.me).await?.has_returned;
    if has_returned && source.mirror_lag() > 0 {
        let reason = "waiting for the mirror to finish copying this node's messages back".to_owned();
        return Err(SourceError::Interrupted(reason).into());
    }
    // Messages were copied in if they are older than the stream itself, or than the tail of an earlier stream's log.
    let predates = |log: &KnownLog| log.stream_id() != source.id() && oldest < log.through.time;
    let is_copy = has_returned || oldest < source.created() || logs.iter().any(predates);
    if !is_copy && lineage.returned.is_empty() {
        return Ok(lineage);
    }

    let mut backfill = Backfill { cx, publication, source, logs };
    let mut found = Vec::new();
    for (returned, is_listed) in backfill.scan().await? {
        if is_listed || backfill.sign(&returned).await? {
            found.push(returned);
        }
    }
    if found != lineage.returned {
        cx.state.write_record(handle, &found).await?;
    }
    Ok(Lineage { returned: found, ..lineage })
}

/// The stream incarnation and position in a message's headers, if it carries this node's key.
fn origin<'a>(message: &'a ScannedMessage, me: &str) -> Option<(&'a [u8], Position)> {
    source_header(message).filter(|_| is_from(message, me))
}

/// Whether a KV value or an object's metadata (`$O.*.M`), written at the other site during the failover, was replaced
/// by a returned one. It must not be published, because it would arrive after the newer value.
pub(super) async fn is_superseded(source: &SourceStream, subject: &[u8], me: PublicKey) -> Result<bool, SourceError> {
    let Ok(subject) = std::str::from_utf8(subject) else { return Ok(false) };
    let is_key = subject.starts_with("$KV.") || subject.starts_with("$O.") && subject.split('.').nth(2) == Some("M");
    Ok(is_key && source.is_last_from(subject, me).await?)
}

struct Backfill<'a> {
    cx: &'a Context,
    publication: &'a Publication,
    source: &'a SourceStream,
    logs: Vec<KnownLog>,
}

struct BackfillLog {
    signer: Signer,
    /// The state stream sequence of the log's last append.
    state_seq: u64,
    last: Position,
}

impl Backfill<'_> {
    /// The tail of each log that may list these messages. A log lists those at or before its tail (`precedes`).
    fn tails(&self, returned: &Returned) -> Vec<Position> {
        self.logs.iter().filter(|log| returned.is_in(&log.descriptor)).map(|log| log.through).collect()
    }

    /// Scans the stream's headers. Returns the returned messages by incarnation, and whether the logs list them all.
    async fn scan(&self) -> Result<Vec<(Returned, bool)>, PublishError> {
        let me = self.cx.me.to_string();
        // For each incarnation: its messages, its logs' tails, its first position, and whether all are listed.
        let mut incarnations: Vec<(Returned, Vec<Position>, Position, bool)> = Vec::new();
        let mut walk =
            self.source.read_range(&self.publication.filter, 1..=self.source.range().1.0, Content::HeadersOnly);
        while let Some(message) = walk.next().await.map_err(SourceError::from)? {
            let Some((incarnation, position)) = origin(&message, &me) else { continue };
            if incarnations.len() < MAX_INCARNATIONS
                && !incarnations.iter().any(|(known, ..)| known.incarnation.as_bytes() == incarnation)
            {
                let incarnation = String::from_utf8_lossy(incarnation).into_owned();
                let returned = Returned { incarnation, from: position.seq.0, first: message.seq, last: message.seq };
                let tails = self.tails(&returned);
                incarnations.push((returned, tails, position, true));
            }
            if let Some((known, tails, _, is_listed)) =
                incarnations.iter_mut().find(|(known, ..)| known.incarnation.as_bytes() == incarnation)
            {
                (known.from, known.last) = (known.from.min(position.seq.0), message.seq);
                *is_listed &= tails.iter().any(|tail| precedes(position, *tail));
            }
        }
        drop(walk);
        let mut found = Vec::new();
        for (returned, _, first, is_listed) in incarnations {
            // A message whose original is still here came back through a replication loop, not a failback. `first` is
            // the first message's original position, and `returned.first` its sequence here. An original precedes its
            // copy, so it is gone if its sequence is not lower, or if that sequence no longer has its timestamp.
            if first.seq.0 >= returned.first || self.source.time_of(first.seq).await? != Some(first.time) {
                found.push((returned, is_listed));
            }
        }
        Ok(found)
    }

    /// Signs the messages of one incarnation that no log lists. Returns whether any log covers them now.
    async fn sign(&mut self, returned: &Returned) -> Result<bool, PublishError> {
        let me = self.cx.me.to_string();
        let tails = self.tails(returned);
        let id = self.stream_id(returned).await;
        let mut walk =
            self.source.read_range(&self.publication.filter, returned.first..=returned.last, Content::WithPayloads);
        let mut signing = None::<BackfillLog>;
        let mut started_logs = 0;
        let mut count = 0_u64;
        while let Some(message) = walk.next().await.map_err(SourceError::from)? {
            let is_unlisted = |(incarnation, position): (&[u8], Position)| {
                incarnation == returned.incarnation.as_bytes() && !tails.iter().any(|tail| precedes(position, *tail))
            };
            let unlisted = origin(&message, &me).filter(|origin| is_unlisted(*origin));
            let Some(record) = unlisted.and_then(|_| restore(&message, &message.subject, &returned.incarnation)) else {
                continue;
            };
            let position = record.position;
            // Sequences in a log must rise. A later timestamp shows a reused sequence, which needs a new log.
            if let Some(log) = signing.as_mut().filter(|log| position.seq <= log.last.seq) {
                if position.time <= log.last.time || started_logs == MAX_LOGS {
                    continue;
                }
                self.flush(log).await?;
                signing = None;
            }
            let log = match &mut signing {
                Some(log) => log,
                None => {
                    started_logs += 1;
                    signing.insert(self.start_log(id).await?)
                }
            };
            log.signer.deliver(record);
            (log.last, count) = (position, count + 1);
            if !log.signer.has_capacity() {
                self.flush(log).await?;
            }
        }
        if let Some(log) = &mut signing {
            self.flush(log).await?;
            info!(
                parent: self.publication.status.span(),
                code = "failback_published",
                messages = count,
                "published messages that a failback copied back into the source stream"
            );
        }
        Ok(count > 0 || !tails.is_empty())
    }

    /// The id that the earlier stream had, if this node or a subscriber remembers it. With it, a subscriber's checkpoint
    /// applies to the new log. The present stream's id cannot be used: the live log's messages would count as delivered.
    async fn stream_id(&self, returned: &Returned) -> u64 {
        let find = |logs: &[KnownLog]| {
            logs.iter().find(|log| log.descriptor.incarnation() == returned.incarnation).map(KnownLog::stream_id)
        };
        let id = match find(&self.logs) {
            None => find(&identity::subscribers_logs(self.cx, self.publication).await),
            known => known,
        };
        id.filter(|id| *id != self.source.id()).unwrap_or_else(|| returned.substitute_id())
    }

    async fn start_log(&self, id: u64) -> Result<BackfillLog, PublishError> {
        let Self { cx, publication, .. } = self;
        let latest = cx.state.descriptors(cx.me).await?.last().map(|log| log.epoch);
        let about = Source { stream: publication.stream.clone(), created: id, filter: publication.filter.clone() };
        let descriptor = LogDescriptor::messages(cx.me, next_epoch(now_millis(), latest), about);
        cx.state.put_descriptor(&descriptor).await?;
        let last = Position { seq: SourceSeq(0), time: 0 };
        Ok(BackfillLog { signer: Signer::new(cx.key.clone(), descriptor, Tail::default(), last), state_seq: 0, last })
    }

    async fn flush(&self, log: &mut BackfillLog) -> Result<(), PublishError> {
        let state = &self.cx.state;
        let subject = state.own_subject(log.signer.log());
        while let Some(operation) = log.signer.sign_batch(now_micros()) {
            let commit = Commit::own(operation.raw().clone());
            log.state_seq = state.append_own(log.signer.descriptor(), &subject, &commit, log.state_seq).await?;
            log.signer.appended();
            failpoint::hit("returned-signed");
        }
        Ok(())
    }
}
