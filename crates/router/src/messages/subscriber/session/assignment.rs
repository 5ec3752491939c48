//! The inputs of a session.

use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_core::wire::LogState;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::messages::context::Context;
use crate::messages::subscriber::recovery::identity::DestinationIdentity;
use crate::messages::subscription::Subscription;
use crate::replication::client::source_selection::Provider;

/// The provider's list of the author's logs.
pub type LogList = watch::Receiver<Vec<LogState>>;

/// One log to replicate.
pub struct Assignment {
    /// The log, as the provider listed it when it was assigned.
    pub log: LogState,
    /// The provider's latest list.
    pub logs: LogList,
    pub provider: Provider,
    pub destination: DestinationIdentity,
    /// The subscription's `start` skips the messages up to here.
    pub start: Option<Position>,
    /// The source timestamp up to which earlier logs of the same messages were applied.
    pub follows: u64,
}

/// What the steps that open a session share.
#[derive(Clone, Copy)]
pub(super) struct Opening<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    pub assignment: &'a Assignment,
    pub descriptor: &'a LogDescriptor,
    /// The subscription's id in the state stream.
    pub id: &'a str,
    /// Cancelled when the author recovers its log from this node, or another subscription needs the destination alone.
    pub halt: &'a CancellationToken,
}
