//! Single ListObjectsV2 requests. They look up keys where HEAD and GET are ambiguous or incomplete.

use reqwest::Method;
use rhio_core::object::ObjectKey;

use crate::bucket::BucketError;
use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::request::Request;
use crate::bucket::s3::protocol::xml::{self, ListEntry, ListPage};

pub(crate) fn list_request(prefix: &str, max_keys: u32) -> Request {
    let request = Request::new(Method::GET).query("list-type", "2").query("encoding-type", "url");
    let request = request.query("max-keys", max_keys.to_string());
    if prefix.is_empty() { request } else { request.query("prefix", prefix) }
}

pub(crate) async fn fetch_page(client: &BucketClient, request: Request) -> Result<ListPage, BucketError> {
    xml::list_page(&client.send_for_bytes(request).await?).map_err(|reason| client.unavailable(reason))
}

/// The first entries with a prefix, as the server lists them.
pub(crate) async fn first_entries(client: &BucketClient, prefix: &str, max_keys: u32) -> Result<ListPage, BucketError> {
    fetch_page(client, list_request(prefix, max_keys)).await
}

/// The listing's entry for exactly this key. `is_key` allows for servers that mask some characters in listed names.
pub(crate) async fn find_entry(client: &BucketClient, key: &ObjectKey) -> Result<Option<ListEntry>, BucketError> {
    let page = first_entries(client, key.as_str(), 1).await?;
    Ok(page.entries.into_iter().find(|entry| entry.is_key(key.as_str())))
}

/// Whether a listing proves that a key does not exist. A key sorts before all others that start with it.
pub(super) async fn is_absent(client: &BucketClient, key: &ObjectKey) -> bool {
    let Ok(page) = first_entries(client, key.as_str(), 1).await else { return false };
    let is_past = page.entries.first().is_some_and(|entry| entry.name.starts_with(key.as_str()));
    (is_past || !page.is_truncated) && !page.entries.iter().any(|entry| entry.is_key(key.as_str()))
}
