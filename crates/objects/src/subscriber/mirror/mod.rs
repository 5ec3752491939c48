//! What a subscription with `mirror` does besides replicating: it takes the changes that applications make to copies
//! back to the originals. An edit arrives as an entry of the catalog, and [`crate::writer::originals`] handles it.

mod deleted_copies;
mod deleted_originals;
mod echoes;
pub mod given_up;
mod own_deletes;
mod restored_copies;
pub(super) mod rewrites;
pub mod server;
pub(super) mod stamps;
mod superseded;

use std::future::pending;

use super::sampler::Sampler;
use crate::writer::destination::Destination;

/// Runs beside the subscription's worker, and is dropped with it.
pub(super) async fn run(destination: &Destination, sampler: &Sampler<'_>) -> ! {
    let Some(mirror) = &destination.subscription.mirror else { pending::<!>().await };
    tokio::select! {
        never = deleted_copies::run(destination, sampler) => never,
        never = deleted_originals::run(destination, mirror) => never,
        never = restored_copies::run(destination, mirror) => never,
        never = echoes::run(destination, mirror) => never,
        never = own_deletes::run(destination) => never,
        never = stamps::run(destination, mirror) => never,
        never = retry_conflicts(destination) => never,
    }
}

/// The site's role decides whether an original may be replaced.
async fn retry_conflicts(destination: &Destination) -> ! {
    let mut roles = destination.cx.registry.roles();
    while roles.changed().await.is_ok() {
        destination.subscription.queries.retry_conflicts().await;
    }
    pending().await
}
