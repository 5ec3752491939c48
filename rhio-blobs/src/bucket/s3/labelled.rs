//! Whether labels stay with a key when its object is written over without any.
//!
//! They should go with the content that they were written for. Servers that keep them apart from objects may only write
//! the new ones over the old ones. What rhio noted with its object then seems to be about an app's.

use rhio_core::object::{Attributes, ObjectKey};
use tokio::sync::OnceCell;

use super::S3Bucket;
use super::apart::{PROBE, TRIES, folders, is_forbidden, key_of};
use crate::bucket::{Bucket as _, BucketError, Condition, Labels};

/// What only the first of two objects is labelled with.
const MARK: &str = "x-amz-meta-probe";

/// What a bucket did.
#[derive(Debug, Default)]
pub(super) struct Learned(OnceCell<bool>);

impl Learned {
    /// Asks once: a byte is written, written over, looked at, and removed. Where that can't be done, as in a bucket that is
    /// full, they may stay: whoever asks then looks at the content, and what is to be deleted still is.
    pub(super) async fn ask(&self, bucket: &S3Bucket, key: &ObjectKey) -> bool {
        let answer = self.0.get_or_try_init(|| async {
            let mut answer = probe(bucket, "").await;
            for folder in folders(key) {
                if !is_forbidden(&answer) {
                    break;
                }
                answer = probe(bucket, &folder).await;
            }
            answer
        });
        match answer.await {
            Ok(stay) => *stay,
            Err(error) => {
                tracing::debug!(bucket = bucket.name, %error, "failed to probe whether the bucket preserves metadata");
                true
            }
        }
    }
}

async fn probe(bucket: &S3Bucket, folder: &str) -> Result<bool, BucketError> {
    let probe = key_of(format!("{folder}{PROBE}"))?;
    let marked = Labels { attributes: Attributes::keep([(MARK.to_owned(), "1".to_owned())]), ..Labels::default() };
    for _ in 0..TRIES {
        let first = match bucket.write_probe(&probe, &marked, &Condition::None).await {
            // Nobody writes over anything here.
            Err(BucketError::Retained(_)) => return Ok(false),
            written => written?,
        };
        // None at all: a server may replace all of them as soon as there is one.
        match bucket.write_probe(&probe, &Labels::default(), &Condition::Is(first)).await {
            Err(BucketError::Retained(_)) => return Ok(false),
            // Somebody else asks at the same time, and has removed it.
            Err(BucketError::Conflict) => continue,
            written => written?,
        };
        let there = bucket.head(&probe).await?;
        bucket.remove_probe(&probe).await;
        if let Some(object) = there {
            return Ok(object.attributes.get(MARK).is_some());
        }
    }
    Err(bucket.unavailable(format!("probe object '{probe}' was not stored as written")))
}
