//! Classifies the failures of NATS requests. No IO.
//!
//! The server's error code decides wherever there is one. It gives only text for why it closes a connection, which
//! limit a stream has reached, and a stream's last sequence. That text is parsed here.

use thiserror::Error;

use crate::api_error::ErrorCode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerFault {
    /// The stream does not exist.
    Missing,
    /// JetStream is disabled for this server or account.
    Disabled,
    Full(Limit),
    /// The stream is sealed, a mirror or a counter, and takes no ordinary messages.
    ReadOnly,
    /// JetStream dropped a message because the stream's ingest queue is full.
    IngestQueueFull,
    /// Any other JetStream error, with its code.
    Rejected(u64),
    /// The server or the account rejects a setting of the stream to be created.
    InvalidSetting(Setting),
    /// The request timed out, or had no responders.
    NoResponse,
    Forbidden,
    Credentials,
    /// The connection was lost, or could not be made.
    Lost,
    Other,
}

/// A limit that has been reached. Unless stated otherwise, it is one of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    Messages,
    /// Messages of one subject in the stream.
    PerSubject,
    Bytes,
    /// Bytes of one message in the stream.
    MessageSize,
    /// Storage of the account or of the server.
    Storage,
    /// Consumers of the stream or of the account.
    Consumers,
    /// Streams of the account.
    Streams,
}

/// A rejected setting of a new stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// The account requires `max_bytes`, or a smaller one.
    MaxBytes,
    Replicas,
    /// The subjects overlap those of another stream.
    Subjects,
}

/// No current leader has responded within an election timeout.
#[derive(Debug, Error)]
#[error("the stream has no leader, or two; a majority of its replicas must be running and reach each other")]
pub(crate) struct NoLeader;

/// A compare-and-set failed. The second code means that a competing write is still in flight.
const WRONG_LAST_SEQUENCE: [u64; 2] =
    [ErrorCode::STREAM_WRONG_LAST_SEQUENCE.0, ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT.0];
const DISK_FULL: &str = "no space left";
/// The code of a failed purge, among others.
const STREAM_GENERAL_ERROR: ErrorCode = ErrorCode(10051);
/// The stream does not have `allow_batched`.
const BATCHES_DISABLED: u64 = 10205;
/// The batch's reply subject is not understood, or the server has too many batches.
const BATCH_DECLINED: [u64; 3] = [10206, 10207, 10211];
/// The leader has not seen the batch's start.
const UNKNOWN_BATCH: u64 = 10208;
/// A message with the same id is not committed: it is in flight, or was rejected.
pub(crate) const DUPLICATE_IN_FLIGHT: u64 = 10158;

impl ServerFault {
    /// Classifies a JetStream error by its code. The description matters only for "store failed", which is one code for
    /// all limits, and for the general error.
    pub fn from_api_error(code: u64, text: &str) -> Self {
        match ErrorCode(code) {
            ErrorCode::STREAM_NOT_FOUND => Self::Missing,
            ErrorCode::JETSTREAM_NOT_ENABLED | ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT => Self::Disabled,
            ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM | ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM => {
                Self::Full(Limit::MessageSize)
            }
            ErrorCode::STREAM_SEALED => Self::ReadOnly,
            ErrorCode::MAXIMUM_CONSUMERS_LIMIT => Self::Full(Limit::Consumers),
            ErrorCode::MAXIMUM_STREAMS_LIMIT => Self::Full(Limit::Streams),
            ErrorCode::STREAM_SUBJECT_OVERLAP => Self::InvalidSetting(Setting::Subjects),
            ErrorCode::STREAM_TOO_MANY_REQUESTS => Self::IngestQueueFull,
            ErrorCode::STREAM_STORE_FAILED => limit(text).map_or(Self::Rejected(code), Self::Full),
            STREAM_GENERAL_ERROR if text.contains(DISK_FULL) => Self::Full(Limit::Storage),
            ErrorCode::ACCOUNT_RESOURCES_EXCEEDED
            | ErrorCode::INSUFFICIENT_RESOURCES
            | ErrorCode::STORAGE_RESOURCES_EXCEEDED
            | ErrorCode::MEMORY_RESOURCES_EXCEEDED => Self::Full(Limit::Storage),
            ErrorCode::STREAM_MAX_BYTES_REQUIRED | ErrorCode::STREAM_MAX_STREAM_BYTES_EXCEEDED => {
                Self::InvalidSetting(Setting::MaxBytes)
            }
            // The last code is that of a tiered account without a tier for this number of replicas.
            ErrorCode::STREAM_REPLICAS_NOT_SUPPORTED | ErrorCode::CLUSTER_NO_PEERS | ErrorCode::NO_LIMITS => {
                Self::InvalidSetting(Setting::Replicas)
            }
            _ => Self::Rejected(code),
        }
    }

    /// Whether a conditional publish was rejected because another message is the last.
    pub fn is_wrong_last_sequence(self) -> bool {
        matches!(self, Self::Rejected(code) if WRONG_LAST_SEQUENCE.contains(&code))
    }

    /// Whether a message was refused because the stream does not allow fast ingest.
    pub(crate) fn is_batching_disabled(self) -> bool {
        self == Self::Rejected(BATCHES_DISABLED)
    }

    /// Whether a stream that allows fast ingest has refused to start a batch.
    pub(crate) fn is_batch_declined(self) -> bool {
        matches!(self, Self::Rejected(code) if BATCH_DECLINED.contains(&code))
    }

    /// Whether a message was refused because the leader knows its id, and has not stored a message with it.
    pub fn is_id_conflict(self) -> bool {
        self == Self::Rejected(DUPLICATE_IN_FLIGHT)
    }

    /// Whether a refused write may succeed once the writer knows where the stream ends.
    pub(crate) fn is_retryable_write(self) -> bool {
        matches!(self, Self::Missing | Self::Rejected(UNKNOWN_BATCH | DUPLICATE_IN_FLIGHT))
            || self.is_wrong_last_sequence()
            || self.is_batching_disabled()
            || self.is_batch_declined()
    }
}

/// The limit that the description of a failed store names.
fn limit(text: &str) -> Option<Limit> {
    let limits = [
        ("maximum messages per subject", Limit::PerSubject),
        ("maximum messages", Limit::Messages),
        ("maximum bytes", Limit::Bytes),
        ("insufficient", Limit::Storage),
        (DISK_FULL, Limit::Storage),
    ];
    limits.into_iter().find(|(known, _)| text.contains(known)).map(|(_, limit)| limit)
}

/// The stream's last sequence, from the rejection of a conditional publish: "wrong last sequence: 17".
pub(crate) fn parse_last_sequence(text: &str) -> Option<u64> {
    text.strip_prefix("wrong last sequence: ")?.parse().ok()
}

/// Whether a connection error is about `max_control_line`, which a long subject exceeds.
pub(crate) fn is_control_line_error(text: &str) -> bool {
    text.to_lowercase().contains("maximum control line")
}

/// Whether a connection error is about the credentials: "authorization violation", "authentication expired". An
/// "authentication timeout" only means that `CONNECT` came too late.
pub(crate) fn is_auth_error(text: &str) -> bool {
    // The text may join the errors of several servers.
    let text = text.to_lowercase().replace("authentication timeout", "");
    text.contains("authorization") || text.contains("authentication")
}

/// Whether a connection error is about a limit of connections or subscriptions: "maximum account active connections
/// exceeded".
pub(crate) fn is_connection_limit(text: &str) -> bool {
    let text = text.to_lowercase();
    text.contains("maximum") && (text.contains("connections exceeded") || text.contains("subscriptions exceeded"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_decide_the_class() {
        for (code, fault) in [
            (10059, ServerFault::Missing),
            (10039, ServerFault::Disabled),
            (10076, ServerFault::Disabled),
            (10023, ServerFault::Full(Limit::Storage)),
            (10047, ServerFault::Full(Limit::Storage)),
            (10054, ServerFault::Full(Limit::MessageSize)),
            (10109, ServerFault::ReadOnly),
            (10167, ServerFault::IngestQueueFull),
            (10026, ServerFault::Full(Limit::Consumers)),
            (10027, ServerFault::Full(Limit::Streams)),
            (10113, ServerFault::InvalidSetting(Setting::MaxBytes)),
            (10122, ServerFault::InvalidSetting(Setting::MaxBytes)),
            (10074, ServerFault::InvalidSetting(Setting::Replicas)),
            (10120, ServerFault::InvalidSetting(Setting::Replicas)),
            (10065, ServerFault::InvalidSetting(Setting::Subjects)),
            (10001, ServerFault::Rejected(10001)),
        ] {
            assert_eq!(ServerFault::from_api_error(code, "maximum messages exceeded"), fault, "{code}");
        }
    }

    #[test]
    fn a_failed_store_is_classified_by_its_limit() {
        for (text, fault) in [
            ("maximum messages exceeded", ServerFault::Full(Limit::Messages)),
            ("maximum messages per subject exceeded", ServerFault::Full(Limit::PerSubject)),
            ("maximum bytes exceeded", ServerFault::Full(Limit::Bytes)),
            ("write /data/1.blk: no space left on device", ServerFault::Full(Limit::Storage)),
            ("something new", ServerFault::Rejected(10077)),
        ] {
            assert_eq!(ServerFault::from_api_error(10077, text), fault, "{text}");
        }
    }

    #[test]
    fn the_last_sequence_is_parsed_from_a_rejection() {
        assert_eq!(parse_last_sequence("wrong last sequence: 56105"), Some(56105));
        assert_eq!(parse_last_sequence("wrong last sequence"), None);
        assert!(is_control_line_error("Maximum Control Line Exceeded"));
    }

    #[test]
    fn auth_errors_and_connection_limits_are_recognised() {
        for text in ["Authorization Violation", "User Authentication Expired", "Account Authentication Expired"] {
            assert!(is_auth_error(text), "{text}");
        }
        assert!(!is_auth_error("Authentication Timeout"));
        assert!(is_auth_error("a:1: authentication timeout; b:1: authorization violation"));
        let limits = ["maximum connections exceeded", "maximum account active connections exceeded"];
        for text in limits.into_iter().chain(["Maximum Subscriptions Exceeded"]) {
            assert!(is_connection_limit(text) && !is_auth_error(text), "{text}");
        }
        assert!(!is_connection_limit("maximum payload exceeded"));
    }
}
