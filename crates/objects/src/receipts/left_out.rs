//! Tells an author which of its objects this node will not store until an operator acts. A receipt omits those like
//! objects that have not arrived yet.

use std::collections::BTreeMap;
use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_replication::receipts::audit::Request;
use rhio_replication::status::State;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

use crate::context::Context;
use crate::subscription::BucketSubscription;

/// That many reasons fit into a response, even if every character needs an escape.
const MAX_KEYS: usize = 256;
const MAX_MESSAGE_LEN: usize = 400;

/// The reasons, by the index of the key. It is empty without a subscription to the bucket.
pub fn explain(cx: &Context, author: PublicKey, request: &Request) -> BTreeMap<usize, String> {
    if !request.explain {
        return BTreeMap::new();
    }
    let mut subscriptions = cx.registry.subscriptions();
    subscriptions.retain(|it| it.author == author && request.bucket.as_ref() == Some(&it.remote));
    let keys = request.keys.iter().take(MAX_KEYS).enumerate();
    keys.filter_map(|(index, key)| Some((index, reason(&subscriptions, key)?))).collect()
}

/// `None` if one of the subscriptions may yet store the object. Otherwise the one that comes closest gives the reason.
fn reason(subscriptions: &[Arc<BucketSubscription>], key: &str) -> Option<String> {
    let selecting = subscriptions.iter().filter(|it| it.selects(key));
    let refusals: Vec<_> = selecting.map(|it| refusal(it, key)).collect::<Option<_>>()?;
    if let Some(refusal) = refusals.first() {
        let message = refusal.to_string();
        Some(format!("it reports {}: {message:.MAX_MESSAGE_LEN$}", refusal.code()))
    } else if subscriptions.iter().any(|it| it.keys.covers(key)) {
        Some("the 'fetch' of its subscription leaves the key out".to_owned())
    } else {
        (!subscriptions.is_empty()).then(|| "the key is outside the 'prefix' of its subscription".to_owned())
    }
}

/// Why the destination takes no object, or not this one.
fn refusal(subscription: &BucketSubscription, key: &str) -> Option<Diagnostic> {
    let waiting = if let State::Waiting(cause) = subscription.status.report().state { Some(cause) } else { None };
    waiting.into_iter().chain(subscription.failures.get(key)).find(|it| needs_operator(it.error_code()))
}

/// Outages and failed transfers end by themselves.
fn needs_operator(cause: ErrorCode) -> bool {
    matches!(
        cause,
        ErrorCode::BackupFailed
            | ErrorCode::BucketFull
            | ErrorCode::BucketMissing
            | ErrorCode::BucketName
            | ErrorCode::BucketNotCreated
            | ErrorCode::BucketRoot
            | ErrorCode::MovedParts
            | ErrorCode::NoS3
            | ErrorCode::ObjectArchived
            | ErrorCode::ObjectInvalid
            | ErrorCode::ObjectKeyInUse
            | ErrorCode::ObjectLostAfterWrite
            | ErrorCode::ObjectRetained
            | ErrorCode::ObjectUnsuitable
            | ErrorCode::S3Clock
            | ErrorCode::S3Credentials
            | ErrorCode::S3Permission
            | ErrorCode::S3Refuses
            | ErrorCode::S3Region
            | ErrorCode::S3Unconditional
            | ErrorCode::S3Unsigned
            | ErrorCode::SameBucket
    )
}
