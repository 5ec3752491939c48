//! Expands the entries that select streams, buckets or nodes by name into ordinary publications and subscriptions.
//!
//! [`expand`] is a function of the configuration and the [`Facts`]: the local streams and buckets, each author's
//! [`Listing`], and the stored [`Record`] of each source that was accepted before.

mod buckets;
mod destinations;
mod dropped;
mod expansion;
mod facts;
mod gaps;
mod inventory;
mod listing;
mod mirrors;
mod nodes;
mod publish;
mod report;
mod streams;
#[cfg(test)]
mod tests;
mod unsubscribed;

pub use expansion::Expansion;
pub use facts::{Facts, Input, LocalStream, Record, SourceId, StreamKind};
pub use gaps::Purpose;
pub use listing::{ListedSubject, Listing, MAX_SOURCES, Mirrors, Source, SourceKind};
pub use publish::STREAMS as PUBLISH_STREAMS;
pub use report::{Gap, GapCause, Match, Outcome, Reason, Report};
pub use unsubscribed::unsubscribed;

use crate::id::PublicKey;
use crate::settings::router::{DesiredEntries, Node};

/// `nodes` has the configured and the joined peers.
pub fn expand(configured: &DesiredEntries, nodes: &[Node], me: PublicKey, facts: &Facts) -> Expansion {
    let cx = facts::Context { configured, nodes, me, facts: &facts.without_replaced() };
    let mut expansion = Expansion { entries: configured.clone(), ..Expansion::default() };
    publish::streams(&cx, &mut expansion);
    publish::buckets(&cx, &mut expansion);
    nodes::expand(&cx, &mut expansion);
    mirrors::subscribe(&cx, &mut expansion);
    streams::expand(&cx, &mut expansion);
    buckets::expand(&cx, &mut expansion);
    destinations::withhold_collected(&cx, &mut expansion);
    inventory::take(&cx, &mut expansion);
    gaps::find(&cx, &mut expansion);
    expansion
}
