//! Scans a destination stream to find which messages of an author's signed log it holds.
//!
//! The result goes into receipts. An audit runs when checkpoints and the stream's state no longer show what is stored.
//! It gets the source positions from `replica`, this node's copy of the log, whose oldest operations may have been
//! pruned.

use anyhow::Result;
use rhio_core::id::{LocalSeq, OpSeq};
use rhio_core::log::record::Position;
use rhio_core::ranges::Ranges;
use rhio_core::receipts::coverage::{Audit, MAX_RANGES, StoredRangeBuilder, has_losses};
use rhio_core::subject::Filter;
use rhio_messages_proto::identity::index::DestinationIndex;
use rhio_nats::read::{Content, ScannedMessage};
use rhio_nats::source::SourceStream;
use rhio_nats::state::StateStore;
use rhio_replication::logs::replica::LogReplica;

use crate::provenance::{find_by_position, position_in, source_position};

/// Reads the source position of a message that was replicated from this log's source stream.
pub fn position_reader(replica: &LogReplica) -> impl Fn(&ScannedMessage) -> Option<Position> + use<> {
    let author = replica.descriptor.author.to_string();
    let incarnation = replica.descriptor.incarnation();
    move |message| position_in(message, &author, &incarnation)
}

/// Compares the operations from `from.operation` up to `end` with the headers of the destination's messages after
/// sequence `from.local`. Returns the source sequences that are stored, and whether they are in the source's order.
///
/// A resync restores messages whose operations the replica has pruned. Those count by their headers alone, if they are
/// later than `since`: an earlier log may have used their sequences for other messages.
pub async fn run(
    state: &StateStore,
    replica: &LogReplica,
    stream: &SourceStream,
    filter: &Filter,
    from: Audit,
    end: OpSeq,
    since: u64,
) -> Result<(Ranges, bool)> {
    let mut stored = Ranges::default();
    let mut is_ordered = true;
    let Some(first) = state.find_by(&replica.subject, |operation| operation.seq().0 >= from.operation).await? else {
        return Ok((stored, true));
    };
    let operations = first.operations(state)?;
    // If the first operations to compare were pruned, `pruned_end` is the source position at which the rest begin.
    let oldest = operations.first().filter(|oldest| oldest.seq().0 > from.operation && oldest.seq() < end);
    let pruned_end = oldest.map(|oldest| match oldest.records().first() {
        Some(record) => (record.position.seq.0, record.position.time),
        None => (oldest.through().seq.0.saturating_add(1), oldest.through().time),
    });
    let is_pruned =
        |at: &Position| pruned_end.is_some_and(|(seq, time)| at.seq.0 < seq && at.time <= time && at.time > since);
    // This scan notes only the range of source timestamps in each block of messages.
    // Lookups load blocks as needed. They match by position alone, so all messages get the same tag (`|_| 0`).
    let mut index = DestinationIndex::default();
    let position_of = position_reader(replica);
    let mut previous = LocalSeq(0);
    let mut walk = stream.read_range(filter, from.local + 1..=stream.extent().last, Content::HeadersOnly);
    while let Some(message) = walk.next().await? {
        index.add_to_zone_map(LocalSeq(message.seq), source_position(&message));
        if let Some(position) = position_of(&message).filter(is_pruned) {
            is_ordered &= stored.bounds().is_none_or(|(_, last)| last <= position.seq.0);
            previous = LocalSeq(message.seq);
            stored.insert_one(position.seq.0);
            stored.keep_highest(MAX_RANGES);
        }
    }
    if index.newest().is_none() {
        return Ok((stored, true));
    }
    let mut commits = state.read(&replica.subject, first.seq).await?;
    let read = |first: LocalSeq, last: LocalSeq| stream.read_range(filter, first.0..=last.0, Content::HeadersOnly);
    let mut spans = StoredRangeBuilder::default();
    let mut next = OpSeq(from.operation);
    while let Some(commit) = commits.next().await? {
        for operation in commit.operations(state)? {
            // After recovery has rewound the checkpoint, the replica has some operations twice.
            if !(next..end).contains(&operation.seq()) {
                continue;
            }
            next = operation.seq().next();
            let mut records = Vec::new();
            for record in operation.records() {
                let local = find_by_position(&mut index, record.position, &read, |_| 0).await?.map(|it| it.local);
                is_ordered &= local.is_none_or(|local| std::mem::replace(&mut previous, local) <= local);
                records.push((record.position.seq.0, local.is_some()));
            }
            // A range also spans the unlisted sequences between stored records, unless the author reports losses.
            spans.add(&mut stored, operation.seq().0, has_losses(&operation), records);
            stored.keep_highest(MAX_RANGES);
        }
    }
    Ok((stored, is_ordered))
}
