//! QUIC application error codes for closing streams and connections.

/// Why a stream or connection was closed. The numeric codes are part of the protocol and never change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CloseCode {
    /// Normal completion.
    Done,
    /// The peer violated the protocol.
    Protocol,
    /// The peer is unknown or lacks read access.
    Refused,
    /// Received data failed verification.
    Unverified,
    /// This node is shutting down.
    Shutdown,
    /// This node cannot serve the request now; retry later.
    Unavailable,
    /// No progress for too long.
    Stalled,
    /// A newer connection between the same nodes replaced this one.
    Superseded,
    /// The subscriber's copy has diverged from the author's log.
    Diverged,
    /// The author is at capacity and knows replicas that have the data.
    Crowded,
    /// This node has the object, but cannot read it from its bucket now.
    Unread,
}

impl CloseCode {
    const ALL: [(Self, u32); 11] = [
        (Self::Done, 0),
        (Self::Protocol, 1),
        (Self::Refused, 2),
        (Self::Unverified, 3),
        (Self::Shutdown, 4),
        (Self::Unavailable, 5),
        (Self::Stalled, 6),
        (Self::Superseded, 7),
        (Self::Diverged, 8),
        (Self::Crowded, 9),
        (Self::Unread, 10),
    ];

    /// The numeric code on the wire.
    pub fn code(self) -> u32 {
        Self::ALL.iter().find(|(close, _)| *close == self).map_or(1, |(_, code)| *code)
    }

    /// Decodes a numeric code. Unknown codes, which a newer release may send, map to [`CloseCode::Unavailable`].
    pub fn from_code(code: u64) -> Self {
        Self::ALL.iter().find(|(_, known)| u64::from(*known) == code).map_or(Self::Unavailable, |(close, _)| *close)
    }

    /// A description for logs.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::Protocol => "protocol violation",
            Self::Refused => "access denied",
            Self::Unverified => "data failed verification",
            Self::Shutdown => "node is shutting down",
            Self::Unavailable => "temporarily unavailable",
            Self::Stalled => "timed out without progress",
            Self::Superseded => "replaced by a newer connection",
            Self::Diverged => "logs diverged",
            Self::Crowded => "publisher at capacity; use a replica",
            Self::Unread => "object temporarily unreadable",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_round_trip_and_unknown_codes_mean_unavailable() {
        for (close, code) in CloseCode::ALL {
            assert_eq!(close.code(), code);
            assert_eq!(CloseCode::from_code(u64::from(code)), close);
        }
        assert_eq!(CloseCode::from_code(4711), CloseCode::Unavailable);
    }
}
