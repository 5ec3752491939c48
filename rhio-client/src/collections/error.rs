//! Why an operation on a collection failed.

use crate::datasets;

/// Why an operation on a collection failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The entity or the collection does not exist (404).
    #[error("{0}")]
    NotFound(String),
    /// The entity exists already, or the node is not set up for the request (409).
    #[error("{0}")]
    Conflict(String),
    /// The entity does not have the version that the write requires (412).
    #[error("{0}")]
    VersionMismatch(String),
    /// The request is malformed, exceeds a limit or violates the schema (400, 413, 422).
    #[error("{reason}{}", location(reason, path.as_deref()))]
    #[non_exhaustive]
    Invalid {
        /// The HTTP status.
        status: u16,
        /// The node's explanation.
        reason: String,
        /// The JSON pointer of the offending value.
        path: Option<String>,
    },
    /// An entity is not of the requested type. If a write returned it, the write was applied.
    #[error("entity '{id}' does not have the requested type: {source}")]
    #[non_exhaustive]
    Decode {
        /// The entity.
        id: String,
        /// What does not fit.
        source: serde_json::Error,
    },
    /// An earlier attempt applied the write, and the entity with this id has been deleted since.
    #[error("the write was applied earlier, and entity '{0}' has been deleted since")]
    Deleted(String),
    /// The retries ran out, and the write may have been applied. Repeating it with this key is safe.
    #[error("{source}; the write may have been applied, so repeat it with the idempotency key {idempotency_key}")]
    #[non_exhaustive]
    Unconfirmed {
        /// For [`Write::idempotency_key`](super::Write::idempotency_key).
        idempotency_key: String,
        /// The last failure.
        source: datasets::Error,
    },
    /// Any other failure, such as a malformed argument, a wrong token or an unreachable node.
    #[error(transparent)]
    Request(#[from] datasets::Error),
}

impl Error {
    /// The HTTP status, if the node responded with an error.
    pub fn status(&self) -> Option<u16> {
        match self {
            Self::NotFound(_) => Some(404),
            Self::Conflict(_) => Some(409),
            Self::VersionMismatch(_) => Some(412),
            Self::Invalid { status, .. } => Some(*status),
            Self::Decode { .. } | Self::Deleted(_) => None,
            Self::Unconfirmed { source, .. } | Self::Request(source) => source.status(),
        }
    }

    /// The JSON pointer of the value that the node refused.
    pub fn path(&self) -> Option<&str> {
        if let Self::Invalid { path, .. } = self { path.as_deref() } else { None }
    }

    pub(super) fn refused(status: u16, reason: String, path: Option<String>) -> Self {
        match status {
            404 => Self::NotFound(reason),
            409 => Self::Conflict(reason),
            412 => Self::VersionMismatch(reason),
            400 | 413 | 422 => Self::Invalid { status, reason, path },
            _ => Self::Request(datasets::Error::Status { status, reason }),
        }
    }

    pub(super) fn argument(reason: impl ToString) -> Self {
        Self::Request(datasets::Error::Invalid(reason.to_string()))
    }

    pub(crate) fn protocol(reason: impl ToString) -> Self {
        Self::Request(datasets::Error::Protocol(reason.to_string()))
    }
}

pub(super) fn location(reason: &str, path: Option<&str>) -> String {
    path.filter(|path| !reason.contains(path)).map(|path| format!(" (at {path})")).unwrap_or_default()
}
