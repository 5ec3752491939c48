//! Enforces a write's condition with version ids, for a server that ignores conditional headers.
//!
//! In a versioned bucket, a write or a delete destroys nothing. Afterwards, the key's history shows which version it has
//! replaced. If that is not the expected one, the write's own version or delete marker is removed again.

use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use rhio_core::object::ObjectKey;

use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::request::Request;
use crate::bucket::s3::protocol::xml::{self, Version};
use crate::bucket::{BucketError, Condition};

/// How many of a key's newest versions are listed.
const MAX_VERSIONS: usize = 100;

/// The version id in a response. An object that was written without versioning has none.
pub(crate) fn id(headers: &HeaderMap) -> Option<String> {
    let id = headers.get("x-amz-version-id")?.to_str().ok()?;
    (!matches!(id, "" | "null")).then(|| id.to_owned())
}

/// Whether the bucket's versioning is enabled, as far as the server tells.
pub(crate) async fn is_enabled(client: &BucketClient) -> Result<bool, BucketError> {
    let response = client.send(Request::new(Method::GET).query("versioning", "")).await?;
    if response.status().is_success() {
        return Ok(xml::is_versioned(&client.read_text(response).await?) == Some(true));
    }
    let rejection = client.read_error(response).await;
    if rejection.is_transient() { Err(rejection.into_error()) } else { Ok(false) }
}

pub(crate) fn list_request(prefix: &str) -> Request {
    Request::new(Method::GET).query("versions", "").query("prefix", prefix).query("max-keys", MAX_VERSIONS.to_string())
}

/// The versions and delete markers of a key, newest first. Those of longer keys may follow.
pub(crate) async fn list(client: &BucketClient, key: &ObjectKey) -> Result<Vec<Version>, BucketError> {
    xml::versions(&client.send_for_text(list_request(key.as_str())).await?).map_err(|reason| client.unavailable(reason))
}

/// Deletes one version or delete marker for good.
pub(crate) async fn delete(client: &BucketClient, key: &ObjectKey, id: &str) -> Result<(), BucketError> {
    let response = client.send(Request::new(Method::DELETE).key(key).query("versionId", id)).await?;
    if response.status().is_success() || response.status() == StatusCode::NOT_FOUND {
        return Ok(());
    }
    Err(client.read_error(response).await.into_error())
}

/// Removes the version `own` unless `condition` held when it was written. Returns whether it stays.
pub(super) async fn keep_if_held(
    client: &BucketClient,
    key: &ObjectKey,
    condition: &Condition,
    own: &str,
) -> Result<bool, BucketError> {
    let has_held = list(client, key).await.map(|history| has_held(condition, own, &history));
    if matches!(has_held, Ok(true)) {
        return Ok(true);
    }
    // Also if the history is unknown: the caller's retry would not look at it again.
    delete(client, key, own).await?;
    has_held
}

/// Whether the history proves that the version before `own` met the condition.
fn has_held(condition: &Condition, own: &str, history: &[Version]) -> bool {
    let mut from_own = history.iter().skip_while(|version| version.id != own);
    let Some(own) = from_own.next() else { return false };
    let replaced = match from_own.next() {
        None if history.len() >= MAX_VERSIONS => return false,
        next => next.filter(|version| version.key == own.key && !version.is_delete_marker),
    };
    match condition {
        Condition::None => true,
        Condition::Absent | Condition::AbsentWithoutHeader => replaced.is_none(),
        Condition::Is(etag) => replaced.is_some_and(|version| version.etag.as_ref() == Some(etag)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::Etag;

    /// An empty ETag makes a delete marker.
    fn version(key: &str, id: &str, etag: &str) -> Version {
        let etag = (!etag.is_empty()).then(|| Etag(etag.to_owned()));
        Version { key: key.to_owned(), id: id.to_owned(), is_delete_marker: etag.is_none(), etag }
    }

    #[test]
    fn only_the_version_right_before_the_own_one_counts() {
        let history = [
            version("k", "4", "d"),
            version("k", "3", ""),
            version("k", "2", "b"),
            version("k", "1", "a"),
            version("k2", "0", "z"),
        ];
        let held =
            |condition: Condition| ["4", "3", "2", "1", "unlisted"].map(|own| has_held(&condition, own, &history));
        assert_eq!(held(Condition::Absent), [true, false, false, true, false]);
        assert_eq!(held(Condition::Is(Etag("b".into()))), [false, true, false, false, false]);
        assert_eq!(held(Condition::Is(Etag("z".into()))), [false; 5]);
    }

    #[test]
    fn the_end_of_a_full_page_proves_nothing() {
        let history: Vec<_> = (0..MAX_VERSIONS).map(|id| version("k", &id.to_string(), "a")).collect();
        assert!(!has_held(&Condition::Absent, &(MAX_VERSIONS - 1).to_string(), &history));
    }
}
