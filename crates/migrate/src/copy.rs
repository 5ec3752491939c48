//! Rewrites an old log, commit by commit, as an unsigned log of the current format.
//!
//! It keeps its epoch, so the data path takes it for an earlier log of the same source. It resumes from that log, and
//! deletes it once a later one has replaced it. It finds a log by its descriptor, which is therefore stored last.

use rhio_core::id::LogId;
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::Kind;
use rhio_nats::state::subject::StateSubject;
use rhio_nats::state::{LogSubject, StateError, StateStore};

use crate::FAIL_POINT;
use crate::format1::descriptor::OldLog;
use crate::format1::operation::Converter;

/// The new log gets no `server` record, so the publisher never continues it.
pub async fn own_log(state: &StateStore, log: &OldLog) -> Result<(), StateError> {
    let id = log.descriptor.id();
    let has_commits = copy_commits(state, &state.own_subject(log.id), &state.own_subject(id), id).await?;
    if has_commits { describe(state, log).await } else { Ok(()) }
}

/// Rewrites every subscription's copy.
pub async fn subscribed_log(state: &StateStore, log: &OldLog) -> Result<(), StateError> {
    let author = log.descriptor.author;
    let id = log.descriptor.id();
    let mut has_commits = false;
    for old in state.copies(author, log.id).await? {
        let parsed = StateSubject::parse(state.node(), old.as_str());
        let Some(StateSubject::Operations { subscription: Some(subscription), .. }) = parsed else { continue };
        has_commits |= copy_commits(state, &old, &state.copy_subject(author, id, &subscription), id).await?;
        if log.descriptor.kind() == Kind::Bucket {
            copy_progress(state, log, &subscription).await?;
        }
    }
    if has_commits { describe(state, log).await } else { Ok(()) }
}

/// Appends the commits that `new` lacks, one at a time. Returns whether it has any.
async fn copy_commits(state: &StateStore, old: &LogSubject, new: &LogSubject, id: LogId) -> Result<bool, StateError> {
    let last = state.last(new).await?;
    let head = last.as_ref().map(|last| last.last_operation(state)).transpose()?.map(|operation| operation.head());
    let mut converter = Converter::new(id, head);
    let mut expected = last.as_ref().map_or(0, |last| last.seq);
    let mut originals = state.read(old, last.map_or(1, |last| last.first_seq + 1)).await?;
    while let Some(original) = originals.next().await? {
        let converted = converter.convert_commit(state, &original)?;
        let operations = converted.iter().map(|operation| operation.raw().clone()).collect();
        let commit = Commit { operations, ..original.commit.clone() };
        failpoint::stall("RHIO_TEST_STALL_MIGRATION");
        expected = state.append_moved(new, &commit, &original, expected).await?;
        failpoint::hit(FAIL_POINT);
    }
    Ok(expected > 0)
}

/// Copies the record of the catalog's entries that the subscription has applied.
async fn copy_progress(state: &StateStore, log: &OldLog, subscription: &str) -> Result<(), StateError> {
    // Read first: a subscription changes the new record only after the old one is purged, and the write then fails.
    let (mut handle, new) = state.catalog_progress(log.descriptor.id(), subscription).await?;
    let (_, old) = state.catalog_progress(log.id, subscription).await?;
    if let Some(old) = old.filter(|old| Some(old) != new.as_ref()) {
        state.update_raw_record(&mut handle, old).await?;
        failpoint::hit(FAIL_POINT);
    }
    Ok(())
}

async fn describe(state: &StateStore, log: &OldLog) -> Result<(), StateError> {
    // If another process has finished the migration, its data path may have deleted the new log already.
    if state.oldest_under(&log.descriptor_subject()).await?.is_some() {
        state.put_descriptor(&log.descriptor).await?;
        failpoint::hit(FAIL_POINT);
    }
    Ok(())
}
