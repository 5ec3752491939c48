//! Serves this node's copy of another author's catalog (the signed log of a bucket's changes) to a third node. The
//! author's forwarding grant, a signed list of readers, decides who may read it. Object content is requested
//! separately.

use std::sync::Arc;

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::log::operation::Operation;
use rhio_core::wire::CloseCode;
use rhio_net::links::Incoming;
use tokio::time::Instant;

use crate::objects::context::Context;
use crate::objects::subscription::BucketSubscription;
use crate::replication::forwarding::granted_log::{Forwarder, ForwarderParts, GrantedLog};
use crate::replication::logs::replica::LogReplica;
use crate::replication::server::{self, EncodedBatch, LIVE_PRIORITY, LogRequest, ServedLog, without_payloads};
use crate::replication::session_error::SessionError;
use crate::status::Count;

struct Forwarded {
    subscription: Arc<BucketSubscription>,
    granted: GrantedLog,
}

/// Forwards a catalog until the reader leaves or loses access.
pub async fn serve(
    cx: &Context,
    incoming: &mut Incoming,
    request: &LogRequest,
    subscription: Arc<BucketSubscription>,
    replica: Arc<LogReplica>,
) -> Result<(), SessionError> {
    let granted = GrantedLog::new(&cx.replication, replica, subscription.stop.clone());
    if !granted.admits(&incoming.peer) {
        return Err(SessionError::Refused(CloseCode::Refused));
    }
    server::serve(&cx.replication, incoming, request, &Forwarded { subscription, granted }).await
}

impl Forwarder for Forwarded {
    fn parts(&self) -> ForwarderParts<'_> {
        let subscription = &*self.subscription;
        ForwarderParts {
            granted: &self.granted,
            status: &subscription.status,
            readership: &subscription.readership,
            replicas: &subscription.catalog_copies,
        }
    }
}

impl ServedLog for Forwarded {
    type PayloadReader = ();
    const PRIORITY: i32 = LIVE_PRIORITY;
    const IS_PRUNED: bool = false;

    fn payload_reader(&self) {}

    async fn load(&self, (): &mut (), operation: &Operation, _: Option<&Bytes>) -> Result<EncodedBatch, SessionError> {
        let count = Count { messages: operation.entries().len() as u64, bytes: operation.raw().len() as u64 };
        Ok(without_payloads(operation, count))
    }

    fn sent(&self, _: &Operation, _: &PublicKey, _: Instant, _: Count) {
        failpoint::hit("catalog-forwarded");
    }
}
