//! Forwards this node's copy of another author's catalog. Its operations have no separate payloads.

use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::wire::CloseCode;
use rhio_nats::state::LogSubject;
use rhio_net::links::Incoming;
use tokio::time::Instant;

use crate::objects::context::Context;
use crate::objects::subscription::BucketSubscription;
use crate::replication::granted_log::{GrantedLog, GrantedLogWatch};
use crate::replication::readership::Readership;
use crate::replication::replica::LogReplica;
use crate::replication::server::{self, EncodedBatch, LIVE_PRIORITY, LogRequest, ServedLog, bare};
use crate::replication::session_error::SessionError;
use crate::status::{Count, EntryStatus};

/// One reader's view of the catalog.
struct Forwarded {
    subscription: Arc<BucketSubscription>,
    granted: GrantedLog,
}

/// Forwards a catalog until the reader leaves or loses access.
pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    request: &LogRequest,
    (subscription, replica): (Arc<BucketSubscription>, Arc<LogReplica>),
) -> Result<(), SessionError> {
    let granted = GrantedLog::new(&cx.replication, replica, subscription.stop.clone());
    if !granted.admits(&incoming.peer) {
        return Err(SessionError::Refused(CloseCode::Refused));
    }
    server::serve(&cx.replication, incoming, request, &Forwarded { subscription, granted }).await
}

impl ServedLog for Forwarded {
    type Watch = GrantedLogWatch;
    type PayloadReader = ();
    const PRIORITY: i32 = LIVE_PRIORITY;
    const IS_PRUNED: bool = false;

    fn status(&self) -> &EntryStatus {
        &self.subscription.status
    }

    fn readership(&self) -> &Readership {
        &self.subscription.readership
    }

    fn admits(&self, reader: &PublicKey) -> bool {
        self.granted.admits(reader)
    }

    fn subject(&self) -> &LogSubject {
        &self.granted.replica.subject
    }

    fn state_lost(&self) {
        self.subscription.held.forget();
    }

    fn watch(&self) -> GrantedLogWatch {
        self.granted.watch()
    }

    fn head(&self, watch: &mut GrantedLogWatch) -> Result<Option<Head>, CloseCode> {
        self.granted.head(watch)
    }

    async fn changed(&self, watch: &mut GrantedLogWatch, reader: &PublicKey) -> Result<(), CloseCode> {
        self.granted.changed(watch, reader).await
    }

    fn payload_reader(&self) {}

    async fn load(&self, (): &mut (), operation: &Operation, _: Option<&Bytes>) -> Result<EncodedBatch, SessionError> {
        let count = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
        Ok(bare(operation, count))
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("catalog-forwarded");
    }
}
