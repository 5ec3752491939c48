//! Requests over NATS that the local rhio imports a file into a published bucket, and polls its progress.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::BlobHash;
use rhio_core::settings::nats::Nats;
use rhio_nats::connection::raw::exchange::AskError;
use rhio_nats::sender::{RequestError, Sender};
use serde::Deserialize;
use serde_json::json;
use thiserror::Error;

const SUBJECT: &str = "rhio.import";
/// The interval between two polls of an import's progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of one poll.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// An import failed, or its outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ImportError {
    /// The connection to NATS failed.
    #[error(transparent)]
    Nats(#[from] AskError),
    /// The path is not valid UTF-8.
    #[error("cannot import: the path is not valid UTF-8")]
    Path,
    /// No rhio that imports files is connected to this NATS.
    #[error("no responders on 'rhio.import'; check that a rhio node is connected to this NATS server")]
    Nobody,
    /// rhio rejected the request with this message, or did not respond.
    #[error("{0}")]
    Refused(String),
    /// The response is not a hash.
    #[error("invalid import response: expected a blob hash")]
    Unreadable,
}

/// Imports a file that rhio can read, and waits until it is stored and announced. `bucket` defaults to rhio's
/// `import.bucket`, and `key` to the file's name.
///
/// # Errors
/// If rhio rejects the request, or does not respond `within` this time.
pub async fn import(
    settings: Nats,
    path: &Path,
    bucket: Option<&str>,
    key: Option<&str>,
    within: Duration,
) -> Result<BlobHash, ImportError> {
    import_with_token(settings, None, path, bucket, key, within).await
}

/// Like [`import`], for a node that may have `api.require_token`. The API token is sent only if the node refuses the
/// request without it, because every NATS user that may subscribe to `rhio.import` can read it.
///
/// # Errors
/// As [`import`].
pub async fn import_with_token(
    settings: Nats,
    token: Option<&str>,
    path: &Path,
    bucket: Option<&str>,
    key: Option<&str>,
    within: Duration,
) -> Result<BlobHash, ImportError> {
    let path = path.to_str().ok_or(ImportError::Path)?;
    let request = Bytes::from(json!({ "path": path, "bucket": bucket, "key": key }).to_string());
    let mut sender = Sender::connect(settings).await?;
    let mut response = sender.request(SUBJECT, &[], &request, within).await;
    if let (Err(RequestError::Unauthorized(_)), Some(token)) = (&response, token) {
        if token.contains(char::is_control) {
            return Err(ImportError::Refused("the API token has a character that a header does not allow".to_owned()));
        }
        let block = format!("NATS/1.0\r\nAuthorization: Bearer {token}\r\n\r\n");
        response = sender.request(SUBJECT, &[block.as_bytes()], &request, within).await;
    }
    let response = response.map_err(|error| match error {
        RequestError::NoResponders => ImportError::Nobody,
        error => ImportError::Refused(error.to_string()),
    })?;
    std::str::from_utf8(&response).ok().and_then(|hash| hash.trim().parse().ok()).ok_or(ImportError::Unreadable)
}

/// The progress of a transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The bytes transferred so far.
    pub done: u64,
    /// The total size in bytes.
    pub size: u64,
}

/// The part of rhio's status that lists transfers.
#[derive(Deserialize)]
struct Status {
    transfers: Vec<Transfer>,
}

#[derive(Deserialize)]
struct Transfer {
    direction: String,
    key: String,
    size: u64,
    done: u64,
}

/// Reports the progress of a file's import twice a second. It never returns, so drop it when the import has ended. It
/// reports nothing without permission to request rhio's status.
pub async fn watch_import(settings: Nats, path: &Path, key: Option<&str>, mut on_progress: impl FnMut(Progress)) {
    let Ok(mut sender) = Sender::connect(settings).await else { return std::future::pending().await };
    let mut ticker = tokio::time::interval(POLL_INTERVAL);
    loop {
        ticker.tick().await;
        let Ok(response) = sender.request("rhio.status", &[], &Bytes::new(), STATUS_TIMEOUT).await else { continue };
        let Ok(status) = serde_json::from_slice::<Status>(&response) else { continue };
        // By default, the key is the end of the path.
        let is_ours = |transfer: &Transfer| {
            transfer.direction == "import"
                && key.map_or_else(|| path.ends_with(&transfer.key), |key| key == transfer.key)
        };
        if let Some(Transfer { size, done, .. }) = status.transfers.into_iter().find(is_ours) {
            on_progress(Progress { done, size });
        }
    }
}
