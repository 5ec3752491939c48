//! Distinguishes the directory that holds the buckets from the bare mount point of its drive.
//!
//! The directory's identity is recorded in the state stream while it has buckets. One with another identity and no
//! bucket counts as unmounted.

use std::collections::BTreeSet;

use rhio_nats::state::subject::StateSubject;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

use super::context::Context;

/// Lists the local buckets, on an S3 server or in a directory that is mounted.
pub async fn bucket_names(cx: &Context) -> Result<BTreeSet<String>, Diagnostic> {
    let buckets = cx.store.buckets();
    let root = buckets.root().await?;
    let names = buckets.names().await?;
    let Some((path, identity)) = &root else { return Ok(names) };
    let replaced = || {
        let message =
            format!("'{}' is not the directory that held the buckets; its drive may be unmounted", path.display());
        Diagnostic::new(ErrorCode::BucketRoot, message)
    };
    if buckets.root().await? != root {
        return Err(replaced());
    }
    let mut accepted = cx.registry.folder_root.lock().await;
    if accepted.as_ref() == Some(identity) {
        return Ok(names);
    }
    let key = blake3::hash(format!("root {}", path.display()).as_bytes());
    let subject = StateSubject::Generation(key.to_hex().to_string());
    let (handle, recorded) = cx.state.record::<String>(&subject).await.map_err(|error| Diagnostic::from(&error))?;
    if recorded.as_ref() != Some(identity) {
        if names.is_empty() {
            return if recorded.is_some() || accepted.is_some() { Err(replaced()) } else { Ok(names) };
        }
        cx.state.write_record(handle, identity).await.map_err(|error| Diagnostic::from(&error))?;
    }
    *accepted = Some(identity.clone());
    Ok(names)
}

/// Fails if the buckets' directory is not mounted. Sends no request to an S3 server.
pub async fn check(cx: &Context) -> Result<(), Diagnostic> {
    if cx.store.buckets().are_folders() { bucket_names(cx).await.map(drop) } else { Ok(()) }
}
