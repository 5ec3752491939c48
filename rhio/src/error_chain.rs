//! Reads chains of errors.

use std::error::Error;

/// The message of the innermost source. The errors around it only say that a request failed.
pub fn cause(error: &dyn Error) -> String {
    let mut last = error;
    while let Some(next) = last.source() {
        last = next;
    }
    last.to_string()
}
