//! Has the local rhio take a file into a published bucket.

use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use rhio_core::id::BlobHash;
use rhio_core::settings::nats::Nats;
use rhio_nats::raw::exchange::AskError;
use rhio_nats::sender::{RequestError, Sender};
use serde::Deserialize;
use serde_json::json;
use thiserror::Error;

/// How often it is looked at how far an import is, and how long rhio may take to say it.
const LOOK: Duration = Duration::from_millis(500);
const ANSWER: Duration = Duration::from_secs(5);

/// A file was not imported, or that is not known.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ImportError {
    /// No server takes us.
    #[error(transparent)]
    Nats(#[from] AskError),
    /// The path can't be told.
    #[error("cannot import: the path is not valid UTF-8")]
    Path,
    /// There is no rhio at this NATS that imports files.
    #[error("no responders on 'rhio.import'; check that a rhio node is connected to this NATS server")]
    Nobody,
    /// rhio refused, in its own words; or it did not answer.
    #[error("{0}")]
    Refused(String),
    /// The answer is no hash.
    #[error("invalid import response: expected a blob hash")]
    Unreadable,
}

/// Imports a file that rhio can read, and waits until it is stored and announced. `bucket` and `key` are rhio's choice when
/// not given: `import.bucket`, and the file's name.
///
/// # Errors
/// When rhio refuses, or has not answered `within` this time.
pub async fn import(
    settings: Nats,
    path: &Path,
    bucket: Option<&str>,
    key: Option<&str>,
    within: Duration,
) -> Result<BlobHash, ImportError> {
    let path = path.to_str().ok_or(ImportError::Path)?;
    let request = json!({ "path": path, "bucket": bucket, "key": key }).to_string();
    let mut sender = Sender::connect(settings).await?;
    let answer = sender.request("rhio.import", request.into(), within).await.map_err(|error| match error {
        RequestError::Nobody => ImportError::Nobody,
        RequestError::Refused(reason) if reason.contains("missing API token") => {
            ImportError::Refused("the node requires its API token, which import does not send; use put".to_owned())
        }
        error => ImportError::Refused(error.to_string()),
    })?;
    std::str::from_utf8(&answer).ok().and_then(|hash| hash.trim().parse().ok()).ok_or(ImportError::Unreadable)
}

/// How far an import is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Bytes that are stored.
    pub done: u64,
    /// Bytes of the file.
    pub size: u64,
}

/// What is read of rhio's status.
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

/// Tells twice a second how far the import of a file is, and never ends: drop it when the import has ended. Where rhio's
/// status may not be asked for, it tells nothing.
pub async fn watch_import(settings: Nats, path: &Path, key: Option<&str>, mut tell: impl FnMut(Progress)) {
    let Ok(mut sender) = Sender::connect(settings).await else { return std::future::pending().await };
    let mut pace = tokio::time::interval(LOOK);
    loop {
        pace.tick().await;
        let Ok(answer) = sender.request("rhio.status", Bytes::new(), ANSWER).await else { continue };
        let Ok(status) = serde_json::from_slice::<Status>(&answer) else { continue };
        // Without a key of its own, the object has the end of the path.
        let is_it = |one: &Transfer| {
            one.direction == "import" && key.map_or_else(|| path.ends_with(&one.key), |key| key == one.key)
        };
        if let Some(Transfer { size, done, .. }) = status.transfers.into_iter().find(is_it) {
            tell(Progress { done, size });
        }
    }
}
