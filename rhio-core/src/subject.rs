//! NATS subjects and filters, following the server's rules.
//!
//! A subject consists of non-empty tokens separated by dots, without whitespace. In a filter, `*` matches exactly one
//! token, and a final `>` matches one or more.
//!
//! ```
//! use rhio_core::subject::Filter;
//!
//! let energy = Filter::parse("meter.*.energy")?;
//! assert!(energy.matches("meter.berlin.energy"));
//! assert!(!energy.matches("meter.berlin.power"));
//!
//! let berlin = Filter::parse("meter.berlin.>")?;
//! assert!(!berlin.covers(&energy));
//! assert_eq!(berlin.intersection(&energy), Some(Filter::parse("meter.berlin.energy")?));
//! # Ok::<(), rhio_core::subject::SubjectError>(())
//! ```

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

pub mod capture;
pub mod map;

/// Longest subject that rhio handles, in bytes. The server's default `max_control_line` is 4096 bytes for a whole
/// protocol line, so no subject that it accepts is longer.
pub const MAX_SUBJECT_LEN: usize = 4096;

/// Why NATS would not accept a subject or a filter.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum SubjectError {
    /// The input is empty.
    #[error("is empty")]
    Empty,
    /// Longer than [`MAX_SUBJECT_LEN`].
    #[error("is longer than {MAX_SUBJECT_LEN} bytes")]
    TooLong,
    /// Two dots in a row, or a dot at an end.
    #[error("has an empty token (a leading, trailing or doubled dot)")]
    EmptyToken,
    /// White space or a control character.
    #[error("contains whitespace or a control character")]
    Whitespace,
    /// `>` before the last token.
    #[error("has '>' before the end; '>' must be the last token")]
    FullWildcardNotLast,
}

fn check_tokens(text: &[u8], is_whitespace: impl Fn(u8) -> bool) -> Result<(), SubjectError> {
    if text.is_empty() {
        return Err(SubjectError::Empty);
    }
    if text.len() > MAX_SUBJECT_LEN {
        return Err(SubjectError::TooLong);
    }
    if text.iter().copied().any(is_whitespace) {
        return Err(SubjectError::Whitespace);
    }
    if text.split(|byte| *byte == b'.').any(<[u8]>::is_empty) {
        return Err(SubjectError::EmptyToken);
    }
    Ok(())
}

/// Checks that a stream can store a message under `subject`. Servers accept any bytes except whitespace, and treat `*`
/// and `>` as literal tokens.
///
/// # Errors
/// When the subject is empty or too long, or has whitespace or an empty token.
pub fn check_subject(subject: &[u8]) -> Result<(), SubjectError> {
    check_tokens(subject, |byte| matches!(byte, b' ' | b'\t' | b'\r' | b'\n'))
}

/// A subject that may hold wildcards.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Filter(Box<str>);

impl Filter {
    /// Parses a filter.
    ///
    /// # Errors
    /// When the filter is invalid in NATS.
    pub fn parse(text: &str) -> Result<Self, SubjectError> {
        check_tokens(text.as_bytes(), |byte| byte <= b' ' || byte == 0x7f)?;
        if text.rsplit('.').skip(1).any(|token| token == ">") {
            return Err(SubjectError::FullWildcardNotLast);
        }
        Ok(Self(text.into()))
    }

    /// `>`, which matches every subject.
    pub fn all() -> Self {
        Self(">".into())
    }

    /// The filter's text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether `subject` matches this filter. Wildcards in `subject` are literal.
    pub fn matches<S: AsRef<[u8]> + ?Sized>(&self, subject: &S) -> bool {
        let mut tokens = subject.as_ref().split(|byte| *byte == b'.');
        for want in self.0.as_bytes().split(|byte| *byte == b'.') {
            match (want, tokens.next()) {
                (_, None) => return false,
                (b">", Some(_)) => return true,
                (b"*", Some(_)) => {}
                (want, Some(got)) if want == got => {}
                _ => return false,
            }
        }
        tokens.next().is_none()
    }

    /// Whether some subject matches both filters.
    pub fn overlaps(&self, other: &Self) -> bool {
        let mut left = self.0.split('.');
        let mut right = other.0.split('.');
        loop {
            match (left.next(), right.next()) {
                (None, None) => return true,
                (None, Some(_)) | (Some(_), None) => return false,
                (Some(">"), Some(_)) | (Some(_), Some(">")) => return true,
                (Some(a), Some(b)) if a == b || a == "*" || b == "*" => {}
                _ => return false,
            }
        }
    }

    /// The filter for the subjects that match both; `None` if there are none.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let mut left = self.0.split('.');
        let mut right = other.0.split('.');
        let mut both = Vec::new();
        loop {
            match (left.next(), right.next()) {
                (None, None) => break,
                (Some(">"), Some(token)) => {
                    both.push(token);
                    both.extend(right);
                    break;
                }
                (Some(token), Some(">")) => {
                    both.push(token);
                    both.extend(left);
                    break;
                }
                (Some(a), Some(b)) if a == b || b == "*" => both.push(a),
                (Some("*"), Some(b)) => both.push(b),
                _ => return None,
            }
        }
        Self::parse(&both.join(".")).ok()
    }

    /// Whether every subject that matches `other` also matches this filter.
    pub fn covers(&self, other: &Self) -> bool {
        let mut outer = self.0.split('.');
        let mut inner = other.0.split('.');
        loop {
            match (outer.next(), inner.next()) {
                (None, None) => return true,
                (Some(">"), Some(_)) => return true,
                (Some("*"), Some(token)) if token != ">" => {}
                (Some(a), Some(b)) if a == b => {}
                _ => return false,
            }
        }
    }
}

impl fmt::Display for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Filter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Filter({})", self.0)
    }
}

impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests;
