//! Finds files that need no upload. On any doubt or error, the file is uploaded.

use std::path::Path;

use http::Request;
use serde::Deserialize;

use super::client::{Client, request};
use super::error::Error;
use super::files::{self, blocking};
use super::read::content_uri;
use super::transport::Body;
use super::upload::Stored;

const HASH_HEADER: &str = "x-rhio-hash";

#[derive(Deserialize)]
struct Listing {
    catalogs: Vec<Catalog>,
}

#[derive(Deserialize)]
struct Catalog {
    bucket: String,
}

impl Client {
    /// The bucket that the node publishes, if it publishes exactly one.
    pub(super) async fn only_bucket(&self) -> Option<String> {
        let Listing { mut catalogs } = self.get_json("/api/v1/catalog?node=self&limit=1").await.ok()?;
        let last = catalogs.pop()?;
        catalogs.is_empty().then_some(last.bucket)
    }

    /// The object under this key, if it has the file's content.
    pub(super) async fn unchanged(&self, path: &Path, bucket: &str, key: &str) -> Option<Stored> {
        let address = format!("self/{bucket}/{key}");
        let listed = self.head(&address).await.ok()?;
        let size = listed.size;
        let hash = listed.hash?;
        let compare = move |path: &Path| files::is_current(path, size, Some(hash)).map_err(Error::file(path));
        if !blocking(path, compare).await.ok()? {
            return None;
        }
        // The catalog may lag a delete or an overwrite, and a read could be served from another key or a replica.
        let head = Request::head(content_uri(&address).ok()?).header(HASH_HEADER, hash.to_string());
        let response = self.send(request(head, Body::empty()).ok()?).await.ok()?;
        let stored = Stored { bucket: bucket.to_owned(), key: key.to_owned(), hash, size, skipped: true };
        response.headers().contains_key(HASH_HEADER).then_some(stored)
    }
}
