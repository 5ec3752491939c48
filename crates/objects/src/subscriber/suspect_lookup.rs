//! Reads the stored catalog for the *suspects*: the keys that a late request may change, of which only hashes are
//! recorded. It runs only while there are new ones, and replication continues meanwhile.

use std::future::pending;

use anyhow::{Result, ensure};
use rhio_objects_proto::publisher::resume::Commits;
use rhio_replication::runtime::supervisor::{MAX_BACKOFF, retry};

use crate::catalog_reader::CatalogReader;
use crate::fencing::suspects::Fence;
use crate::writer::destination::Destination;

/// Runs beside the subscription's worker, and is dropped with it.
pub async fn run(destination: &Destination) -> ! {
    let Some(fence) = &destination.fence else { pending::<!>().await };
    loop {
        fence.begin_lookup().await;
        let attempt = || look_up(destination, fence);
        retry("failed to find the catalog entries of the object writes that were in flight", MAX_BACKOFF, attempt)
            .await;
    }
}

/// Continues the lookup until it has ended, or a load of the catalog has cancelled it.
async fn look_up(destination: &Destination, fence: &Fence) -> Result<()> {
    skip_older_commits(destination, fence).await?;
    while fence.is_looking_up() {
        let before = fence.cursor();
        read_rest(destination, fence).await?;
        ensure!(!fence.is_looking_up() || fence.cursor() != before, "the stored catalog lacks its last operations");
    }
    Ok(())
}

/// The suspects' last entries are usually recent, so they are sought from the end, in windows that double.
async fn skip_older_commits(destination: &Destination, fence: &Fence) -> Result<()> {
    let Destination { cx, subscription, .. } = destination;
    let state = &cx.state;
    let search = fence.rechecks.lock().begin_search();
    let Some(mut search) = search else { return Ok(()) };
    let subject = state.copy_subject(subscription.author, search.log(), &subscription.id());
    let mut end = state.last(&subject).await?.map_or(0, |last| last.seq);
    let mut window = 1;
    while end > 0 && search.start().is_none() {
        let after = end.saturating_sub(window);
        let mut commits = CatalogReader::after(state, &subject, after, Box::new(|_| ())).await?;
        while let Some((seq, operations)) = commits.next().await?.filter(|(seq, _)| *seq <= end) {
            fence.search(&mut search, seq, &operations);
        }
        end = after;
        window *= 2;
    }
    fence.rechecks.lock().end_search(&search);
    Ok(())
}

async fn read_rest(destination: &Destination, fence: &Fence) -> Result<()> {
    let Destination { cx, subscription, .. } = destination;
    let state = &cx.state;
    let cursor = fence.cursor();
    let logs = state.bucket_logs(subscription.author, &subscription.remote).await?;
    let first = logs.iter().position(|log| cursor.is_none_or(|(of, _)| of == log.id()));
    for descriptor in logs.iter().skip(first.unwrap_or(logs.len())) {
        let log = descriptor.id();
        let subject = state.copy_subject(subscription.author, log, &subscription.id());
        let mut commits = match cursor.filter(|(of, _)| *of == log) {
            Some((_, seq)) => CatalogReader::after(state, &subject, seq, Box::new(|_| ())).await?,
            None => CatalogReader::begin(state, &subject, Box::new(|_| ())).await?,
        };
        while let Some((seq, operations)) = commits.next().await? {
            fence.read(seq, &operations);
            if !fence.is_looking_up() {
                return Ok(());
            }
            // The session runs in the same task.
            tokio::task::yield_now().await;
        }
    }
    Ok(())
}
