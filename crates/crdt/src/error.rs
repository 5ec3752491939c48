//! Why input is refused.

use thiserror::Error;

/// A value that breaks a rule of its collection.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
#[error("{path}{}{message}", if path.is_empty() { "" } else { ": " })]
pub struct Invalid {
    /// JSON pointer into the request, such as `/properties/age` or `/add/visits`. Empty for the whole input.
    pub path: String,
    pub message: String,
}

impl Invalid {
    pub fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), message: message.into() }
    }

    /// An error at the member `name` of the object at `parent`.
    pub(crate) fn at(parent: &str, name: &str, message: impl Into<String>) -> Self {
        Self::new(pointer_to(parent, name), message)
    }
}

/// Why a delta does not count. Its text names only the kind of fault, so it reveals nothing of the entity.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum Rejection {
    #[error("it belongs to another collection")]
    Collection,
    #[error("its author is not a member")]
    Author,
    #[error("it is not a valid vote")]
    Vote(Invalid),
    /// None of its changes passes the schema.
    #[error("it breaks the schema")]
    Schema(Invalid),
}

impl From<Rejection> for Invalid {
    fn from(rejection: Rejection) -> Self {
        match rejection {
            Rejection::Vote(invalid) | Rejection::Schema(invalid) => invalid,
            other => Self::new("", format!("the delta is rejected: {other}")),
        }
    }
}

#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum WriteError {
    /// It breaks the schema, the depth limit or another rule.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// It exceeds a size limit.
    #[error("the {what} exceeds the limit of {max} bytes")]
    TooLarge {
        /// `request`, `entity` or `delta`.
        what: &'static str,
        max: usize,
    },
    #[error("the entity does not exist")]
    NotFound,
    #[error("the entity already exists")]
    Exists,
    /// `If-Match` or `If-None-Match` does not hold.
    #[error("the entity's current version does not satisfy the precondition")]
    PreconditionFailed,
    /// The idempotency key belongs to another request.
    #[error("the idempotency key was already used for a different request")]
    KeyReused,
}

impl WriteError {
    pub fn status(&self) -> u16 {
        match self {
            Self::Invalid(_) | Self::KeyReused => 422,
            Self::TooLarge { .. } => 413,
            Self::NotFound => 404,
            Self::Exists => 409,
            Self::PreconditionFailed => 412,
        }
    }

    /// The JSON pointer to the offending value, if there is one.
    pub fn path(&self) -> Option<&str> {
        match self {
            Self::Invalid(invalid) if !invalid.path.is_empty() => Some(&invalid.path),
            _ => None,
        }
    }
}

/// Bytes that are not a delta, a state or a set of ids.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    #[error("exceeds the limit of {0} bytes")]
    TooLarge(usize),
    #[error("has the unknown format version {0}")]
    Version(u64),
    #[error("is malformed: {0}")]
    Malformed(String),
    #[error("is not signed by its author")]
    Signature,
}

impl DecodeError {
    pub(crate) fn malformed(reason: impl ToString) -> Self {
        Self::Malformed(shorten(reason.to_string()))
    }
}

/// The JSON pointer to the member `name` of the object at `parent`.
pub(crate) fn pointer_to(parent: &str, name: &str) -> String {
    format!("{parent}/{}", name.replace('~', "~0").replace('/', "~1"))
}

/// Bounds a message that may quote its input.
pub(crate) fn shorten(mut message: String) -> String {
    const MAX_BYTES: usize = 300;
    if message.len() > MAX_BYTES {
        message.truncate(message.floor_char_boundary(MAX_BYTES));
        message.push('…');
    }
    message
}
