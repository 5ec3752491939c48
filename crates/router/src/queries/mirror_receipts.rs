//! Compares the receipts of a stream's mirrors with the stream, for `rhio receipts` and `rhio wait`.

use std::sync::Arc;

use rhio_core::id::PublicKey;
use rhio_core::mirrors::StreamState;
use rhio_core::receipts::missing::{MissingItems, Reason};
use rhio_mirrors::Publication;
use rhio_nats::mirror::stream;

use crate::contexts::Contexts;

/// The messages that the stream holds now, and for which each node has sent no receipt.
pub async fn lacking(cx: &Contexts, publication: &Publication, nodes: &[PublicKey]) -> anyhow::Result<MissingItems> {
    let state = stream::describe(&cx.mirrors.client, &publication.stream).await?.state;
    let confirmations = publication.confirmations();
    let mut missing = MissingItems::default();
    for (index, node) in nodes.iter().enumerate() {
        let count = confirmations.get(node).map_or(state.messages, |confirmation| confirmation.missing(&state));
        if count > 0 {
            missing.add(Some(index), Reason::NoReceipt, count, || None);
        }
    }
    Ok(missing)
}

/// The publication whose receipts decide a wait: that for mirrors, unless one of the nodes has a copy instead.
pub fn publication_for(cx: &Contexts, name: &str, nodes: &[PublicKey]) -> Option<Arc<Publication>> {
    let publication = cx.mirrors.registry.publication(name)?;
    let reading: Vec<PublicKey> = publication.access_list.list().iter().map(|reader| reader.peer).collect();
    let confirmations = publication.confirmations();
    let are_mirrors = nodes.iter().all(|node| reading.contains(node) || confirmations.contains_key(node));
    (are_mirrors || cx.messages.registry.publications_of(name).is_empty()).then_some(publication)
}

/// Waits for receipts that the nodes sign after it has begun.
pub struct MirrorWait {
    publication: Arc<Publication>,
    round: u64,
    /// The stream when the wait began.
    pub state: StreamState,
}

impl MirrorWait {
    pub async fn begin(cx: &Contexts, publication: Arc<Publication>) -> anyhow::Result<Self> {
        let state = stream::describe(&cx.mirrors.client, &publication.stream).await?.state;
        Ok(Self { round: publication.request_receipts(), publication, state })
    }

    pub fn is_connected(&self, node: &PublicKey) -> bool {
        self.publication.access_list.list().iter().any(|reader| reader.peer == *node)
    }

    /// Whether a node has compared its mirror since the wait began, and has found every message.
    pub fn is_confirmed_by(&self, node: &PublicKey) -> bool {
        let confirmations = self.publication.confirmations();
        confirmations.get(node).is_some_and(|it| it.answers(self.round) && it.missing(&self.state) == 0)
    }

    pub fn missing(&self, nodes: &[PublicKey]) -> MissingItems {
        let confirmations = self.publication.confirmations();
        let mut missing = MissingItems::default();
        for (index, node) in nodes.iter().enumerate().filter(|(_, node)| !self.is_confirmed_by(node)) {
            let behind = confirmations.get(node).map(|it| it.missing(&self.state)).filter(|count| *count > 0);
            let reason = if self.publication.stop.is_cancelled() { Reason::Unpublished } else { Reason::NoReceipt };
            missing.add(Some(index), reason, behind.unwrap_or(self.state.messages), || None);
        }
        missing
    }
}
