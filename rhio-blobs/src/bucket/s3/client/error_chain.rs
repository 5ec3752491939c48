//! Formats a library's error together with its sources.

use std::error::Error;

/// Joins the messages of an error and its sources with `: `, skipping those that are already included.
pub(super) fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    for cause in std::iter::successors(error.source(), |&cause| cause.source()) {
        let message = cause.to_string();
        if !text.ends_with(&message) {
            text = format!("{text}: {message}");
        }
    }
    text
}
