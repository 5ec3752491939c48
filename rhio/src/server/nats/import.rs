//! Serves `rhio.import`.

use bytes::Bytes;
use rhio_api::CommandError;
use rhio_router::{Command, FileImport, Router};
use serde::Deserialize;
use tracing::info;

use crate::server::command;
use crate::server::request::MAX_REQUEST_LEN;
use crate::status::overview::Overview;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ImportRequest {
    path: String,
    bucket: Option<String>,
    key: Option<String>,
}

/// Imports the file that the payload names, and returns its hash.
pub async fn run(overview: &Overview, router: &Router, payload: &Bytes) -> Result<String, CommandError> {
    command::require_leader(overview)?;
    let import = decode(payload)?;
    let path = import.path.clone();
    match router.command(Command::Import(import)).await {
        Ok(hash) => Ok(hash.to_string()),
        Err(failure) => {
            info!(
                code = "import_failed",
                path,
                status = failure.kind.status(),
                error = %failure.reason,
                "file import failed; the error was returned to the requester"
            );
            Err(failure)
        }
    }
}

fn decode(payload: &Bytes) -> Result<FileImport, CommandError> {
    if payload.len() > MAX_REQUEST_LEN {
        return Err(CommandError::invalid(format!("the request is longer than {MAX_REQUEST_LEN} bytes")));
    }
    let text = std::str::from_utf8(payload).map_err(|_| CommandError::invalid("the request is not UTF-8"))?.trim();
    if text.starts_with('{') {
        let expected = r#"{"path": …, "bucket": …, "key": …}"#;
        let invalid = |error| CommandError::invalid(format!("invalid import request, expected {expected}: {error}"));
        let ImportRequest { path, bucket, key } = serde_json::from_str(text).map_err(invalid)?;
        return Ok(FileImport { path, bucket, key });
    }
    Ok(FileImport { path: text.to_owned(), bucket: None, key: None })
}

#[cfg(test)]
mod tests {
    use rhio_api::ErrorKind;

    use super::*;

    #[test]
    fn a_request_is_a_path_or_json() {
        let import = |text: &'static str| decode(&Bytes::from_static(text.as_bytes()));
        let plain = import("/import/a b.txt\n").unwrap();
        assert_eq!((plain.path.as_str(), plain.bucket, plain.key), ("/import/a b.txt", None, None));
        let full = import(r#"{"path": "/import/x", "bucket": "b", "key": "k"}"#).unwrap();
        assert_eq!((full.bucket.as_deref(), full.key.as_deref()), (Some("b"), Some("k")));
        assert_eq!(import(r#"{"file": "/import/x"}"#).unwrap_err().kind, ErrorKind::InvalidRequest);
    }
}
