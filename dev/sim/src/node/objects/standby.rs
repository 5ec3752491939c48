//! A standby that follows its leader's catalogs into indexes of its own.
//!
//! It is a task of the leader's process with its own volume and connections. The next process picks either volume, which
//! stands for a restart or a takeover.

use rhio_objects_proto::publisher::resume::follow;
use rhio_objects_proto::subscriber::replica::CatalogReplica;
use rhio_objects_proto::subscriber::transfer_plan::TransferPlan;

use super::held::{Copied, rule};
use super::index::IndexAccess;
use super::recover::Own;
use crate::base::{MS, NodeId};
use crate::exec::Cx;
use crate::nats::Nats;

/// Follows this node's own catalogs or its copies of another author's, until the faults end.
pub async fn run(cx: Cx, author: NodeId, volume: bool) {
    let (key, interval) = cx.with(|w| (w.public_key(author), w.config.indexes.follow_interval));
    while interval > 0 && cx.with(|w| w.faulty) {
        cx.sleep(cx.between(0, interval)).await;
        let nats = Nats::connect(&cx).await;
        let index = IndexAccess::standby(&cx, &nats, key, volume);
        let is_done = if author == cx.node {
            follow(&Own { nats: &nats, author: key, trusting: false, index }, Vec::new).await.is_ok()
        } else {
            let copies = Copied { nats: &nats, author: key, newest: false, index };
            CatalogReplica::follow(&copies, || TransferPlan::new(rule(&cx)), cx.now() / MS).await.is_ok()
        };
        cx.note(|| format!("the standby's round ends; complete: {is_done}"));
        nats.close();
    }
}
