//! The IO of [`rhio_messages_proto::subscriber::dedup`], which finds the messages that the destination has from another origin.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::wire::LogState;
use rhio_messages_proto::subscriber::dedup::io::{Driver, Rival};
use rhio_messages_proto::subscriber::dedup::{DedupError, Scopes, Target};
use rhio_nats::sink::Sink;
use rhio_nats::state::StateError;
use rhio_replication::client::source_selection::Provider;
use tokio::sync::watch;

use super::identity::DestinationIdentity;
use crate::subscriber::error::ApplyError;
use crate::{Context, Subscription};

mod destination;
mod provider;
mod state;

pub struct DedupIo<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    /// The subscription's id in the state stream.
    pub id: &'a str,
    pub descriptor: &'a LogDescriptor,
    pub sink: &'a Sink,
    pub destination: DestinationIdentity,
    pub provider: &'a Provider,
    /// The logs that the provider announces.
    pub logs: &'a watch::Receiver<Vec<LogState>>,
}

impl DedupIo<'_> {
    /// `skipped` is the watermark of the `start` setting.
    pub fn target<'t>(&'t self, scopes: &'t Scopes, skipped: Option<Position>) -> Target<'t, Self> {
        let Subscription { author, scope, subjects, start, .. } = self.subscription;
        Target {
            io: self,
            log: self.descriptor,
            author: *author,
            scope,
            scopes,
            subjects,
            start: *start,
            skipped,
            restored_at: self.destination.since,
        }
    }
}

impl Driver for DedupIo<'_> {
    type Error = ApplyError;
}

impl From<DedupError> for ApplyError {
    fn from(error: DedupError) -> Self {
        match error {
            DedupError::Recheck(recheck) => Self::Recheck(recheck),
            DedupError::Unverified { filter, through } => Self::HistoryUnverified { filter, through },
            DedupError::Unrecorded(through) => Self::HistoryUnrecorded(through),
            DedupError::ReplicaExhausted(replica) => Self::ReplicaExhausted(replica),
            DedupError::NothingPublished => Self::NothingPublished,
            DedupError::Stalled => Self::Stalled,
        }
    }
}

/// `destination` is the stream's id.
pub async fn load_scopes(cx: &Context, subscription: &Subscription, destination: u64) -> Result<Scopes, StateError> {
    let recorded = cx.state.filters_of_all_nodes(&subscription.stream, destination).await?;
    let me = cx.replication.me;
    Ok(Scopes::select(me, &subscription.scope, recorded, |scope| subscription.checkpoint_id_under(scope, destination)))
}

pub fn rivals(cx: &Context, subscription: &Subscription) -> Vec<Rival> {
    let mut others = cx.registry.subscriptions();
    others.retain(|other| {
        other.author != subscription.author
            && other.writes_to(&subscription.stream, &subscription.local_filter)
            && !other.stop.is_cancelled()
    });
    let logs_of = |other: &Subscription| other.replicas.all().iter().map(|copy| copy.descriptor.clone()).collect();
    others.iter().map(|other| Rival { author: other.author, logs: logs_of(other) }).collect()
}
