//! Writes JSON Lines of entities.

use rhio_collections::{Collection, Error, Written};
use rhio_core::lines;
use rhio_crdt::Write;
use serde::Serialize;

use super::request::decode_line;

const MAX_ERRORS: usize = 1000;
/// An error may quote a property name of any length.
const MAX_ERROR_CHARS: usize = 400;

#[derive(Debug, Default, Serialize)]
pub struct BatchResult {
    written: u64,
    unchanged: u64,
    failed: u64,
    /// The first bad lines.
    pub errors: Vec<BadLine>,
    /// The first lines that kept only the newest of several values of an `all` property.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    collapsed: Vec<usize>,
}

#[derive(Debug, Serialize)]
pub struct BadLine {
    line: usize,
    status: u16,
    error: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
}

/// Puts the entity of each line, in order. A bad line does not stop the others. After an error, any part may be stored.
pub async fn run(collection: &Collection, body: &[u8], keep_newest: bool) -> Result<BatchResult, Error> {
    let writes = lines::numbered(body)
        .map(|(number, line)| (number, decode_line(line).map(|write| Write { keep_newest, ..write })));
    let mut batch = collection.batch(writes);
    let mut result = BatchResult::default();
    while let Some((line, outcome)) = batch.next().await {
        match outcome {
            Ok(Written { delta: None, .. }) => result.unchanged += 1,
            Ok(Written { dropped_values, .. }) => {
                result.written += 1;
                if dropped_values && result.collapsed.len() < MAX_ERRORS {
                    result.collapsed.push(line);
                }
            }
            Err(error) if error.status >= 500 => {
                let message =
                    format!("line {line}: {error}; other lines may be stored, and it is safe to repeat the batch");
                return Err(Error::new(504, message));
            }
            Err(Error { status, message, path, .. }) => {
                result.failed += 1;
                if result.errors.len() < MAX_ERRORS {
                    let shorten = |text: String| text.chars().take(MAX_ERROR_CHARS).collect();
                    result.errors.push(BadLine { line, status, error: shorten(message), path: path.map(shorten) });
                }
            }
        }
        // A run of bad lines never waits.
        tokio::task::coop::consume_budget().await;
    }
    Ok(result)
}
