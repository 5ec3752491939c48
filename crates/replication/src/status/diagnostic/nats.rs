//! Maps the errors of `rhio_nats` to the error codes that operators see.
//!
//! The code depends on the stream: a source is the stream that a publication reads, a sink the destination that a
//! subscription writes, and the state stream holds rhio's own logs and checkpoints.

use rhio_nats::client::connect::ConnectError;
use rhio_nats::client::inspector;
use rhio_nats::connection::WriteError;
use rhio_nats::connection::raw::Lost;
use rhio_nats::connection::raw::exchange::AskError;
use rhio_nats::fault::{Limit, ServerFault, Setting};
use rhio_nats::jetstream::facts::{Retention, StreamFacts};
use rhio_nats::mirror::leaf::LeafError;
use rhio_nats::read::ReadError;
use rhio_nats::sink::SinkError;
use rhio_nats::source::SourceError;
use rhio_nats::state::StateError;

use super::{Diagnostic, ErrorCode};

impl Diagnostic {
    /// A warning if a source stream deletes inactive consumers, which loses messages during a long outage of rhio.
    pub fn inactive_threshold(stream: &StreamFacts) -> Option<Self> {
        let threshold = stream.max_reader_downtime()?;
        let message = format!(
            "stream '{}' deletes rhio's consumer after {threshold:?} of inactivity (inactive_threshold in \
             consumer_limits); if rhio is down for longer, pending messages and those published until it returns are \
             lost",
            stream.name
        );
        Some(Self::new(ErrorCode::StreamForgetsConsumers, message))
    }

    /// Why a publication of this stream cannot have `consumers`; `None` if it can.
    pub fn consumers_on_queue(stream: &StreamFacts) -> Option<Self> {
        let reason = match stream.retention {
            Retention::Limits => return None,
            Retention::WorkQueue => "is a work queue; it is not published, because that would take its workers' jobs",
            Retention::Interest => "has interest retention; its messages are replicated, but no consumer can follow",
        };
        let message = format!("'consumers' needs limits retention, and stream '{}' {reason}", stream.name);
        Some(Self::new(ErrorCode::ConsumersOnQueue, message))
    }
}

/// The code for a server error on a source or destination stream. `otherwise` is for errors without a specific code.
fn of_fault(fault: ServerFault, otherwise: ErrorCode) -> ErrorCode {
    match fault {
        ServerFault::Missing => ErrorCode::StreamMissing,
        ServerFault::Disabled => ErrorCode::JetStreamDisabled,
        ServerFault::Full(Limit::Messages) => ErrorCode::StreamFullMessages,
        ServerFault::Full(Limit::PerSubject) => ErrorCode::StreamFullPerSubject,
        ServerFault::Full(Limit::Bytes) => ErrorCode::StreamFullBytes,
        ServerFault::Full(Limit::MessageSize) => ErrorCode::MessageTooLarge,
        ServerFault::Full(Limit::Storage) => ErrorCode::NatsStorageFull,
        ServerFault::Full(Limit::Consumers) => ErrorCode::StreamFullConsumers,
        ServerFault::Full(Limit::Streams) => ErrorCode::AccountFullStreams,
        ServerFault::ReadOnly => ErrorCode::StreamReadOnly,
        ServerFault::IngestQueueFull => ErrorCode::NatsOverrun,
        ServerFault::NoResponse => ErrorCode::NatsTimeout,
        ServerFault::Forbidden => ErrorCode::NatsPermission,
        ServerFault::Credentials => ErrorCode::NatsCredentials,
        ServerFault::Lost => ErrorCode::NatsLost,
        ServerFault::Rejected(_) if fault.is_id_conflict() => ErrorCode::StreamRemembersId,
        ServerFault::Rejected(_) | ServerFault::InvalidSetting(_) | ServerFault::Other => otherwise,
    }
}

/// The same for the state stream, whose limits must not be mistaken for those of a source or destination.
fn of_state_fault(fault: ServerFault) -> ErrorCode {
    match fault {
        ServerFault::InvalidSetting(Setting::MaxBytes) => return ErrorCode::StateMaxBytes,
        ServerFault::InvalidSetting(Setting::Replicas) => return ErrorCode::StateReplicas,
        ServerFault::InvalidSetting(Setting::Subjects) => return ErrorCode::StateSubjects,
        ServerFault::Full(Limit::MessageSize) => return ErrorCode::StateMessageSize,
        ServerFault::Full(Limit::Bytes | Limit::Messages) => return ErrorCode::StateFull,
        _ => {}
    }
    match of_fault(fault, ErrorCode::StateFailed) {
        error_code @ (ErrorCode::JetStreamDisabled
        | ErrorCode::AccountFullStreams
        | ErrorCode::StreamFullConsumers
        | ErrorCode::NatsOverrun
        | ErrorCode::NatsStorageFull
        | ErrorCode::NatsTimeout
        | ErrorCode::NatsPermission
        | ErrorCode::NatsCredentials
        | ErrorCode::NatsLost) => error_code,
        _ => ErrorCode::StateFailed,
    }
}

impl From<&ConnectError> for ErrorCode {
    fn from(error: &ConnectError) -> Self {
        match error {
            ConnectError::Unauthorized { .. } | ConnectError::Auth(_) => Self::NatsCredentials,
            ConnectError::Tls { .. } => Self::NatsTls,
            ConnectError::ConnectionLimit { .. } => Self::NatsConnectionLimit,
            ConnectError::Unreachable { .. } => Self::NatsUnreachable,
            ConnectError::File { .. } => Self::NatsFile,
        }
    }
}

impl From<&LeafError> for ErrorCode {
    fn from(error: &LeafError) -> Self {
        match error {
            LeafError::Connect(ConnectError::Unreachable { .. }) => Self::LeafUnreachable,
            LeafError::Connect(error) => error.into(),
            LeafError::Lost(lost) | LeafError::Write(WriteError::Lost(lost)) => lost.into(),
            LeafError::Write(_) => Self::StreamFailed,
            LeafError::Denied(_) => Self::NatsPermission,
            LeafError::OtherAccount => Self::LeafAccount,
            LeafError::OldServer(_) => Self::NatsLacksFeature,
        }
    }
}

impl From<&Lost> for ErrorCode {
    fn from(lost: &Lost) -> Self {
        match lost {
            lost if lost.is_crowded() => Self::NatsConnectionLimit,
            lost if lost.is_refusal() => Self::NatsCredentials,
            _ => Self::NatsLost,
        }
    }
}

impl From<&AskError> for ErrorCode {
    fn from(error: &AskError) -> Self {
        match error {
            AskError::Connect(error) => error.into(),
            AskError::Lost(lost) => lost.into(),
            AskError::Denied(_) => Self::NatsPermission,
            AskError::Write(_) => Self::StreamFailed,
            AskError::TimedOut(_) => Self::NatsTimeout,
        }
    }
}

impl From<&ReadError> for ErrorCode {
    fn from(error: &ReadError) -> Self {
        match error {
            ReadError::Nats(error) => of_fault(error.fault(), Self::StreamFailed),
            ReadError::Request(error) => error.into(),
            ReadError::Ended { .. }
            | ReadError::Response(_)
            | ReadError::BinarySubject(_)
            | ReadError::NeedsDirectGet(_)
            | ReadError::InvalidAckSubject(_) => Self::StreamFailed,
            ReadError::Stalled => Self::NatsTimeout,
        }
    }
}

impl From<&SourceError> for ErrorCode {
    fn from(error: &SourceError) -> Self {
        match error {
            SourceError::Missing(_) => Self::StreamMissing,
            SourceError::NotCaptured { .. } | SourceError::Transformed { .. } => Self::NotCaptured,
            SourceError::Consumer { fault, .. } => of_fault(*fault, Self::StreamRefuses),
            SourceError::Nats { source, .. } => of_fault(source.fault(), Self::StreamFailed),
            SourceError::Interrupted(_) => Self::StreamFailed,
            SourceError::Read(error) => error.into(),
        }
    }
}

impl From<&SinkError> for ErrorCode {
    fn from(error: &SinkError) -> Self {
        match error {
            SinkError::Connect(error) => error.into(),
            SinkError::Missing(_) => Self::StreamMissing,
            SinkError::NotCaptured { .. } => Self::NotCaptured,
            SinkError::Transformed { .. } | SinkError::Mapped { .. } => Self::StreamChanges,
            SinkError::IsSource(_) => Self::StreamIsSource,
            SinkError::Overlap(overlap) if overlap.is_loop() => Self::ReplicationLoop,
            SinkError::Overlap(_) => Self::StreamFailed,
            SinkError::Rejected { fault, .. } => of_fault(*fault, Self::StreamRefuses),
            SinkError::TooLarge { .. } => Self::MessageTooLarge,
            SinkError::SubjectTooLong(_) => Self::SubjectTooLong,
            SinkError::Denied(_) => Self::NatsPermission,
            SinkError::Encode(_) => Self::Unreplicable,
            SinkError::Lost(lost) if lost.is_long_line() => Self::SubjectTooLong,
            SinkError::Lost(lost) => lost.into(),
            SinkError::ClaimHeld(_) => Self::PrivateKeyInUse,
            SinkError::NotEvicted(_) => Self::NotEvicted,
            SinkError::Nats { source, .. } => of_fault(source.fault(), Self::StreamFailed),
            SinkError::Read(error) => error.into(),
        }
    }
}

impl From<&StateError> for ErrorCode {
    fn from(error: &StateError) -> Self {
        match error {
            StateError::Nats { source, .. } => of_state_fault(source.fault()),
            StateError::Request { error, .. } => error.into(),
            StateError::Conflict { .. } => Self::PrivateKeyInUse,
            StateError::Corrupt { .. } | StateError::Format { .. } => Self::StateDamaged,
            StateError::Read(ReadError::Nats(error)) => of_state_fault(error.fault()),
            StateError::Read(ReadError::Request(error)) => error.into(),
            StateError::Read(
                ReadError::Ended { .. }
                | ReadError::Response(_)
                | ReadError::BinarySubject(_)
                | ReadError::NeedsDirectGet(_)
                | ReadError::InvalidAckSubject(_),
            ) => Self::StateFailed,
            StateError::Read(ReadError::Stalled) => Self::NatsTimeout,
        }
    }
}

impl From<&rhio_nats::jetstream::Error> for ErrorCode {
    fn from(error: &rhio_nats::jetstream::Error) -> Self {
        of_fault(error.fault(), Self::StreamFailed)
    }
}

impl From<&inspector::StreamError> for ErrorCode {
    fn from(error: &inspector::StreamError) -> Self {
        match error {
            inspector::StreamError::Missing => Self::StreamMissing,
            inspector::StreamError::Rejected(fault, _) => of_fault(*fault, Self::StreamRefuses),
            inspector::StreamError::NoResponse(_) => Self::NatsTimeout,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_stream_limits_have_their_own_codes() {
        for (limit, error_code) in [
            (Limit::MessageSize, ErrorCode::StateMessageSize),
            (Limit::Consumers, ErrorCode::StreamFullConsumers),
            (Limit::Storage, ErrorCode::NatsStorageFull),
            (Limit::Bytes, ErrorCode::StateFull),
        ] {
            assert_eq!(of_state_fault(ServerFault::Full(limit)), error_code);
        }
    }
}
