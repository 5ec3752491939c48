//! Shows the progress of an import in a terminal.

use std::path::Path;

use indicatif::{ProgressBar, ProgressStyle};
use rhio_client::{BlobHash, ImportError, Nats, Progress, watch_import};

const TEMPLATE: &str = "{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left";

/// Waits for an import, and draws a bar on standard error meanwhile.
pub async fn show(
    importing: impl Future<Output = Result<BlobHash, ImportError>>,
    nats: Nats,
    path: &Path,
    key: Option<&str>,
) -> Result<BlobHash, ImportError> {
    let bar = ProgressBar::new(0);
    bar.set_style(ProgressStyle::with_template(TEMPLATE).unwrap_or_else(|_| ProgressStyle::default_bar()));
    let watching = watch_import(nats, path, key, |Progress { done, size }| {
        bar.set_length(size);
        bar.set_position(done);
    });
    let outcome = tokio::select! {
        outcome = importing => outcome,
        // Unreachable: the watch never ends.
        () = watching => Err(ImportError::Unreadable),
    };
    bar.finish_and_clear();
    outcome
}
