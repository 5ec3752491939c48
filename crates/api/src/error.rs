//! Why a request failed.

/// The class of a failure. Servers map it to a status; other code branches on the kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request is malformed, or an argument is invalid.
    InvalidRequest,
    /// A policy or a peer denies the request.
    Forbidden,
    /// The target does not exist.
    NotFound,
    /// The client sent its request too slowly.
    RequestTimeout,
    /// The request does not apply in the current state.
    Conflict,
    /// The target was pruned or deleted.
    Gone,
    /// A condition of the request does not hold.
    PreconditionFailed,
    /// The request or its result exceeds a size limit.
    TooLarge,
    /// The byte range is malformed or outside the object.
    InvalidRange,
    /// The request is well-formed, but a value violates a schema or a limit.
    InvalidValue,
    /// Too many such items exist already.
    LimitExceeded,
    /// A local failure that the client cannot fix.
    Internal,
    /// A peer or the leader failed, or sent an invalid response.
    BadUpstream,
    /// The node or a dependency is starting, busy or unreachable.
    Unavailable,
    /// No result arrived in time. A change may have taken effect.
    Timeout,
}

impl ErrorKind {
    /// The HTTP status, which is also the `Nats-Service-Error-Code`.
    pub fn status(self) -> u16 {
        match self {
            Self::InvalidRequest => 400,
            Self::Forbidden => 403,
            Self::NotFound => 404,
            Self::RequestTimeout => 408,
            Self::Conflict => 409,
            Self::Gone => 410,
            Self::PreconditionFailed => 412,
            Self::TooLarge => 413,
            Self::InvalidRange => 416,
            Self::InvalidValue => 422,
            Self::LimitExceeded => 429,
            Self::Internal => 500,
            Self::BadUpstream => 502,
            Self::Unavailable => 503,
            Self::Timeout => 504,
        }
    }

    /// The inverse of [`status`](Self::status).
    pub fn from_status(status: u16) -> Option<Self> {
        Some(match status {
            400 => Self::InvalidRequest,
            403 => Self::Forbidden,
            404 => Self::NotFound,
            408 => Self::RequestTimeout,
            409 => Self::Conflict,
            410 => Self::Gone,
            412 => Self::PreconditionFailed,
            413 => Self::TooLarge,
            416 => Self::InvalidRange,
            422 => Self::InvalidValue,
            429 => Self::LimitExceeded,
            500 => Self::Internal,
            502 => Self::BadUpstream,
            503 => Self::Unavailable,
            504 => Self::Timeout,
            _ => return None,
        })
    }
}

/// A failed request.
#[derive(Clone, Debug)]
pub struct CommandError {
    /// The class of the failure.
    pub kind: ErrorKind,
    /// One sentence for the user.
    pub reason: String,
}

impl CommandError {
    /// Creates an error.
    pub fn new(kind: ErrorKind, reason: impl Into<String>) -> Self {
        Self { kind, reason: reason.into() }
    }

    /// An error of the kind [`ErrorKind::InvalidRequest`].
    pub fn invalid(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::InvalidRequest, reason)
    }

    /// An error of the kind [`ErrorKind::NotFound`].
    pub fn not_found(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::NotFound, reason)
    }

    /// An error of the kind [`ErrorKind::Conflict`].
    pub fn conflict(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Conflict, reason)
    }

    /// An error of the kind [`ErrorKind::Unavailable`].
    pub fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unavailable, reason)
    }
}
