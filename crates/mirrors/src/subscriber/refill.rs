//! Fills the mirror that has replaced a demoted stream from the local copy of that, so that only new messages cross the
//! link. It pushes a message only if the author has signed its digest.

use rhio_core::mirrors::StreamState;
use rhio_nats::mirror::contents::{self, Digest};
use rhio_nats::mirror::fence::Fence;
use rhio_nats::mirror::stream::{self, Description};
use rhio_replication::status::ErrorCode;
use tracing::info;

use super::feeder::Feeder;
use super::local_reader::LocalReader;
use super::{author, consumers, local};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::roles::{Phase, Record, Refill};

/// Can be repeated after a crash. Afterwards the copy starts at the first message that only this site has had.
pub async fn run(
    cx: &Context,
    mirror: &Mirror,
    refill: &Refill,
    source: &StreamState,
    feeder: &mut Feeder<'_>,
) -> Result<(), Error> {
    let _copying = cx.await_copy_slot(&mirror.status).await;
    let Some(kept) = local::find(cx, &refill.kept).await? else { return Ok(()) };
    let mut comparison = Comparison::new(refill.fence, source);
    let mut reader = LocalReader::open(cx, &refill.kept, &kept, feeder.sent()).await?;
    let mut from = 1;
    while from <= kept.state.last && !comparison.has_forked {
        let own = {
            let _permit = cx.listings.acquire().await;
            contents::digests(&cx.client, &refill.kept, from, kept.state.last).await?
        };
        let theirs = author::digests_unless_equal(cx, mirror, from, &own).await?;
        if theirs.state.created != source.created {
            return Err(Error::Restart("the source was restored or re-created meanwhile"));
        }
        for seq in comparison.add(&own.items, &theirs.items, theirs.through) {
            if seq > feeder.sent() && !push(seq, &mut reader, feeder).await? {
                comparison.fork_at(seq, &kept.state);
                break;
            }
            mirror.status.record_start_progress();
        }
        from = theirs.through + 1;
        if comparison.has_forked {
            comparison.fork_at(from, &kept.state);
        }
    }
    feeder.drain().await?;
    failpoint::hit("mirror-refilled");
    if comparison.first_own().is_some() {
        forget_shared(cx, mirror, refill).await?;
    }
    discard_shared(cx, mirror, &refill.kept, &kept, comparison.first_own()).await
}

/// After a crash, a trimmed copy could not show again that the source has lost what it once had.
async fn forget_shared(cx: &Context, mirror: &Mirror, refill: &Refill) -> Result<(), Error> {
    let Some(record) = cx.roles.named(&mirror.stream).await? else { return Ok(()) };
    let phase = Phase::Refilling(Refill { fence: Fence { shared: 0, ..refill.fence }, ..refill.clone() });
    Ok(cx.roles.set(Record { phase, ..Record::clone(&record) }).await?)
}

/// `false` if the mirror's `max_msg_size` refuses it, which only the session handles.
async fn push(seq: u64, reader: &mut LocalReader<'_>, feeder: &mut Feeder<'_>) -> Result<bool, Error> {
    while let Some(message) = reader.next().await? {
        if message.position.seq.0 == seq {
            let size = (message.parts.headers.len() + message.parts.payload.len()) as u64;
            if feeder.local.limit("max_msg_size").is_some_and(|max| size > max) {
                return Ok(false);
            }
            return feeder.push(&message).await.map(|()| true);
        }
    }
    Err(Error::failed(ErrorCode::StreamChanged, format!("message {seq} has left the local copy")))
}

/// A copy with consumers stays whole, because those may not have read it.
async fn discard_shared(
    cx: &Context,
    mirror: &Mirror,
    name: &str,
    kept: &Description,
    first_own: Option<u64>,
) -> Result<(), Error> {
    let has_consumers = consumers::has_durable(cx, name).await?;
    cx.require_lease()?;
    match first_own {
        None if !has_consumers => return Ok(stream::delete(&cx.client, name).await?),
        Some(first) if !has_consumers => stream::purge_before(&cx.client, name, first).await?,
        _ => {}
    }
    info!(
        parent: mirror.status.span(),
        code = "mirror_kept",
        kept = name,
        first_own,
        last = kept.state.last,
        "kept what only this site had of the stream; delete it once you no longer need it"
    );
    Ok(())
}

/// Follows the copy and the source for as long as the copy has each of the source's messages.
struct Comparison {
    /// The source has had every message up to this sequence, although it may have removed some since.
    shared: u64,
    /// The copy's first message that the source lacks, and the first one after `shared`.
    first_unmatched: Option<u64>,
    first_unshared: Option<u64>,
    has_forked: bool,
}

impl Comparison {
    fn new(fence: Fence, source: &StreamState) -> Self {
        let is_same_stream = source.created <= fence.since && source.last >= fence.shared;
        let shared = if is_same_stream { fence.shared } else { 0 };
        Self { shared, first_unmatched: None, first_unshared: None, has_forked: false }
    }

    /// Compares one page of each up to `through`. Returns the sequences that the mirror can take from the copy.
    fn add(&mut self, own: &[Digest], theirs: &[Digest], through: u64) -> Vec<u64> {
        let mut matched = Vec::new();
        let mut theirs = theirs.iter().peekable();
        for digest in own.iter().filter(|digest| digest.seq <= through) {
            match theirs.next_if(|other| other.seq <= digest.seq) {
                Some(other) if other == digest && !self.has_forked => matched.push(digest.seq),
                Some(other) => {
                    self.has_forked = true;
                    if other.seq == digest.seq && other != digest && digest.seq <= self.shared {
                        self.shared = 0;
                    }
                    self.lacks(digest.seq);
                }
                None => self.lacks(digest.seq),
            }
        }
        self.has_forked |= theirs.next().is_some();
        matched
    }

    /// Nothing from this sequence on is compared.
    fn fork_at(&mut self, seq: u64, kept: &StreamState) {
        self.has_forked = true;
        for unknown in [seq, seq.max(self.shared + 1)].into_iter().filter(|seq| *seq <= kept.last) {
            self.lacks(unknown);
        }
    }

    fn lacks(&mut self, seq: u64) {
        let earliest = |first: Option<u64>| Some(first.map_or(seq, |first| first.min(seq)));
        self.first_unmatched = earliest(self.first_unmatched);
        if seq > self.shared {
            self.first_unshared = earliest(self.first_unshared);
        }
    }

    /// The first sequence at which the copy may have a message that the source has never had.
    fn first_own(&self) -> Option<u64> {
        if self.shared == 0 { self.first_unmatched } else { self.first_unshared }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A message's content is its sequence's tens.
    fn page(messages: &[u64]) -> Vec<Digest> {
        messages.iter().map(|it| Digest { seq: it % 10, time: it / 10, hash: [0; 2] }).collect()
    }

    #[test]
    fn the_copy_keeps_what_the_source_has_never_had() {
        for (shared, own, theirs, matched, first_own) in [
            (3, &[1, 2, 3][..], &[1, 2, 3][..], &[1, 2, 3][..], None),
            (3, &[1, 2, 3], &[3], &[3], None),
            (0, &[1, 2, 3], &[3], &[3], Some(1)),
            (0, &[1, 2, 3, 4], &[1, 2, 13], &[1, 2], Some(3)),
            (2, &[1, 2, 13], &[2, 3], &[2], Some(3)),
            (3, &[1, 2, 3], &[2, 13], &[2], Some(1)),
            (4, &[1, 3, 4], &[1, 2, 3, 4], &[1], None),
        ] {
            let source = StreamState { last: 9, ..StreamState::default() };
            let mut comparison = Comparison::new(Fence { shared, ..Fence::default() }, &source);
            let found = comparison.add(&page(own), &page(theirs), 9);
            assert_eq!((&found[..], comparison.first_own()), (matched, first_own), "{own:?} {theirs:?}");
        }
    }
}
