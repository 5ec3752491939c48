//! Serves what this node holds of another author's catalog: its copy says everything. A [`ServedLog`].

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

/// One reader's way through a catalog that somebody else wrote.
struct Forwarded {
    subscription: Arc<BucketSubscription>,
    granted: GrantedLog,
}

/// Serves a catalog that this node has a copy of, until the reader leaves or may not read it any more.
///
/// # Errors
/// When the reader may not have it, or the stream breaks.
pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    asked: &LogRequest,
    (subscription, held): (Arc<BucketSubscription>, Arc<LogReplica>),
) -> Result<(), SessionError> {
    let granted = GrantedLog::new(&cx.replication, held, subscription.stop.clone());
    if !granted.admits(&incoming.peer) {
        return Err(SessionError::Refused(CloseCode::Refused));
    }
    server::serve(&cx.replication, incoming, asked, &Forwarded { subscription, granted }).await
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
