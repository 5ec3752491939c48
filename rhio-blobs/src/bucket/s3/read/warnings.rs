//! Logs the tags and metadata of a source object that cannot be replicated with it: as a warning the first time, then
//! at debug level.

use rhio_core::object::ObjectKey;
use tracing::{debug, warn};

use crate::bucket::BucketError;
use crate::bucket::s3::client::BucketClient;

/// The maximum number of attribute names in one log line.
const MAX_LOGGED_NAMES: usize = 10;

pub(super) fn log_unreadable_tags(client: &BucketClient, key: &ObjectKey, error: &BucketError) {
    let bucket = client.name.as_str();
    if client.detected.is_first_warning("unreadable tags") {
        warn!(
            code = "s3_tags_unreadable",
            bucket,
            %key,
            %error,
            "failed to read object tags; publishing without them (logged once); check s3:GetObjectTagging"
        );
    } else {
        debug!(bucket, %key, %error, "failed to read object tags; publishing without them");
    }
}

/// Logs the attributes that exceed the replication limits, if there are any.
pub(super) fn log_unsupported(client: &BucketClient, key: &ObjectKey, names: &[&str]) {
    if names.is_empty() {
        return;
    }
    let bucket = client.name.as_str();
    let named = names.get(..MAX_LOGGED_NAMES).unwrap_or(names).join(", ");
    if client.detected.is_first_warning("unsupported attributes") {
        let rule = "text only, 8 KiB in total, names of letters, digits, '-', '_' and '.'";
        warn!(
            code = "s3_metadata_unsupported",
            bucket,
            %key,
            attributes = named,
            limits = rule,
            "publishing object without the attributes that exceed the replication limits (logged once)"
        );
    } else {
        debug!(bucket, %key, attributes = named, "publishing object without unsupported attributes");
    }
}
