//! Evicts the NATS connections of a leader that is frozen or cut off, so that it cannot write after a standby has taken
//! over. `replica` here means an instance.
//!
//! Stream writers, the service connection and the readers of queue consumers subscribe to subjects of their instance,
//! to which the standby publishes a flood of filler. A live process discards it. For any other, the server's write
//! blocks, and the server closes the connection at its write deadline.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use crate::client::Client;
use crate::connection::eviction::{Instance, InstanceSubjects};
use crate::connection::raw::exchange::AskError;

pub(crate) mod claim;

/// How long [`evict`] waits for the connections to close.
const EVICT_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay after a NATS error, and between two checks for the connections.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// A connection that outlasts NATS's default write deadline was not blocked: a proxy's buffers have taken the flood.
const FLOOD_INTERVAL: Duration = Duration::from_secs(11);
/// Bytes that block a direct connection with limited buffers. The server holds them once for each connection.
const SMALL_FLOOD: usize = 1 << 20;

/// Makes a client's connections evictable under an instance's id. Call it before the client is used; later calls have no
/// effect.
pub fn register(client: &Client, replica_id: &str) {
    let servers = &client.pool.servers;
    servers.replica.get_or_init(|| Instance::new(InstanceSubjects::new(&servers.inbox_prefix, replica_id)));
}

/// Has NATS close an instance's connections unless the instance reads them. Returns when they are gone, or after 30 s. Of
/// several concurrent callers, one sends the flood. Cancel-safe.
pub async fn evict(client: &Client, replica_id: &str) {
    let subjects = InstanceSubjects::new(&client.pool.servers.inbox_prefix, replica_id);
    let evicting = async {
        let mut flooded = None;
        while let Err(error) = attempt(client, &subjects, &mut flooded).await {
            debug!(%error, "failed to evict the leader's NATS connections; retrying");
            sleep(RETRY_DELAY).await;
        }
    };
    let is_gone = timeout(EVICT_TIMEOUT, evicting).await.is_ok();
    debug!(replica_id, is_gone, "eviction of the leader's NATS connections ended");
}

/// Floods until the subject `presence`, to which each of the instance's connections subscribes, has no subscriber. Only
/// the standby that holds the lock on the subject `evictor` floods. All connections subscribe to the small flood, but
/// only a few at a time to the large one, which bounds the server's memory.
async fn attempt(client: &Client, subjects: &InstanceSubjects, flooded: &mut Option<Instant>) -> Result<(), AskError> {
    let exchange = &mut client.pool.checkout().await?;
    while !claim::is_vacant(exchange, &subjects.presence).await? {
        match *flooded {
            Some(at) if at.elapsed() < FLOOD_INTERVAL => sleep(RETRY_DELAY).await,
            Some(_) => {
                claim::flood(exchange, &subjects.large_flood, claim::LARGE_FLOOD).await?;
                *flooded = Some(Instant::now());
            }
            None if claim::try_acquire(exchange, &subjects.evictor).await? => {
                claim::flood(exchange, &subjects.small_flood, SMALL_FLOOD).await?;
                claim::flood(exchange, &subjects.large_flood, claim::LARGE_FLOOD - SMALL_FLOOD).await?;
                *flooded = Some(Instant::now());
            }
            None => {}
        }
        claim::pause().await;
    }
    Ok(())
}
