//! The JSON types of the JetStream API that rhio takes from async-nats.

use std::time::SystemTime;

pub(crate) use async_nats::jetstream::account::Account;
pub(super) use async_nats::jetstream::consumer::IntoConsumerConfig;
pub(crate) use async_nats::jetstream::consumer::pull::Config as ConsumerConfig;
pub(crate) use async_nats::jetstream::consumer::{AckPolicy, DeliverPolicy, Info as ConsumerInfo};
pub(crate) use async_nats::jetstream::message::StreamMessage;
pub(super) use async_nats::jetstream::stream::RawMessage;
pub(crate) use async_nats::jetstream::stream::{
    ClusterInfo, Config as StreamConfig, DiscardPolicy, Info as StreamInfo, PeerInfo, RetentionPolicy, StorageType,
    SubjectTransform,
};
pub(crate) use async_nats::jetstream::{Error as ApiError, ErrorCode};

/// A timestamp of the API in nanoseconds since the Unix epoch; 0 for an earlier one, such as that of an empty stream.
pub(crate) fn unix_nanos(time: impl Into<SystemTime>) -> u64 {
    u64::try_from(rhio_dates::since_epoch(time.into()).as_nanos()).unwrap_or_default()
}
