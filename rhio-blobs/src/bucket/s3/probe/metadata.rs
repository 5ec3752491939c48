//! Detects whether an object's metadata survives an overwrite without metadata, by writing a one-byte test object (a
//! probe) twice. rhio recognizes the objects that it has written by their metadata, so on such a server it could
//! mistake an application's overwrite for its own copy.

use rhio_core::object::{Attributes, ObjectKey};

use super::{MAX_ATTEMPTS, Prober, in_allowed_folder, key_of};
use crate::bucket::s3::protocol::PROBE_PREFIX;
use crate::bucket::{BucketError, Condition, Labels};

/// The metadata that only the first of two writes has.
const TEST_ATTRIBUTE: &str = "x-amz-meta-probe";

impl Prober<'_> {
    /// Returns `true` while the probe fails, as in a full bucket. The caller then verifies the content, so deletes
    /// still work.
    pub(crate) async fn keeps_stale_metadata(&self, key: &ObjectKey) -> bool {
        let probe = in_allowed_folder(&self.client().prefix, key, |folder| probe(self, folder));
        let result = self.once(&self.state.metadata, |server| &mut server.keeps_stale_metadata, probe).await;
        result.unwrap_or_else(|error| {
            tracing::debug!(bucket = self.client().name, %error, "failed to probe whether the bucket preserves metadata");
            true
        })
    }
}

async fn probe(prober: &Prober<'_>, folder: String) -> Result<bool, BucketError> {
    let probe = key_of(format!("{folder}{PROBE_PREFIX}"))?;
    let with_attribute =
        Labels { attributes: Attributes::keep([(TEST_ATTRIBUTE.to_owned(), "1".to_owned())]), ..Labels::default() };
    for _ in 0..MAX_ATTEMPTS {
        let first = match prober.write(&probe, &with_attribute, &Condition::None).await {
            // Nothing can be overwritten in this bucket.
            Err(BucketError::Retained(_)) => return Ok(false),
            written => written?,
        };
        // No metadata at all: a server may replace all of it as soon as there is any.
        match prober.write(&probe, &Labels::default(), &Condition::Is(first)).await {
            Err(BucketError::Retained(_)) => return Ok(false),
            // Another node's probe has deleted it.
            Err(BucketError::Conflict | BucketError::Changed) => continue,
            written => written?,
        };
        let stored = prober.reader().head_boxed(&probe).await?;
        prober.remove(&probe).await;
        if let Some(object) = stored {
            return Ok(object.attributes.get(TEST_ATTRIBUTE).is_some());
        }
    }
    Err(prober.client().unavailable(format!("probe object '{probe}' was not stored as written")))
}
