//! Errors as operators see them. A [`Diagnostic`] is a message and an [`ErrorCode`] with a stable name and a remedy.
//!
//! Errors of the lower crates are mapped to codes here, by exhaustive matches and never by their text. The router's own
//! errors are mapped beside their types.
//!
//! Errors in the replication of a collection have remedies of their own. Its members exchange deltas through streams
//! that rhio manages itself, so the usual advice to edit a stream or subscription would be wrong.

mod codes;
mod nats;

use std::fmt;

pub use codes::ErrorCode;
use rhio_blobs::bucket::{BucketError, Denied};
use rhio_core::text::without_digits;
use rhio_core::wire::CloseCode;
use rhio_net::links::report::ConnectionFailure;
use rhio_net::relay::failure::FailureKind;
use rhio_net::stream::StreamError;

/// An error code and a one-sentence message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    error_code: ErrorCode,
    message: String,
    /// Whether it is about the replication of a collection, a document store whose streams rhio manages itself.
    is_of_collection: bool,
    /// The error that keeps this one from ending. Its remedy applies instead.
    cause: Option<ErrorCode>,
}

impl Diagnostic {
    pub fn new(error_code: ErrorCode, message: impl Into<String>) -> Self {
        Self { error_code, message: message.into(), is_of_collection: false, cause: None }
    }

    pub fn error_code(&self) -> ErrorCode {
        self.error_code
    }

    /// The code's name in the API and in metrics.
    pub fn code(&self) -> &'static str {
        self.error_code.code()
    }

    pub fn remedy(&self) -> &'static str {
        let code = self.cause.unwrap_or(self.error_code);
        if self.is_of_collection { code.collection_remedy() } else { code.remedy() }
    }

    /// Keeps the code, and takes the remedy of the error that prolongs this one.
    #[must_use]
    pub fn with_cause(self, cause: Option<ErrorCode>) -> Self {
        Self { cause, ..self }
    }

    /// Marks it as belonging to a collection's publication or subscription, which have other remedies.
    #[must_use]
    pub fn of_collection(self, is_of_collection: bool) -> Self {
        Self { is_of_collection, ..self }
    }

    /// Whether both have the same code and, apart from numbers, the same message.
    pub fn is_similar(&self, other: &Self) -> bool {
        self.error_code == other.error_code && without_digits(&self.message) == without_digits(&other.message)
    }

    #[must_use]
    pub fn with_message(self, message: impl Into<String>) -> Self {
        Self { message: message.into(), ..self }
    }
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<CloseCode> for ErrorCode {
    fn from(code: CloseCode) -> Self {
        match code {
            CloseCode::Refused => Self::NotPublished,
            CloseCode::Protocol | CloseCode::Unverified | CloseCode::Diverged => Self::Violation,
            CloseCode::Unavailable | CloseCode::Crowded => Self::PeerUnavailable,
            CloseCode::Unread => Self::ObjectUnreadable,
            CloseCode::Stalled => Self::NoProgress,
            CloseCode::Done | CloseCode::Shutdown | CloseCode::Superseded => Self::ConnectionLost,
        }
    }
}

impl From<&StreamError> for ErrorCode {
    fn from(error: &StreamError) -> Self {
        match error {
            StreamError::Closed(code) | StreamError::Refused { code, .. } => (*code).into(),
            StreamError::Lost(_) => Self::ConnectionLost,
            StreamError::Timeout => Self::NoProgress,
            StreamError::Invalid(_) | StreamError::Truncated | StreamError::Unexpected => Self::Violation,
        }
    }
}

impl From<&ConnectionFailure> for ErrorCode {
    fn from(reason: &ConnectionFailure) -> Self {
        match reason {
            ConnectionFailure::Outdated => Self::PeerTooOld,
            _ if reason.is_refusal() => Self::PeerRefusesConnection,
            _ => Self::NotConnected,
        }
    }
}

impl From<FailureKind> for ErrorCode {
    fn from(kind: FailureKind) -> Self {
        match kind {
            FailureKind::Tls => Self::RelayTls,
            FailureKind::Proxy => Self::RelayProxy,
            FailureKind::Refused | FailureKind::Unreachable => Self::RelayNotConnected,
        }
    }
}

impl From<&BucketError> for ErrorCode {
    fn from(error: &BucketError) -> Self {
        match error {
            BucketError::Missing(_) => Self::BucketMissing,
            BucketError::Forbidden { why: Denied::Credentials, .. } => Self::S3Credentials,
            BucketError::Forbidden { why: Denied::Permission, .. } => Self::S3Permission,
            BucketError::Forbidden { why: Denied::Unsigned, .. } => Self::S3Unsigned,
            BucketError::Forbidden { why: Denied::Clock, .. } => Self::S3Clock,
            BucketError::Forbidden { why: Denied::Region, .. } => Self::S3Region,
            BucketError::Forbidden { why: Denied::Unknown, .. } => Self::S3Refuses,
            BucketError::Changed | BucketError::NoUpload => Self::ObjectChanging,
            BucketError::Conflict => Self::ObjectKeyInUse,
            BucketError::Archived(_) => Self::ObjectArchived,
            BucketError::Unsuitable(_) => Self::ObjectUnsuitable,
            BucketError::Retained(_) => Self::ObjectRetained,
            BucketError::Unconditional { .. } => Self::S3Unconditional,
            BucketError::Full { .. } => Self::BucketFull,
            BucketError::NotKept(_) => Self::ObjectLostAfterWrite,
            BucketError::Body(_) => Self::ContentFailed,
            BucketError::NeedsMultipart(_) | BucketError::Unavailable { .. } => Self::BucketUnavailable,
        }
    }
}

/// Any error that maps to a code becomes a diagnostic with the error's message.
impl<E: fmt::Display> From<&E> for Diagnostic
where
    for<'a> ErrorCode: From<&'a E>,
{
    fn from(error: &E) -> Self {
        Self::new(error.into(), error.to_string())
    }
}

impl ErrorCode {
    /// The suggested fix when a collection's replication has this error.
    pub fn collection_remedy(self) -> &'static str {
        match self {
            Self::StreamMissing => {
                "do not create it; rhio recreates a collection's streams and recovers the deltas from the other members; \
                 if this persists, see the collection's error in 'rhio status'"
            }
            Self::NotPublished | Self::NothingPublished => {
                "on that member, configure the collection with this node in 'members' (for votes, 'validation.voters'); \
                 if it is, 'rhio status' there shows whether the name resolves and the collection runs"
            }
            Self::PeerNotJoined => Self::CollectionMemberUnresolved.remedy(),
            Self::SubscriptionOverlaps => {
                "list that member once in the collection's 'members', by name or by public key"
            }
            Self::NoReplicaHasData => {
                "start that member; meanwhile rhio fetches its deltas from any other member that has them"
            }
            Self::NotCaptured | Self::StreamChanges | Self::StreamReadOnly | Self::StreamForgetsConsumers => {
                "undo the change to the collection's delta stream (nats stream edit), and remove any account mapping of \
                 'rhio-deltas.>'"
            }
            Self::StreamFullMessages | Self::StreamFullPerSubject | Self::StreamFullBytes => {
                "raise or remove that limit of the collection's delta stream (nats stream edit); it must not discard messages"
            }
            other => other.remedy(),
        }
    }
}

#[cfg(test)]
mod tests;
