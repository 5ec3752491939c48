//! Compares a mirror's messages with its source's, by timestamp and digest.

use std::collections::BTreeMap;

use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::history::{Evidence, History};
use rhio_core::ranges::Ranges;
use rhio_nats::mirror::contents::{self, Digest};
use rhio_nats::mirror::stream::Description;
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::runtime::progress::Progress;

use super::{author, local};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::settings;

#[derive(Debug, Default)]
pub struct Found {
    pub compared: u64,
    pub missing: Ranges,
    pub extra: Ranges,
    pub altered: Ranges,
    /// Messages that have expired here, and are about to at the source.
    pub expired: u64,
}

/// Compares the sequences up to `last`. As for removals, each part of the mirror is read before that of the source.
pub async fn run(cx: &Context, mirror: &Mirror, last: u64, progress: &Progress) -> Result<Found, Error> {
    let local = local::describe(cx, &mirror.stream).await?;
    let mut found = Found::default();
    let mut created = None;
    let mut from = 1;
    while from <= last {
        let own = {
            let _permit = cx.listings.acquire().await;
            contents::digests(&cx.client, &mirror.stream, from, last).await?
        };
        let theirs = author::digests(cx, mirror, from, own.through).await?;
        if *created.get_or_insert(theirs.state.created) != theirs.state.created {
            return Err(Error::Restart("the source was restored or re-created meanwhile"));
        }
        let is_compared = |digest: &&Digest| (from..=theirs.through).contains(&digest.seq);
        let mut unmatched: BTreeMap<u64, &Digest> =
            own.items.iter().filter(is_compared).map(|it| (it.seq, it)).collect();
        let before = found.compared;
        for digest in theirs.items.iter().filter(is_compared) {
            found.compared += 1;
            match unmatched.remove(&digest.seq) {
                Some(own) if own == digest => {}
                Some(_) => found.altered.insert_one(digest.seq),
                None if has_expired(digest, &local, &own.state) => found.expired += 1,
                None => found.missing.insert_one(digest.seq),
            }
        }
        unmatched.into_keys().for_each(|seq| found.extra.insert_one(seq));
        progress.add(found.compared - before);
        from = theirs.through + 1;
    }
    Ok(found)
}

/// Whether the mirror's `max_age` has removed this message.
fn has_expired(digest: &Digest, local: &Description, state: &StreamState) -> bool {
    let now = now_nanos();
    digest.seq <= state.last
        && settings::retention(local).max_age.is_some_and(|age| digest.time.saturating_add(age) <= now)
}

/// Why a mirror has to be replaced, if it has to.
pub async fn find_damage(cx: &Context, mirror: &Mirror, last: u64) -> Result<Option<String>, Error> {
    let found = run(cx, mirror, last, &Progress::default()).await?;
    let first = found.missing.union(&found.altered).bounds();
    Ok(first.map(|(seq, _)| format!("the mirror lacks the source's message {seq}")))
}

/// Whether the source continues what the mirror holds.
pub async fn judge_history(
    cx: &Context,
    mirror: &Mirror,
    local: &Description,
    source: &Description,
) -> Result<History, Error> {
    if local.state.last == 0 {
        return Ok(History::Unrelated);
    }
    let theirs = author::anchor(cx, mirror, local.state.last).await?;
    if theirs.state.created != source.state.created {
        return Err(Error::Restart("the source has changed"));
    }
    let anchor = theirs.position();
    let last_up_to = |seq| contents::last_up_to(&cx.client, &mirror.stream, seq);
    let newest = last_up_to(local.state.last).await?;
    let at_anchor = match anchor {
        Some(anchor) => last_up_to(anchor.seq.0).await?.filter(|own| own.seq == anchor.seq),
        None => None,
    };
    Ok(Evidence { source: theirs.state, mirror: local.state, anchor, at_anchor, newest }.judge())
}
