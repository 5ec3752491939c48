//! Keeps a file that a program may still be writing. What it wrote after the delete would exist nowhere.

use anyhow::Result;
use rhio_core::object::ObjectKey;
use rhio_process::writers::{Unchecked, is_open_for_writing};

use super::evidence::Candidate;
use rhio_objects::context::Context;
use rhio_objects::publication::BucketPublication;
use rhio_objects::publication::moves::{Condition, Rule};

const DENIED: &str = "its owner is another user; give rhio CAP_LEASE, or run it as that user";
const NO_MIN_AGE: &str = "the file system does not tell; set 'move.min_age' above the longest pause of its writer";
const BY_AGE: &str =
    "the file system does not tell whether a file is open, so one that is unchanged for 'min_age' moves";

/// What one pass has found out about the due files.
#[derive(Default)]
pub struct OpenFiles {
    /// The first file that is open.
    open: Option<ObjectKey>,
    /// The first file whose check has failed, and why.
    unchecked: Option<(ObjectKey, String)>,
    is_unsupported: bool,
}

impl OpenFiles {
    /// The candidates whose files are finished. An S3 object always is.
    pub async fn finished(
        &mut self,
        cx: &Context,
        bucket: &str,
        rule: &Rule,
        batch: Vec<Candidate>,
    ) -> Result<Vec<Candidate>> {
        let Some(folder) = cx.store.buckets().folder(bucket) else { return Ok(batch) };
        let check = move |it: Candidate| (is_open_for_writing(&folder.path_of(&it.put.key)), it);
        let checked: Vec<_> = tokio::task::spawn_blocking(move || batch.into_iter().map(check).collect()).await?;
        let mut finished = Vec::new();
        for (is_open, candidate) in checked {
            match is_open {
                Ok(false) => finished.push(candidate),
                Ok(true) => _ = self.open.get_or_insert(candidate.put.key),
                Err(Unchecked::Unsupported) if rule.min_age.is_zero() => {
                    self.unchecked.get_or_insert((candidate.put.key, NO_MIN_AGE.to_owned()));
                }
                Err(Unchecked::Unsupported) => {
                    self.is_unsupported = true;
                    finished.push(candidate);
                }
                Err(Unchecked::Denied) => _ = self.unchecked.get_or_insert((candidate.put.key, DENIED.to_owned())),
                Err(Unchecked::Failed(error)) => {
                    _ = self.unchecked.get_or_insert((candidate.put.key, error.to_string()))
                }
            }
        }
        Ok(finished)
    }

    /// Replaces what the last pass has found. A file system's limit outlasts its files.
    pub fn report(self, publication: &BucketPublication, rule: &Rule) {
        let open = self.open.map(|key| format!("'{key}' stays until it is no longer open for writing"));
        publication.moves.set_condition(&publication.status, Condition::OpenFile, open);
        let unchecked = self
            .unchecked
            .map(|(key, reason)| format!("'{key}' stays, because rhio cannot check whether it is open: {reason}"));
        publication.moves.set_condition(&publication.status, Condition::UncheckedFile, unchecked);
        if self.is_unsupported || rule.min_age.is_zero() {
            let by_age = self.is_unsupported.then(|| BY_AGE.to_owned());
            publication.moves.set_condition(&publication.status, Condition::NoLeases, by_age);
        }
    }
}
