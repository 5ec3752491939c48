//! Gathers the evidence from which [`rhio_messages_proto::identity`] recognises a stream with another `Created` time.

use bytes::Bytes;
use rhio_core::headers;
use rhio_core::id::{LocalSeq, PublicKey, SourceSeq};
use rhio_core::log::record::Position;
use rhio_messages_proto::identity::destination::DestinationEvidence;
use rhio_messages_proto::identity::source::{ListedInLog, SourceEvidence, precedes};

use super::store::{Stored, StoredLog, logs_of, source};
use crate::broken::Broken;
use crate::exec::Cx;
use crate::model::history::is_replica;
use crate::model::site::alias_subject;
use crate::model::stream::Message;
use crate::nats::{Info, Lost, Nats, Request, Response, Which};

/// Other scenarios make no requests for this, so that their seeds keep their runs.
fn has_restores(cx: &Cx) -> bool {
    cx.with(|w| w.config.faults.mean_restore > 0)
}

async fn stored_alias(nats: &Nats, role: &str, created: u64) -> Result<Option<u64>, Lost> {
    let aliases = nats.state(Some(alias_subject(role, created))).await?;
    Ok(aliases.first().and_then(|alias| alias.payload.first_chunk().copied()).map(u64::from_be_bytes))
}

/// The stored id of the stream with this `Created` time; else the one that `decide` finds, from both streams' messages.
async fn resolve(
    cx: &Cx,
    nats: &Nats,
    role: &str,
    created: u64,
    decide: impl FnOnce(&[Message], &[Message], Info) -> Option<u64>,
) -> Result<u64, Lost> {
    if !has_restores(cx) {
        return Ok(created);
    }
    if let Some(id) = stored_alias(nats, role, created).await? {
        return Ok(id);
    }
    let state = nats.state(None).await?;
    let all = Request::Read { which: Which::Data, from: 0, max: usize::MAX, subject: None };
    let Response::Messages(data, info) = nats.call(all).await? else { return Err(Lost) };
    if info.created != created {
        return Err(Lost);
    }
    let id = decide(&state, &data, info).unwrap_or(created);
    cx.note(|| format!("the {role} created at {created} has id {id}"));
    let stored = nats.put(&alias_subject(role, created), Bytes::copy_from_slice(&id.to_be_bytes()), Some(0)).await?;
    stored.map(|_| id).ok_or(Lost)
}

/// The id of an author's stream.
pub async fn source_id(cx: &Cx, nats: &Nats, author: PublicKey, created: u64) -> Result<u64, Lost> {
    let is_skipped = cx.with(|w| w.config.broken == Some(Broken::SkipIdentity));
    let decide = |state: &[Message], data: &[Message], info| {
        let mut logs = logs_of(state, author);
        logs.retain(|log| !log.commits.is_empty() && !is_skipped);
        logs.sort_by_key(|log| log.descriptor.epoch);
        let is_same = |(index, log): &(usize, &StoredLog)| compare(log, *index == 0, data, info).is_same_stream();
        let known = logs.iter().rev().enumerate().find(is_same).map(|(_, log)| source(&log.descriptor).created);
        // Limit of the model: where a power cut can take the author's logs, the world supplies the id. The daemon asks its
        // subscribers, which also recognise the messages by content. The tests in `dev/e2e/tests/messages/streams/identity.rs` cover that.
        cx.with(|w| {
            let stream = &mut w.sites[cx.node].data;
            if w.config.faults.mean_cut == 0 || is_skipped || stream.created != created {
                return known;
            }
            stream.published_as = known.or(stream.published_as).or(Some(created));
            stream.published_as
        })
    };
    resolve(cx, nats, "source", created, decide).await
}

/// The same, once the author has determined it. Until then no record counts as gone.
pub async fn known_source_id(cx: &Cx, nats: &Nats, created: u64) -> Result<u64, Lost> {
    if has_restores(cx) { stored_alias(nats, "source", created).await?.ok_or(Lost) } else { Ok(created) }
}

fn compare(log: &StoredLog, is_latest: bool, data: &[Message], info: Info) -> SourceEvidence {
    let operations = log.operations();
    let listed: Vec<Position> = operations.values().flat_map(|op| op.records()).map(|entry| entry.position).collect();
    let (oldest, tail) = (listed[0], listed[listed.len() - 1]);
    let is_pruned = operations.values().next().is_some_and(|first| first.seq().0 > 0);
    let published = |m: &&Message| !is_replica(m) && source(&log.descriptor).filter.matches(m.subject.as_bytes());
    let positions = data.iter().filter(published).map(|m| Position { seq: SourceSeq(m.seq), time: m.time });
    let listing = |message: Position| match listed.contains(&message) {
        true => ListedInLog::Listed,
        false if is_pruned && message.seq < oldest.seq => ListedInLog::Pruned,
        false => ListedInLog::Unlisted,
    };
    let samples = positions.filter(|message| precedes(*message, tail)).map(listing).collect();
    let (first, last) = (SourceSeq(info.first), SourceSeq(info.last));
    SourceEvidence { tail, is_latest, first, last, samples, has_returned: false }
}

/// The id under which a subscriber stores its checkpoints.
pub async fn destination_id(cx: &Cx, nats: &Nats, author: PublicKey, created: u64) -> Result<u64, Lost> {
    let decide = |state: &[Message], data: &[Message], info: Info| {
        let last = state.iter().rfind(|message| message.subject.starts_with(&format!("ops.{author}.")))?;
        let checkpoint = Stored::read(last).committed().cursor.local;
        let at_checkpoint = data.iter().find(|message| message.seq == checkpoint.0);
        let evidence = DestinationEvidence {
            checkpoint,
            committed: last.time,
            is_authors: at_checkpoint.map(|message| message.header(headers::PUBLIC_KEY) == Some(&author.to_string())),
            oldest: data.first().map(|message| (LocalSeq(message.seq), message.time)),
            first_ever: LocalSeq(1),
            last: LocalSeq(info.last),
        };
        last.subject.rsplit('.').next()?.parse().ok().filter(|_| evidence.is_same_stream())
    };
    resolve(cx, nats, "destination", created, decide).await
}
