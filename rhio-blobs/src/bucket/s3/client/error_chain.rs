//! Formats a library's error together with its sources.

use std::error::Error;

/// Joins the messages of an error and its sources with `: `, skipping those that are already included.
pub(super) fn error_chain(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for cause in anyhow::Chain::new(error).skip(1) {
        let message = cause.to_string();
        if !text.ends_with(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}
