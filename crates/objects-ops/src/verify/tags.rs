//! Compares each object with the source's for a move: its tags, and whether the source still has this site's originals.

use anyhow::{Result, anyhow, bail, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};
use rhio_core::object::ObjectKey;
use rhio_core::readiness::buckets::BucketGaps;
use rhio_objects_proto::writer::bucket::is_folder_marker;
use rhio_replication::services::Service;
use tokio::time::{Instant, sleep};

use super::check::Checker;
use super::report::Finding;
use super::{POLL_INTERVAL, STALL_TIMEOUT};
use rhio_objects::bucket::probe::is_probe;
use rhio_objects::bucket::tags;
use rhio_objects::publication::tags_request::{MAX_KEYS, ObjectTags, TagsRequest};

/// The author's keys of one request that are not equal.
#[derive(Default)]
struct Unequal {
    not_at_source: Vec<ObjectKey>,
    other_tags: Vec<ObjectKey>,
}

/// Stops at the first batch that stays different after a wait, because each such batch takes [`STALL_TIMEOUT`].
pub async fn compare(checker: &Checker<'_>, gaps: &mut BucketGaps) -> Result<()> {
    let subscription = checker.subscription;
    let local_name = |key: &ObjectKey| format!("{}{key}", subscription.keys.local_prefix);
    let mut token = None::<String>;
    checker.progress.phase("comparing tags", None);
    loop {
        let page = subscription.bucket.list(token.as_deref()).await?;
        let objects =
            page.objects.iter().filter(|listed| !is_folder_marker(&listed.key, listed.size) && !is_probe(&listed.key));
        let keys = objects.filter_map(|listed| subscription.keys.remote(listed.key.as_str()));
        let keys: Vec<_> = keys.filter(|key| subscription.selects(key.as_str())).collect();
        for batch in keys.chunks(MAX_KEYS) {
            let unequal = compare_batch(checker, batch).await?;
            let originals = await_deletes(checker, unequal.not_at_source).await?;
            originals.iter().for_each(|key| gaps.not_at_source.add(local_name(key)));
            await_tags(checker, unequal.other_tags).await?.iter().for_each(|key| gaps.other_tags.add(local_name(key)));
            if gaps.other_tags.count > 0 || subscription.mirror.is_some() && gaps.not_at_source.count > 0 {
                return Ok(());
            }
            checker.progress.add(batch.len() as u64);
        }
        token = page.next;
        if token.is_none() {
            return Ok(());
        }
    }
}

/// Returns the keys of this site's originals that the source lacks. With `mirror`, it waits as long as they are deleted
/// here or arrive there.
async fn await_deletes(checker: &Checker<'_>, mut keys: Vec<ObjectKey>) -> Result<Vec<ObjectKey>> {
    let mut last_progress = Instant::now();
    loop {
        let mut originals = Vec::new();
        for key in &keys {
            originals.extend((checker.check(key).await? == Finding::Original).then(|| key.clone()));
        }
        if originals.len() < keys.len() {
            last_progress = Instant::now();
        }
        if originals.is_empty() || checker.subscription.mirror.is_none() || last_progress.elapsed() >= STALL_TIMEOUT {
            return Ok(originals);
        }
        sleep(POLL_INTERVAL).await;
        keys = compare_batch(checker, &originals).await?.not_at_source;
    }
}

/// Waits as long as tags keep arriving. Returns the keys that still differ.
async fn await_tags(checker: &Checker<'_>, mut keys: Vec<ObjectKey>) -> Result<Vec<ObjectKey>> {
    let mut last_progress = Instant::now();
    while !keys.is_empty() && last_progress.elapsed() < STALL_TIMEOUT {
        sleep(POLL_INTERVAL).await;
        let remaining = compare_batch(checker, &keys).await?.other_tags;
        if remaining.len() < keys.len() {
            last_progress = Instant::now();
        }
        keys = remaining;
    }
    Ok(keys)
}

async fn compare_batch(checker: &Checker<'_>, keys: &[ObjectKey]) -> Result<Unequal> {
    let (at_source, here) = tokio::try_join!(source_tags(checker, keys), local_tags(checker, keys))?;
    let mut unequal = Unequal::default();
    for ((key, at_source), here) in keys.iter().zip(at_source).zip(here) {
        if at_source.is_none() {
            unequal.not_at_source.push(key.clone());
        } else if at_source != here {
            unequal.other_tags.push(key.clone());
        }
    }
    Ok(unequal)
}

async fn source_tags(checker: &Checker<'_>, keys: &[ObjectKey]) -> Result<Vec<Option<String>>> {
    let subscription = checker.subscription;
    let request =
        TagsRequest { bucket: subscription.remote.clone(), keys: keys.iter().map(ToString::to_string).collect() };
    let response = match ObjectTags::call(&checker.cx.replication, &subscription.author, &request).await {
        Ok(response) => response,
        Err(error) => bail!("the author does not report tags ({error}); check that it has s3:GetObjectTagging"),
    };
    ensure!(response.tags.len() == keys.len(), "the author's response about tags is invalid");
    Ok(response.tags)
}

async fn local_tags(checker: &Checker<'_>, keys: &[ObjectKey]) -> Result<Vec<Option<String>>> {
    let reads = stream::iter(keys.to_vec()).map(|key| async move {
        let subscription = checker.subscription;
        let local = subscription.keys.local(&key)?;
        let tags = tags::read(&checker.cx.store, &*subscription.bucket, &local).await;
        tags.map_err(|error| anyhow!("failed to read the tags of '{local}': {error}"))
    });
    reads.buffered(tags::MAX_CONCURRENT).try_collect().await
}
