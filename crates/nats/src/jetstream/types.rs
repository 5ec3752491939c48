//! The JSON types of the JetStream API, with the fields that rhio uses. No IO.

use std::time::SystemTime;

mod account;
mod consumer;
mod json;
mod stream;
#[cfg(test)]
mod tests;

pub(crate) use account::Account;
pub(crate) use consumer::{AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy};
pub(crate) use stream::{
    ClusterInfo, DiscardPolicy, PeerInfo, RetentionPolicy, StorageType, StreamConfig, StreamInfo, SubjectTransform,
};

pub(crate) use crate::api_error::{ApiError, ErrorCode};

/// A timestamp of the API in nanoseconds since the Unix epoch; 0 for an earlier one, such as that of an empty stream.
pub(crate) fn unix_nanos(time: SystemTime) -> u64 {
    u64::try_from(rhio_dates::since_epoch(time).as_nanos()).unwrap_or_default()
}
