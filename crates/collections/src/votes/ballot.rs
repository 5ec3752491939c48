//! What one voter says, and how the collection stores it.

use rhio_core::id::PublicKey;
use rhio_core::text::plain;
use serde_json::{Value, json};

use crate::Error;

/// The longest reason, in bytes.
pub const MAX_REASON_LEN: usize = 1024;

/// Who cast a node's vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// An operator's command.
    Manual,
    /// The site's validator.
    Validator,
}

impl Origin {
    pub(super) fn property(self, voter: PublicKey) -> String {
        match self {
            Self::Manual => voter.to_string(),
            Self::Validator => format!("{voter}.validator"),
        }
    }
}

/// Valid or invalid, with a reason that is one bounded, printable line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ballot {
    is_valid: bool,
    reason: String,
}

impl Ballot {
    /// Fails if the reason is longer than [`MAX_REASON_LEN`].
    pub fn new(is_valid: bool, reason: &str) -> Result<Self, Error> {
        if reason.len() > MAX_REASON_LEN {
            return Err(Error::bad_request(format!("the reason is longer than {MAX_REASON_LEN} bytes")));
        }
        Ok(Self::truncated(is_valid, reason))
    }

    /// Cuts a reason that is too long.
    pub fn truncated(is_valid: bool, reason: &str) -> Self {
        let mut reason = plain(reason.trim());
        reason.truncate(reason.floor_char_boundary(MAX_REASON_LEN));
        Self { is_valid, reason }
    }

    pub fn is_valid(&self) -> bool {
        self.is_valid
    }

    /// Empty without a reason.
    pub fn reason(&self) -> &str {
        &self.reason
    }

    pub(super) fn to_value(&self) -> Value {
        json!({"verdict": if self.is_valid { "valid" } else { "invalid" }, "reason": self.reason})
    }

    /// Unknown fields are skipped, and an unknown verdict is no vote.
    pub(super) fn from_value(value: &Value) -> Option<Self> {
        let is_valid = match value.get("verdict")?.as_str()? {
            "valid" => true,
            "invalid" => false,
            _ => return None,
        };
        Some(Self::truncated(is_valid, value.get("reason").and_then(Value::as_str).unwrap_or_default()))
    }
}
