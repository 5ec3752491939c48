//! Recognizes the servers that are known to lack conditional requests, without a write.

use reqwest::header::SERVER;

use crate::bucket::BucketError;
use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::write::versions;

/// An S3 server without conditional DELETE.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Product {
    /// The name for messages.
    pub name: &'static str,
    /// Whether it enforces the conditions of a PUT.
    pub has_conditional_put: bool,
}

pub(crate) async fn identify(client: &BucketClient) -> Result<Option<Product>, BucketError> {
    let host = client.server.endpoint.host_str().unwrap_or_default();
    let response = client.send(versions::list_request(&client.prefix)).await?;
    let server = response.headers().get(SERVER).and_then(|value| value.to_str().ok()).unwrap_or_default().to_owned();
    let error = if response.status().is_success() { String::new() } else { client.read_text(response).await? };
    let known = [
        ("MinIO", true, server.starts_with("MinIO")),
        ("Cloudflare R2", true, host.ends_with(".r2.cloudflarestorage.com")),
        ("Backblaze B2", false, host.ends_with(".backblazeb2.com")),
        ("Google Cloud Storage", false, host.ends_with("storage.googleapis.com")),
        // It sends no `Server` header. It does not list versions, and its errors have a region but no request ID.
        ("Garage", false, error.contains("<Region>") && !error.contains("<RequestId>")),
    ];
    let found = known.into_iter().find(|(_, _, is_match)| *is_match);
    Ok(found.map(|(name, has_conditional_put, _)| Product { name, has_conditional_put }))
}
