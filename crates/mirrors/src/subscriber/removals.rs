//! Compares the sequences in a mirror with those in its source, and removes the messages that the source no longer has.
//!
//! Each part of the mirror is listed before the same part of the source. So a message that only the source lists is really
//! missing, and one that only the mirror lists is really removed, however busy both are.

use std::sync::atomic::Ordering;
use std::time::Duration;

use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::removals::Removal;
use rhio_core::ranges::Ranges;
use rhio_nats::mirror::contents;
use rhio_nats::mirror::stream::{self, Description};
use rhio_nats::state::subject::StateSubject;
use rhio_replication::runtime::clock::{now_millis, now_nanos};
use rhio_replication::status::text::counted;
use rhio_replication::status::{Diagnostic, EntryStatus, ErrorCode};

use super::session::Session;
use super::{author, local};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::{Mirror, Topic};
use crate::settings;

/// The most ranges of each kind of difference. The next comparison finds the rest.
const MAX_RANGES: usize = 100_000;
/// How long a removal waits for the messages that may replace the removed ones.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// The time by which the two sites' timers for message TTLs may differ.
const TTL_DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct Differences {
    /// What only the source has.
    pub missing: Ranges,
    /// What only the mirror has.
    pub extra: Ranges,
    /// The source's state at the last page.
    pub source: StreamState,
}

/// The source's messages from some sequence up to `through`, all of which fit into the mirror.
pub struct Room {
    pub present: Ranges,
    pub through: u64,
}

/// Compares the sequences up to `last`, with a source that has had this state.
pub async fn compare(cx: &Context, mirror: &Mirror, source: StreamState, last: u64) -> Result<Differences, Error> {
    let mut found = Differences { source, ..Differences::default() };
    let mut from = 1;
    while from <= last {
        let own = list(cx, mirror, from).await?;
        let (theirs, _) = author::sequences(cx, mirror, from).await?;
        if theirs.state.created != source.created || theirs.state.last.min(own.state.last) < last {
            return Err(Error::Restart("the source or the mirror has lost messages"));
        }
        let end = own.through.min(theirs.through).min(last);
        found.missing = found.missing.union(&theirs.items.minus(&own.items).within(from..end + 1));
        found.extra = found.extra.union(&own.items.minus(&theirs.items).within(from..end + 1));
        found.missing.keep_lowest(MAX_RANGES);
        found.extra.keep_lowest(MAX_RANGES);
        found.source = theirs.state;
        from = end + 1;
    }
    Ok(found)
}

/// The missing messages, without the oldest ones if those are expiring at both sites.
pub fn unexplained_missing(found: &Differences, local: &Description) -> Ranges {
    if settings::retention(local).has_expired_first(&found.source, &local.state, now_nanos()) {
        found.missing.within(local.state.first..u64::MAX)
    } else {
        found.missing.clone()
    }
}

async fn list(cx: &Context, mirror: &Mirror, from: u64) -> Result<contents::Page<Ranges>, Error> {
    let _permit = cx.listings.acquire().await;
    Ok(contents::sequences(&cx.client, &mirror.stream, from).await?)
}

/// Those of these sequences that the mirror has now.
pub async fn still_present(cx: &Context, mirror: &Mirror, seqs: &Ranges) -> Result<Ranges, Error> {
    let mut present = Ranges::default();
    let mut rest = seqs.clone();
    while let Some((from, _)) = rest.bounds() {
        let page = list(cx, mirror, from).await?;
        present = present.union(&page.items.intersection(&rest));
        if page.through >= page.state.last {
            break;
        }
        rest = rest.within(page.through + 1..u64::MAX);
    }
    Ok(present)
}

/// Removes what only the mirror has. Returns whether none of it is left.
pub async fn apply(session: &Session<'_>, found: &Differences) -> Result<bool, Error> {
    let Session { cx, mirror, .. } = session;
    let source = Description { state: found.source, ..session.report().description() };
    let mut extra = found.extra.clone();
    if !extra.is_empty() && !source.is_queue() {
        // A key must not be absent because its old value is removed before the new one arrives.
        if !session.reaches(CATCH_UP_TIMEOUT, |coverage| coverage.caught_up >= found.source.last).await {
            return Ok(false);
        }
        if source.config.get("allow_msg_ttl").is_some_and(|is_allowed| *is_allowed == true) {
            tokio::time::sleep(TTL_DELAY).await;
        }
        extra = still_present(cx, mirror, &extra).await?;
    }
    if extra.is_empty() {
        return release(cx, mirror).await.map(|()| true);
    }
    let first_kept = if source.state.messages == 0 { source.state.last + 1 } else { source.state.first };
    let oldest = extra.within(0..first_kept);
    let single = extra.within(first_kept..u64::MAX);
    let local = local::describe(cx, &mirror.stream).await?;
    let unexplained = if is_by_limits(session, &source, &local, &oldest).await? { &single } else { &extra };
    let count = counted_removals(session, unexplained).await?;
    if !admits(session, &source, Removal { count, of: local.state.messages }).await? {
        return Ok(false);
    }
    cx.require_lease()?;
    if let Some((_, last)) = oldest.bounds() {
        stream::purge_before(&cx.client, &mirror.stream, last + 1).await.map_err(not_removed)?;
    }
    stream::delete_messages(&cx.client, &mirror.stream, &single).await.map_err(not_removed)?;
    mirror.guard.lock().removed(count, now_millis());
    Ok(true)
}

/// How many of these removals count towards a mass removal. An object store's client purges the chunks of each object
/// that it overwrites or deletes, and only a purge of the store also takes the objects' descriptions.
async fn counted_removals(session: &Session<'_>, seqs: &Ranges) -> Result<u64, Error> {
    let stream = &session.mirror.stream;
    let Some(store) = stream.strip_prefix("OBJ_") else { return Ok(seqs.count()) };
    let is_store = session.report().config.get("subjects").is_some_and(|all| all[0] == format!("$O.{store}.C.>"));
    let descriptions = format!("$O.{store}.M.>");
    let are_chunks = is_store && !contents::may_have_subject(&session.cx.client, stream, &descriptions, seqs).await?;
    Ok(if are_chunks { 0 } else { seqs.count() })
}

/// Whether the source's oldest messages were removed by limits that the mirror has too.
async fn is_by_limits(
    session: &Session<'_>,
    source: &Description,
    local: &Description,
    oldest: &Ranges,
) -> Result<bool, Error> {
    let Some((_, last)) = oldest.bounds().filter(|_| !source.is_queue()) else { return Ok(false) };
    let retention = settings::retention(local);
    let newest = contents::last_up_to(&session.cx.client, &session.mirror.stream, last).await?;
    Ok(retention.is_nearly_full(&source.state) || newest.is_none_or(|it| retention.is_expiring(it.time, now_nanos())))
}

/// Removes the single messages that the source no longer has. The mirror's limits then evict only older ones that the
/// source has removed too. Nothing may be in flight, and `next` is the next message to push.
pub async fn make_room(session: &Session<'_>, next: u64) -> Result<Room, Error> {
    let Session { cx, mirror, .. } = session;
    // First, so that every removal that let the source store these messages is in the comparison.
    let (page, limits) = author::sequences(cx, mirror, next).await?;
    let source = session.report().description();
    if page.state.created != session.created || page.through < next || limits != settings::limits(&source) {
        return Err(Error::Restart("the source has changed"));
    }
    let local = local::describe(cx, &mirror.stream).await?;
    let found = compare(session.cx, session.mirror, session.report().state, local.state.last).await?;
    let single = found.extra.within(page.state.first..u64::MAX);
    let removal = Removal { count: counted_removals(session, &single).await?, of: local.state.messages };
    if !single.is_empty() && admits(session, &source, removal).await? {
        cx.require_lease()?;
        // The other half of the session may be removing the same messages.
        if let Err(error) = stream::delete_messages(&cx.client, &mirror.stream, &single).await {
            let rest = still_present(cx, mirror, &single).await?;
            stream::delete_messages(&cx.client, &mirror.stream, &rest).await.map_err(|_| not_removed(error))?;
        }
        mirror.guard.lock().removed(removal.count, now_millis());
    }
    Ok(Room { present: page.items, through: page.through })
}

fn not_removed(error: rhio_nats::jetstream::Error) -> Error {
    Error::from(error).context("failed to remove messages that the source no longer has")
}

/// Whether a removal may proceed. Otherwise it is held, also across a restart.
async fn admits(session: &Session<'_>, source: &Description, removal: Removal) -> Result<bool, Error> {
    let Session { cx, mirror, .. } = session;
    if source.is_queue() || removal.count == 0 && mirror.held().is_none() {
        return Ok(true);
    }
    let was_held = mirror.held().is_some();
    let is_admitted = mirror.guard.lock().admits(removal, now_millis());
    let held = (!is_admitted).then(|| {
        let message = format!(
            "the source has removed {} of the mirror's {}; to remove them here too, run: {}",
            removal.count,
            counted(removal.of, "message"),
            mirror.command("rhio confirm-deletes")
        );
        Diagnostic::new(ErrorCode::DeletesHeld, message)
    });
    mirror.find(Topic::Held, held);
    if !is_admitted && !was_held {
        mirror.has_stored_hold.store(true, Ordering::Relaxed);
        cx.replication.state.put_record(&hold_record(mirror), &true).await?;
    }
    Ok(is_admitted)
}

/// Ends any hold, because the mirror has nothing that the source lacks.
pub async fn release(cx: &Context, mirror: &Mirror) -> Result<(), Error> {
    mirror.guard.lock().settled();
    mirror.find(Topic::Held, None);
    if mirror.has_stored_hold.load(Ordering::Relaxed) {
        cx.replication.state.drop_subject(&hold_record(mirror)).await?;
        mirror.has_stored_hold.store(false, Ordering::Relaxed);
    }
    Ok(())
}

/// Restores the hold of an earlier process.
pub async fn load_hold(cx: &Context, mirror: &Mirror) -> Result<(), Error> {
    let (_, stored) = cx.replication.state.record::<bool>(&hold_record(mirror)).await?;
    if stored.is_some() {
        mirror.guard.lock().hold();
        mirror.has_stored_hold.store(true, Ordering::Relaxed);
    }
    Ok(())
}

fn hold_record(mirror: &Mirror) -> StateSubject {
    StateSubject::Control(EntryStatus::state_key_of(&format!("held:{}", mirror.status.id())))
}
