//! What the resources of a namespace should become. No IO.

pub mod admission;
mod claims;
pub mod config;
pub mod credentials;
pub mod empty_fields;
pub mod entries;
pub mod extra;
pub mod identities;
mod index_space;
pub mod keyring;
pub mod names;
mod narrowing;
pub mod pods;
pub mod restriction;
pub mod takeover;
pub mod volumes;
pub mod workload;

/// Longest message, in bytes. An Event's note has at most 1 KiB.
const MAX_MESSAGE: usize = 1000;

/// Why something is not applied or not ready: the reason and message of a condition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Problem {
    /// One CamelCase word.
    pub reason: String,
    /// A sentence for the user. It never contains a secret.
    pub message: String,
}

impl Problem {
    /// Truncates a long message.
    pub fn new(reason: impl Into<String>, message: impl Into<String>) -> Self {
        let mut message = message.into();
        message.truncate(message.floor_char_boundary(MAX_MESSAGE));
        Self { reason: reason.into(), message }
    }

    /// A spec that cannot be used.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new("InvalidSpec", message)
    }
}

impl From<serde_json::Error> for Problem {
    fn from(error: serde_json::Error) -> Self {
        Self::invalid(format!("spec: {error}"))
    }
}
