//! What the server's refusals and the library's errors are, as kinds.
//!
//! Wherever the server gives a code, the code decides. For some things it gives words alone: why it ends a connection,
//! which limit of a stream has been reached, and where a stream ends. These words are read here and nowhere else.

use async_nats::jetstream::ErrorCode;
use thiserror::Error;

pub(crate) use crate::legacy::Complaint; // legacy

/// What a server or the connection to it did instead of what it was asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerFault {
    /// There is no such stream.
    Missing,
    /// JetStream is off for this server or account.
    Disabled,
    /// A limit is reached.
    Full(Limit),
    /// The stream is sealed, a mirror or a counter: nobody writes messages like ours to it.
    ReadOnly,
    /// JetStream dropped a message, because they come faster than the stream takes them.
    Overrun,
    /// JetStream refused, with this code of its own.
    Refused(u64),
    /// The server or the account takes no stream that is as this one was to be.
    Unsuited(Setting),
    /// Nothing came in time, or nobody is there to answer.
    Silent,
    /// The user may not ask for it.
    Forbidden,
    /// The server does not take us any more.
    Credentials,
    /// The connection is gone.
    Lost,
    /// The library gives no reason that is known here.
    Other,
}

/// What there is too much of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// Messages of the stream.
    Messages,
    /// Messages of one subject in the stream.
    PerSubject,
    /// Bytes of the stream.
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

/// What a stream that is created has to have in another way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setting {
    /// How many bytes it may take: the account wants that to be said, or less of it.
    MaxBytes,
    /// How many replicas it has.
    Replicas,
    /// Its subjects: another stream has them.
    Subjects,
}

/// No current leader has responded within an election timeout.
#[derive(Debug, Error)]
#[error("the stream has no leader, or two; a majority of its replicas must be running and reach each other")]
pub(crate) struct NoLeader;

/// JetStream's numbers for its own errors.
const STREAM_NOT_FOUND: u64 = ErrorCode::STREAM_NOT_FOUND.0;
const NOT_ENABLED: u64 = ErrorCode::JETSTREAM_NOT_ENABLED.0;
const NOT_ENABLED_FOR_ACCOUNT: u64 = ErrorCode::JETSTREAM_NOT_ENABLED_FOR_ACCOUNT.0;
const STORE_FAILED: u64 = ErrorCode::STREAM_STORE_FAILED.0;
const MESSAGE_EXCEEDS_MAXIMUM: u64 = ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM.0;
const HEADER_EXCEEDS_MAXIMUM: u64 = ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM.0;
const TOO_MANY_REQUESTS: u64 = ErrorCode::STREAM_TOO_MANY_REQUESTS.0;
const MAXIMUM_CONSUMERS: u64 = ErrorCode::MAXIMUM_CONSUMERS_LIMIT.0;
const MAXIMUM_STREAMS: u64 = ErrorCode::MAXIMUM_STREAMS_LIMIT.0;
/// Said of a message that expects another one to be the last under its subject; the second while one of them is on its way.
const OUTDATED: [u64; 2] = [ErrorCode::STREAM_WRONG_LAST_SEQUENCE.0, ErrorCode::STREAM_WRONG_LAST_SEQUENCE_CONSTANT.0];
/// The stream does not have `allow_batched`.
const BATCHES_DISABLED: u64 = 10205;
/// The batch's reply subject is not understood, or the server has too many batches.
const BATCH_DECLINED: [u64; 3] = [10206, 10207, 10211];
/// The leader has not seen the batch's start.
const UNKNOWN_BATCH: u64 = 10208;
/// A message with the same id is not committed: it is in flight, or was rejected.
pub(crate) const DUPLICATE_IN_FLIGHT: u64 = 10158;
const SUBJECTS_OVERLAP: u64 = ErrorCode::STREAM_SUBJECT_OVERLAP.0;
const SEALED: u64 = ErrorCode::STREAM_SEALED.0;
const OF_MAX_BYTES: [u64; 2] = [ErrorCode::STREAM_MAX_BYTES_REQUIRED.0, ErrorCode::STREAM_MAX_STREAM_BYTES_EXCEEDED.0];
/// The last one is that of an account whose limits are for certain numbers of replicas.
const OF_REPLICAS: [u64; 3] =
    [ErrorCode::STREAM_REPLICAS_NOT_SUPPORTED.0, ErrorCode::CLUSTER_NO_PEERS.0, ErrorCode::NO_LIMITS.0];
const OUT_OF_STORAGE: [u64; 4] = [
    ErrorCode::ACCOUNT_RESOURCES_EXCEEDED.0,
    ErrorCode::INSUFFICIENT_RESOURCES.0,
    ErrorCode::STORAGE_RESOURCES_EXCEEDED.0,
    ErrorCode::MEMORY_RESOURCES_EXCEEDED.0,
];

impl ServerFault {
    /// What JetStream's answer says: its code for the error, and its words. The words count for one code alone, that of a
    /// message that could not be stored, which is one code for all limits.
    pub fn answered(code: u64, words: &str) -> Self {
        match code {
            STREAM_NOT_FOUND => Self::Missing,
            NOT_ENABLED | NOT_ENABLED_FOR_ACCOUNT => Self::Disabled,
            MESSAGE_EXCEEDS_MAXIMUM | HEADER_EXCEEDS_MAXIMUM => Self::Full(Limit::MessageSize),
            SEALED => Self::ReadOnly,
            MAXIMUM_CONSUMERS => Self::Full(Limit::Consumers),
            MAXIMUM_STREAMS => Self::Full(Limit::Streams),
            SUBJECTS_OVERLAP => Self::Unsuited(Setting::Subjects),
            TOO_MANY_REQUESTS => Self::Overrun,
            STORE_FAILED => limit(words).map_or(Self::Refused(code), Self::Full),
            code if OUT_OF_STORAGE.contains(&code) => Self::Full(Limit::Storage),
            code if OF_MAX_BYTES.contains(&code) => Self::Unsuited(Setting::MaxBytes),
            code if OF_REPLICAS.contains(&code) => Self::Unsuited(Setting::Replicas),
            code => Self::Refused(code),
        }
    }

    /// Whether a message was refused because something else was stored that it does not know.
    pub fn is_outdated(self) -> bool {
        matches!(self, Self::Refused(code) if OUTDATED.contains(&code))
    }

    /// Whether a message was refused because the stream does not allow fast ingest.
    pub(crate) fn is_batching_disabled(self) -> bool {
        self == Self::Refused(BATCHES_DISABLED)
    }

    /// Whether a stream that allows fast ingest has refused to start a batch.
    pub(crate) fn is_batch_declined(self) -> bool {
        matches!(self, Self::Refused(code) if BATCH_DECLINED.contains(&code))
    }

    /// Whether a message was refused because the leader knows its id, and has not stored a message with it.
    pub fn is_id_conflict(self) -> bool {
        self == Self::Refused(DUPLICATE_IN_FLIGHT)
    }

    /// Whether a refused write may succeed once the writer knows where the stream ends.
    pub(crate) fn is_retryable_write(self) -> bool {
        matches!(self, Self::Missing | Self::Refused(UNKNOWN_BATCH | DUPLICATE_IN_FLIGHT))
            || self.is_outdated()
            || self.is_batching_disabled()
            || self.is_batch_declined()
    }
}

/// Which limit the server names. It has words alone for this.
fn limit(words: &str) -> Option<Limit> {
    [
        ("maximum messages per subject", Limit::PerSubject),
        ("maximum messages", Limit::Messages),
        ("maximum bytes", Limit::Bytes),
        ("insufficient", Limit::Storage),
        ("no space left", Limit::Storage),
    ]
    .into_iter()
    .find(|(known, _)| words.contains(known))
    .map(|(_, limit)| limit)
}

/// The last number that a stream has given, in what it says when another one was expected: "wrong last sequence: 17".
pub(crate) fn last_given(words: &str) -> Option<u64> {
    words.strip_prefix("wrong last sequence: ")?.parse().ok()
}

/// Whether the server ends a connection because a line was too long: that with a message's subject.
pub(crate) fn is_long_line(words: &str) -> bool {
    words.to_lowercase().contains("maximum control line")
}

/// Whether the server ends a connection, or does not take it, because of who we are. It has words alone for this:
/// "authorization violation", "authentication expired". An "authentication timeout" only means that the login came too late.
pub(crate) fn is_refusal(words: &str) -> bool {
    // The words may be those of several servers.
    let words = words.to_lowercase().replace("authentication timeout", "");
    words.contains("authorization") || words.contains("authentication")
}

/// Whether the server ends a connection, or does not take it, because there are as many connections or subscriptions as
/// there may be: "maximum account active connections exceeded".
pub(crate) fn is_crowded(words: &str) -> bool {
    let words = words.to_lowercase();
    words.contains("maximum") && (words.contains("connections exceeded") || words.contains("subscriptions exceeded"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jetstreams_codes_decide() {
        for (code, fault) in [
            (10059, ServerFault::Missing),
            (10039, ServerFault::Disabled),
            (10076, ServerFault::Disabled),
            (10023, ServerFault::Full(Limit::Storage)),
            (10047, ServerFault::Full(Limit::Storage)),
            (10054, ServerFault::Full(Limit::MessageSize)),
            (10109, ServerFault::ReadOnly),
            (10167, ServerFault::Overrun),
            (10026, ServerFault::Full(Limit::Consumers)),
            (10027, ServerFault::Full(Limit::Streams)),
            (10113, ServerFault::Unsuited(Setting::MaxBytes)),
            (10122, ServerFault::Unsuited(Setting::MaxBytes)),
            (10074, ServerFault::Unsuited(Setting::Replicas)),
            (10120, ServerFault::Unsuited(Setting::Replicas)),
            (10065, ServerFault::Unsuited(Setting::Subjects)),
            (10001, ServerFault::Refused(10001)),
        ] {
            assert_eq!(ServerFault::answered(code, "maximum messages exceeded"), fault, "{code}");
        }
    }

    #[test]
    fn a_message_that_is_not_stored_is_told_apart_by_the_limit() {
        for (words, fault) in [
            ("maximum messages exceeded", ServerFault::Full(Limit::Messages)),
            ("maximum messages per subject exceeded", ServerFault::Full(Limit::PerSubject)),
            ("maximum bytes exceeded", ServerFault::Full(Limit::Bytes)),
            ("write /data/1.blk: no space left on device", ServerFault::Full(Limit::Storage)),
            ("something new", ServerFault::Refused(10077)),
        ] {
            assert_eq!(ServerFault::answered(10077, words), fault, "{words}");
        }
    }

    #[test]
    fn the_end_of_a_stream_is_read_in_what_it_says() {
        assert_eq!(last_given("wrong last sequence: 56105"), Some(56105));
        assert_eq!(last_given("wrong last sequence"), None);
        assert!(is_long_line("Maximum Control Line Exceeded"));
    }

    #[test]
    fn what_the_server_says_of_credentials_is_known() {
        for words in ["Authorization Violation", "User Authentication Expired", "Account Authentication Expired"] {
            assert!(is_refusal(words), "{words}");
        }
        assert!(!is_refusal("Authentication Timeout"));
        assert!(is_refusal("a:1: authentication timeout; b:1: authorization violation"));
        let crowded = ["maximum connections exceeded", "maximum account active connections exceeded"];
        for words in crowded.into_iter().chain(["Maximum Subscriptions Exceeded"]) {
            assert!(is_crowded(words) && !is_refusal(words), "{words}");
        }
        assert!(!is_crowded("maximum payload exceeded"));
    }
}
