//! Serves what this node holds of another author's catalog: its copy says everything. A [`ServedLog`].

use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::wire::CloseCode;
use rhio_nats::state::LogSubject;
use rhio_net::links::Incoming;
use tokio::time::Instant;

use crate::apply::held::HeldLog;
use crate::blobs::follow::subscription::BucketSubscription;
use crate::node::Node;
use crate::publish::readership::Readership;
use crate::serving::{self, LIVE_PRIORITY, LogRequest, Parcel, ServedLog, bare};
use crate::session_error::SessionError;
use crate::status::{Count, EntryStatus};

use super::licence::{Licence, Notice};

/// One reader's way through a catalog that somebody else wrote.
struct Forwarded {
    subscription: Arc<BucketSubscription>,
    licence: Licence,
}

/// Serves a catalog that this node has a copy of, until the reader leaves or may not read it any more.
///
/// # Errors
/// When the reader may not have it, or the stream breaks.
pub async fn serve(
    node: &Node,
    incoming: &mut Incoming,
    asked: &LogRequest,
    (subscription, held): (Arc<BucketSubscription>, Arc<HeldLog>),
) -> Result<(), SessionError> {
    let licence = Licence::new(node, held, subscription.stop.clone());
    if !licence.admits(&incoming.peer) {
        return Err(SessionError::Refused(CloseCode::Refused));
    }
    serving::serve(node, incoming, asked, &Forwarded { subscription, licence }).await
}

impl ServedLog for Forwarded {
    type Watch = Notice;
    type Again = ();
    const PRIORITY: i32 = LIVE_PRIORITY;
    const IS_PRUNED: bool = false;

    fn status(&self) -> &EntryStatus {
        &self.subscription.status
    }

    fn readership(&self) -> &Readership {
        &self.subscription.readership
    }

    fn admits(&self, reader: &PublicKey) -> bool {
        self.licence.admits(reader)
    }

    fn subject(&self) -> &LogSubject {
        &self.licence.held.subject
    }

    fn forgotten(&self) {
        self.subscription.held.forget();
    }

    fn watch(&self) -> Notice {
        self.licence.watch()
    }

    fn head(&self, watch: &mut Notice) -> Result<Option<Head>, CloseCode> {
        self.licence.head(watch)
    }

    async fn moved(&self, watch: &mut Notice, reader: &PublicKey) -> Result<(), CloseCode> {
        self.licence.moved(watch, reader).await
    }

    fn again(&self) {}

    async fn load(&self, (): &mut (), operation: &Operation, _: Option<&Bytes>) -> Result<Parcel, SessionError> {
        let count = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
        Ok(bare(operation, count))
    }

    fn sent(&self, _: &Node, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("catalog-forwarded");
    }
}
