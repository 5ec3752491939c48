//! The error in a response of the JetStream API.

use serde::Deserialize;
use thiserror::Error;

#[derive(Clone, Debug, Default, Deserialize, Error)]
#[serde(default)]
#[error("{description} (code {code}, error code {err_code})")]
pub(crate) struct ApiError {
    /// A status as in HTTP.
    pub code: u16,
    pub err_code: u32,
    pub description: String,
}

impl ApiError {
    pub fn error_code(&self) -> ErrorCode {
        ErrorCode(self.err_code.into())
    }
}

/// JetStream's own code of an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ErrorCode(pub u64);

impl ErrorCode {
    pub const ACCOUNT_RESOURCES_EXCEEDED: Self = Self(10002);
    pub const CLUSTER_NO_PEERS: Self = Self(10005);
    pub const CLUSTER_NOT_AVAILABLE: Self = Self(10008);
    pub const CONSUMER_NOT_FOUND: Self = Self(10014);
    pub const INSUFFICIENT_RESOURCES: Self = Self(10023);
    pub const MAXIMUM_CONSUMERS_LIMIT: Self = Self(10026);
    pub const MAXIMUM_STREAMS_LIMIT: Self = Self(10027);
    pub const MEMORY_RESOURCES_EXCEEDED: Self = Self(10028);
    pub const NO_MESSAGE_FOUND: Self = Self(10037);
    pub const JETSTREAM_NOT_ENABLED_FOR_ACCOUNT: Self = Self(10039);
    pub const SEQUENCE_NOT_FOUND: Self = Self(10043);
    pub const STORAGE_RESOURCES_EXCEEDED: Self = Self(10047);
    pub const STREAM_MESSAGE_EXCEEDS_MAXIMUM: Self = Self(10054);
    pub const STREAM_MESSAGE_DELETE_FAILED: Self = Self(10057);
    pub const STREAM_NOT_FOUND: Self = Self(10059);
    pub const STREAM_SUBJECT_OVERLAP: Self = Self(10065);
    pub const STREAM_WRONG_LAST_SEQUENCE: Self = Self(10071);
    pub const STREAM_REPLICAS_NOT_SUPPORTED: Self = Self(10074);
    pub const JETSTREAM_NOT_ENABLED: Self = Self(10076);
    pub const STREAM_STORE_FAILED: Self = Self(10077);
    pub const STREAM_HEADER_EXCEEDS_MAXIMUM: Self = Self(10097);
    pub const STREAM_SEALED: Self = Self(10109);
    pub const STREAM_MAX_BYTES_REQUIRED: Self = Self(10113);
    pub const CONSUMER_OFFLINE: Self = Self(10119);
    pub const NO_LIMITS: Self = Self(10120);
    pub const CONSUMER_MAX_PENDING_ACK_EXCESS: Self = Self(10121);
    pub const STREAM_MAX_STREAM_BYTES_EXCEEDED: Self = Self(10122);
    pub const STREAM_WRONG_LAST_SEQUENCE_CONSTANT: Self = Self(10164);
    pub const STREAM_TOO_MANY_REQUESTS: Self = Self(10167);
}
