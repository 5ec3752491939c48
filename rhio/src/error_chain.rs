//! Finds the most specific message in a chain of errors.

use std::error::Error;

/// The message of the innermost source. The errors around it only say that a request failed.
pub fn root_cause(error: &(dyn Error + 'static)) -> String {
    anyhow::Chain::new(error).last().unwrap_or(error).to_string()
}
