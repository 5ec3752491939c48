//! Keeps overlapping subscriptions from one author into one stream in order.
//!
//! Where two subscriptions match a message, only one writes it, which is called the *primary*. An operation waits here
//! until every primary has checkpointed it. So each subscription's checkpoint covers its whole filter.

use std::time::Duration;

use rhio_core::id::{LogId, OpSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::tail::Tail;
use rhio_core::subject::Filter;
use rhio_core::wire::Batch;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::subscriber::error::ApplyError;
use crate::{Context, Subscription};

/// How long a batch waits before the subscription reports that. It is less than the stall timeout, which blames the peer.
const WAIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a primary is resolved again. A reload may replace it, and it may not have opened the log yet.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);

/// The operation that a delayed batch waits for.
#[derive(Clone, Copy)]
pub(super) struct AwaitedOperation {
    seq: OpSeq,
    deadline: Instant,
}

impl AwaitedOperation {
    /// An operation that does not decode counts as the first. Verification rejects it later.
    pub fn of(batch: &Batch) -> Self {
        let seq = Operation::read_stored(batch.operation.clone()).map_or(OpSeq(0), |operation| operation.seq());
        Self { seq, deadline: Instant::now() + WAIT_TIMEOUT }
    }
}

pub(super) struct Primaries<'a> {
    cx: &'a Context,
    subscription: &'a Subscription,
    log: LogId,
    filters: Vec<&'a Filter>,
}

impl<'a> Primaries<'a> {
    /// `None` if no other subscription writes any of this subscription's messages from the log.
    pub fn of(cx: &'a Context, subscription: &'a Subscription, log: &'a LogDescriptor) -> Option<Self> {
        let filters: Vec<_> = subscription.scope.primaries_in(log.filter()?).collect();
        (!filters.is_empty()).then(|| Self { cx, subscription, log: log.id(), filters })
    }

    /// Watches the checkpoint of the primary with this filter, which is the end of its local copy of the log (in
    /// `replicas`). `None` until it is running and has opened the log.
    fn checkpoint(&self, filter: &Filter) -> Option<watch::Receiver<Tail>> {
        let all = self.cx.registry.subscriptions();
        let ours = self.subscription;
        let primary = all.iter().find(|other| {
            (other.author, &other.stream, &other.filter) == (ours.author, &ours.stream, filter)
                && !other.stop.is_cancelled()
        });
        Some(primary?.replicas.find(self.log)?.end())
    }

    /// Waits until every primary has checkpointed the operation. Cancel-safe.
    pub async fn committed(&self, awaited: AwaitedOperation) -> Result<(), ApplyError> {
        let has_passed = |end: &Tail| end.head.is_some_and(|head| head.seq >= awaited.seq);
        for &filter in &self.filters {
            loop {
                match self.checkpoint(filter) {
                    Some(mut end) => {
                        let waiting = async { end.wait_for(has_passed).await.is_ok() };
                        if timeout(LOOKUP_INTERVAL, waiting).await == Ok(true) {
                            break;
                        }
                    }
                    None => sleep(LOOKUP_INTERVAL).await,
                }
                if Instant::now() >= awaited.deadline {
                    return Err(ApplyError::PrimaryBehind(filter.clone()));
                }
            }
        }
        Ok(())
    }
}
