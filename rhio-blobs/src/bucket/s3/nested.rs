//! Whether an object hides those that are below its key.
//!
//! Of `d` and `d/e`, some servers keep both and some refuse the second. MinIO takes both, and its listings lack `d/e` as long as
//! `d` is there. On such a server the second one is refused here.

use reqwest::Method;
use rhio_core::object::ObjectKey;
use tokio::sync::OnceCell;

use super::S3Bucket;
use super::apart::{PROBE, folders, is_forbidden, key_of};
use super::request::Request;
use crate::bucket::{Bucket as _, BucketError, Condition, Labels};

/// Whether a bucket has hidden one.
#[derive(Debug, Default)]
pub(super) struct Learned(OnceCell<bool>);

impl Learned {
    /// Fails when an object under this key would be hidden, or hide another one.
    pub(super) async fn check(&self, bucket: &S3Bucket, key: &ObjectKey) -> Result<(), BucketError> {
        let answer = self.0.get_or_try_init(|| hides(bucket, key)).await.copied();
        if matches!(answer, Ok(false)) {
            return Ok(());
        }
        let Some(other) = in_the_way(bucket, key).await? else { return Ok(()) };
        // That the probe has failed matters only now.
        answer?;
        Err(BucketError::Unsuitable(format!(
            "its key conflicts with existing key '{other}'; the server would list only one of the two"
        )))
    }
}

/// Asks the server, in the first folder on the way to a key where that is allowed.
async fn hides(bucket: &S3Bucket, key: &ObjectKey) -> Result<bool, BucketError> {
    let mut answer = probe(bucket, "").await;
    for folder in folders(key) {
        if !is_forbidden(&answer) {
            break;
        }
        answer = probe(bucket, &folder).await;
    }
    // It refuses the second one by itself, or can't be asked: no object stays away for that.
    let is_refused = is_forbidden(&answer) || answer.as_ref().is_err_and(|error| !error.is_general());
    if is_refused { Ok(false) } else { answer }
}

async fn probe(bucket: &S3Bucket, folder: &str) -> Result<bool, BucketError> {
    let upper = key_of(format!("{folder}{PROBE}-n"))?;
    let lower = key_of(format!("{upper}/k"))?;
    bucket.write_probe(&upper, &Labels::default(), &Condition::None).await?;
    let answer = is_hidden(bucket, &upper, &lower).await;
    bucket.remove_probe(&lower).await;
    bucket.remove_probe(&upper).await;
    answer
}

/// Writes one probe below another one, and looks for it.
async fn is_hidden(bucket: &S3Bucket, upper: &ObjectKey, lower: &ObjectKey) -> Result<bool, BucketError> {
    bucket.write_probe(lower, &Labels::default(), &Condition::None).await?;
    let listed = first_keys(bucket, upper.as_str()).await?;
    Ok(!listed.contains(lower) && bucket.head(lower).await?.is_some())
}

/// An object that is above or below a key.
async fn in_the_way(bucket: &S3Bucket, key: &ObjectKey) -> Result<Option<ObjectKey>, BucketError> {
    for name in key.above() {
        let there = bucket.head(&name).await;
        match there {
            Ok(Some(_)) => return Ok(Some(name)),
            // A policy may allow what is in a folder, and nothing else.
            Ok(None) | Err(BucketError::Forbidden { .. }) => {}
            Err(error) => return Err(error),
        }
    }
    if key.as_str().ends_with('/') {
        return Ok(None);
    }
    let listed = first_keys(bucket, &format!("{key}/")).await?;
    Ok(listed.into_iter().find(|other| other.is_below(key)))
}

/// The first few that begin so. Asked for a single one, MinIO answers with an object of that name, hidden or not.
async fn first_keys(bucket: &S3Bucket, prefix: &str) -> Result<Vec<ObjectKey>, BucketError> {
    let few = Request::new(Method::GET).query("list-type", "2").query("max-keys", "10");
    let page = bucket.page(few.query("encoding-type", "url").query("prefix", prefix)).await?;
    Ok(page.objects.into_iter().map(|object| object.key).collect())
}
