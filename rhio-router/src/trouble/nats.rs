//! What NATS says, as causes.

use rhio_nats::connect::ConnectError;
use rhio_nats::fault::{Limit, ServerFault, Setting};
use rhio_nats::raw::connection::Lost;
use rhio_nats::raw::exchange::AskError;
use rhio_nats::reader::ReadError;
use rhio_nats::sink::SinkError;
use rhio_nats::source::SourceError;
use rhio_nats::state::StateError;
use rhio_nats::survey::{self, StreamFacts};

use super::{Cause, Trouble};

impl Trouble {
    /// What a stream that is published does to its readers one day, though it works now.
    pub fn foreseen(stream: &StreamFacts) -> Option<Self> {
        let within = stream.waits_for()?;
        let words = format!(
            "stream '{}' deletes rhio's consumer after {within:?} of inactivity (inactive_threshold in \
             consumer_limits); if rhio is down for longer, pending messages and those published until it returns are \
             lost",
            stream.name
        );
        Some(Self::new(Cause::StreamForgetsConsumers, words))
    }
}

/// What a refusal of NATS means for a stream; `otherwise` where it is about this stream alone.
fn of_fault(fault: ServerFault, otherwise: Cause) -> Cause {
    match fault {
        ServerFault::Missing => Cause::StreamMissing,
        ServerFault::Disabled => Cause::JetStreamDisabled,
        ServerFault::Full(Limit::Messages) => Cause::StreamFullMessages,
        ServerFault::Full(Limit::PerSubject) => Cause::StreamFullPerSubject,
        ServerFault::Full(Limit::Bytes) => Cause::StreamFullBytes,
        ServerFault::Full(Limit::MessageSize) => Cause::MessageTooLarge,
        ServerFault::Full(Limit::Storage) => Cause::NatsStorageFull,
        ServerFault::Full(Limit::Consumers) => Cause::StreamFullConsumers,
        ServerFault::Full(Limit::Streams) => Cause::AccountFullStreams,
        ServerFault::ReadOnly => Cause::StreamReadOnly,
        ServerFault::Overrun => Cause::NatsOverrun,
        ServerFault::Silent => Cause::NatsSilent,
        ServerFault::Forbidden => Cause::NatsPermission,
        ServerFault::Credentials => Cause::NatsCredentials,
        ServerFault::Lost => Cause::NatsLost,
        ServerFault::Refused(_) | ServerFault::Unsuited(_) | ServerFault::Other => otherwise,
    }
}

/// The same for rhio's own stream, whose limits are not the local stream's.
fn of_state_fault(fault: ServerFault) -> Cause {
    match fault {
        ServerFault::Unsuited(Setting::MaxBytes) => return Cause::StateMaxBytes,
        ServerFault::Unsuited(Setting::Replicas) => return Cause::StateReplicas,
        ServerFault::Unsuited(Setting::Subjects) => return Cause::StateSubjects,
        ServerFault::Full(Limit::MessageSize) => return Cause::StateMessageSize,
        ServerFault::Full(Limit::Bytes | Limit::Messages) => return Cause::StateFull,
        _ => {}
    }
    match of_fault(fault, Cause::StateFailed) {
        cause @ (Cause::JetStreamDisabled
        | Cause::AccountFullStreams
        | Cause::StreamFullConsumers
        | Cause::NatsOverrun
        | Cause::NatsStorageFull
        | Cause::NatsSilent
        | Cause::NatsPermission
        | Cause::NatsCredentials
        | Cause::NatsLost) => cause,
        _ => Cause::StateFailed,
    }
}

impl From<&ConnectError> for Cause {
    fn from(error: &ConnectError) -> Self {
        match error {
            ConnectError::Refused { .. } => Self::NatsCredentials,
            ConnectError::Tls { .. } => Self::NatsTls,
            ConnectError::Crowded { .. } => Self::NatsCrowded,
            ConnectError::Unreachable { .. } => Self::NatsUnreachable,
            ConnectError::File { .. } => Self::NatsFile,
            ConnectError::Auth(_) => Self::NatsCredentials,
        }
    }
}

impl From<&Lost> for Cause {
    fn from(lost: &Lost) -> Self {
        match lost {
            lost if lost.is_crowded() => Self::NatsCrowded,
            lost if lost.is_refusal() => Self::NatsCredentials,
            _ => Self::NatsLost,
        }
    }
}

impl From<&AskError> for Cause {
    fn from(error: &AskError) -> Self {
        match error {
            AskError::Connect(error) => error.into(),
            AskError::Lost(lost) => lost.into(),
            AskError::Denied(_) => Self::NatsPermission,
            AskError::Write(_) => Self::StreamFailed,
            AskError::TimedOut(_) => Self::NatsSilent,
        }
    }
}

impl From<&ReadError> for Cause {
    fn from(error: &ReadError) -> Self {
        match error {
            ReadError::Nats(error) => of_fault(ServerFault::of(error), Self::StreamFailed),
            ReadError::Ask(error) => error.into(),
            ReadError::Ended { .. } | ReadError::Message(_) | ReadError::Untold(_) | ReadError::Unreadable(_) => {
                Self::StreamFailed
            }
            ReadError::Stalled => Self::NatsSilent,
        }
    }
}

impl From<&SourceError> for Cause {
    fn from(error: &SourceError) -> Self {
        match error {
            SourceError::Missing(_) => Self::StreamMissing,
            SourceError::NotCaptured { .. } | SourceError::Changes { .. } => Self::NotCaptured,
            SourceError::Consumer { fault, .. } => of_fault(*fault, Self::StreamRefuses),
            SourceError::Nats { source, .. } => of_fault(ServerFault::of(source), Self::StreamFailed),
            SourceError::Interrupted(_) => Self::StreamFailed,
            SourceError::Read(error) => error.into(),
        }
    }
}

impl From<&SinkError> for Cause {
    fn from(error: &SinkError) -> Self {
        match error {
            SinkError::Connect(error) => error.into(),
            SinkError::Missing(_) => Self::StreamMissing,
            SinkError::NotCaptured { .. } => Self::NotCaptured,
            SinkError::Changes { .. } | SinkError::Mapped { .. } => Self::StreamChanges,
            SinkError::Overlap(overlap) if overlap.is_loop() => Self::ReplicationLoop,
            SinkError::Overlap(_) => Self::StreamFailed,
            SinkError::Refused { fault, .. } => of_fault(*fault, Self::StreamRefuses),
            SinkError::TooLarge { .. } => Self::MessageTooLarge,
            SinkError::TooLong(_) => Self::SubjectTooLong,
            SinkError::Denied(_) => Self::NatsPermission,
            SinkError::Unsayable(_) => Self::Unreplicable,
            SinkError::Lost(lost) if lost.is_long_line() => Self::SubjectTooLong,
            SinkError::Lost(lost) => lost.into(),
            SinkError::Occupied(_) => Self::SameKey,
            SinkError::Nats { source, .. } => of_fault(ServerFault::of(source), Self::StreamFailed),
            SinkError::Read(error) => error.into(),
        }
    }
}

impl From<&StateError> for Cause {
    fn from(error: &StateError) -> Self {
        match error {
            StateError::Nats { source, .. } => of_state_fault(ServerFault::of(source)),
            StateError::Ask { error, .. } => error.into(),
            StateError::Refused { .. } => Self::SameKey,
            StateError::Damaged { .. } | StateError::Format { .. } => Self::StateDamaged,
            StateError::Read(ReadError::Nats(error)) => of_state_fault(ServerFault::of(error)),
            StateError::Read(ReadError::Ask(error)) => error.into(),
            StateError::Read(
                ReadError::Ended { .. } | ReadError::Message(_) | ReadError::Untold(_) | ReadError::Unreadable(_),
            ) => Self::StateFailed,
            StateError::Read(ReadError::Stalled) => Self::NatsSilent,
        }
    }
}

impl From<&survey::StreamError> for Cause {
    fn from(error: &survey::StreamError) -> Self {
        match error {
            survey::StreamError::Missing => Self::StreamMissing,
            survey::StreamError::Refused(fault, _) => of_fault(*fault, Self::StreamRefuses),
            survey::StreamError::Silent(_) => Self::NatsSilent,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_that_the_state_stream_meets_is_named_and_never_taken_for_the_local_streams() {
        for (limit, cause) in [
            (Limit::MessageSize, Cause::StateMessageSize),
            (Limit::Consumers, Cause::StreamFullConsumers),
            (Limit::Storage, Cause::NatsStorageFull),
            (Limit::Bytes, Cause::StateFull),
        ] {
            assert_eq!(of_state_fault(ServerFault::Full(limit)), cause);
        }
    }
}
