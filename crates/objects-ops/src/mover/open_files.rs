//! Keeps a file that a program may still be writing. What it wrote after the delete would exist nowhere.

use rhio_process::writers::is_open_for_writing;
use rhio_replication::runtime::clock::now_millis;

use super::evidence::Candidate;
use rhio_objects::context::Context;
use rhio_objects::publication::moves::Rule;

/// Takes the place of an unset `min_age` where the system does not tell whether a file is open.
const FALLBACK_AGE_MS: u64 = 3_600_000;

/// The candidates whose files are finished. An S3 object always is.
pub async fn finished(cx: &Context, bucket: &str, rule: &Rule, mut batch: Vec<Candidate>) -> Vec<Candidate> {
    let Some(folder) = cx.store.buckets().folder(bucket) else { return batch };
    let fallback_age = if rule.min_age.is_zero() { FALLBACK_AGE_MS } else { 0 };
    let checking = tokio::task::spawn_blocking(move || {
        batch.retain(|Candidate { put, .. }| match is_open_for_writing(&folder.path_of(&put.key)) {
            Some(is_open) => !is_open,
            None => now_millis().saturating_sub(put.modified) >= fallback_age,
        });
        batch
    });
    checking.await.unwrap_or_default()
}
