//! The `pin` and `unpin` commands. A bucket subscription with `fetch: on_demand` fetches an object only when it is
//! read. A pin is a key prefix that it replicates in full all the same. Pins are stored in the state stream.

use std::sync::Arc;

use rhio_api::CommandError;
use rhio_core::object::MAX_KEY_LEN;
use rhio_core::settings::router::Fetch;
use rhio_objects::subscription::BucketSubscription;
use rhio_objects::subscription::pins::{MAX_PINS, MAX_PINS_LEN, NOTICE, has_capacity};
use rhio_objects_proto::subscriber::slots::overlap;

use super::subscriptions::store_error;
use crate::Router;

/// The subscriptions that list keys under `NODE/BUCKET/PREFIX`, and the prefix.
fn find<'a>(router: &Router, path: &'a str) -> Result<(Vec<Arc<BucketSubscription>>, &'a str), CommandError> {
    let mut parts = path.splitn(3, '/');
    let (Some(node), Some(bucket), prefix) = (parts.next(), parts.next(), parts.next().unwrap_or_default()) else {
        return Err(CommandError::invalid("expected NODE/BUCKET/PREFIX, or NODE/BUCKET for the whole bucket"));
    };
    if prefix.len() > MAX_KEY_LEN {
        return Err(CommandError::invalid(format!("the prefix is longer than {MAX_KEY_LEN} bytes")));
    }
    let author = router.resolve_node(node)?;
    let mut found = router.contexts.objects.registry.subscriptions();
    found.retain(|entry| entry.author == author && entry.remote == bucket && overlap(&entry.keys.prefix, prefix));
    if found.is_empty() {
        return Err(CommandError::not_found(format!(
            "no subscription covers '{path}'; add one to 'subscribe.s3_buckets'"
        )));
    }
    Ok((found, prefix))
}

pub async fn pin(router: &Router, path: &str) -> Result<String, CommandError> {
    let (found, prefix) = find(router, path)?;
    let mut replies = Vec::new();
    for subscription in found.iter().filter(|entry| entry.takes_pins()) {
        let pinned = subscription.pins.update(&router.contexts.objects.state, |pins| {
            pins.contains(prefix) || has_capacity(pins, prefix) && pins.insert(prefix.to_owned())
        });
        if !pinned.await.map_err(store_error)? {
            let reason = format!(
                "cannot pin '{path}': a subscription has at most {MAX_PINS} pins of {} KiB in total; unpin some, or pin a \
                 shorter prefix instead",
                MAX_PINS_LEN / 1024
            );
            return Err(CommandError::conflict(reason));
        }
        failpoint::hit("pin-stored");
        let when = subscription.control.starts_when();
        replies.push(format!("pinned '{path}'; replicating it into bucket '{}'{when}", subscription.bucket.name()));
    }
    if !replies.is_empty() {
        return Ok(replies.join("\n"));
    }
    if let Some(full) = found.iter().find(|entry| entry.fetch == Fetch::All) {
        return Ok(format!("'{path}' needs no pin: it is replicated into bucket '{}'", full.bucket.name()));
    }
    let reason = match found.iter().any(|entry| entry.has_bucket()) {
        true => "its subscription is sharded; pins need 'fetch: on_demand'",
        false => "its subscription has no local bucket; set 'local_bucket' and the 's3' section",
    };
    Err(CommandError::conflict(format!("cannot pin '{path}': {reason}")))
}

pub async fn unpin(router: &Router, path: &str) -> Result<String, CommandError> {
    let (found, prefix) = find(router, path)?;
    // If the stored pins were lost, the status warns of it, and any unpin ends that warning.
    let mut was_pinned = found.iter().any(|entry| entry.notices.get(NOTICE).is_some());
    for subscription in found.iter().filter(|entry| entry.takes_pins()) {
        let removed = subscription.pins.update(&router.contexts.objects.state, |pins| pins.remove(prefix));
        was_pinned |= removed.await.map_err(store_error)?;
    }
    let covering = found.iter().flat_map(|entry| entry.pins.list()).find(|pin| prefix.starts_with(pin));
    match (was_pinned, covering) {
        (true, None) => Ok(format!("unpinned '{path}'; the objects that are already stored stay")),
        (true, Some(pin)) => Ok(format!("unpinned '{path}'; the pin of prefix '{pin}' still covers it")),
        (false, None) => Err(CommandError::not_found(format!("'{path}' is not pinned; `rhio status` lists the pins"))),
        (false, Some(pin)) => {
            Err(CommandError::conflict(format!("'{path}' is part of the pin of prefix '{pin}'; unpin that instead")))
        }
    }
}
