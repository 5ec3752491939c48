//! Detects a running process that has this node's key and takes no part in its leader election: an older release, or
//! one without `ha.enabled`. A standby must not take the lease beside it, because both would write.
//!
//! Such a process can be found only through its NATS service.

use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use serde_json::Value;

use crate::client::Client;
use crate::service::{CallError, call};

/// Each status request reaches one random node of the account.
const MAX_STATUS_REQUESTS: usize = 32;
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long responses to service discovery are collected.
const DISCOVERY_WINDOW: Duration = Duration::from_millis(500);

/// Whether a process serves the `rhio` NATS service with this key. `None` while NATS is unreachable.
///
/// Status requests come first, because the documented permissions allow them and not service discovery.
pub async fn responds(client: &Client, node: PublicKey) -> Option<bool> {
    let key = node.to_string();
    let has_key = |json: &[u8], pointer| {
        serde_json::from_slice::<Value>(json).is_ok_and(|json| json.pointer(pointer).is_some_and(|found| *found == key))
    };
    for _ in 0..MAX_STATUS_REQUESTS {
        match call(client, "rhio.status", Bytes::new(), STATUS_TIMEOUT).await {
            Ok(reply) if has_key(&reply.payload, "/public_key") => return Some(true),
            Ok(_) => {}
            // A frozen process does not respond, and a wildcard subscriber hides "no responders".
            Err(CallError::NoResponders | CallError::NoReply(_)) => return Some(false),
            Err(CallError::NotSent(_)) => return None,
            Err(CallError::Denied(_)) => break,
        }
    }
    let mut pooled = client.pool.checkout().await.ok()?;
    let mut found = false;
    let is_found = |reply: &[u8]| {
        found = has_key(reply, "/metadata/public_key");
        found
    };
    pooled.scatter_gather("$SRV.PING.rhio", DISCOVERY_WINDOW, is_found).await;
    Some(found)
}
