//! Checks whether an object is still the one that rhio wrote with a single PUT, where ETags are not MD5s, as under
//! SSE-KMS.
//!
//! rhio records the content's CRC-64/NVME in the object's metadata, and compares that with the CRC that the server
//! reports. This takes only a HEAD, so it works after a restart, and even if the object is archived.

use reqwest::Method;
use reqwest::header::HeaderMap;
use rhio_core::object::ObjectKey;

use crate::bucket::s3::client::BucketClient;
use crate::bucket::s3::protocol::request::Request;
use crate::bucket::s3::protocol::{checksum, headers};
use crate::bucket::{BucketError, Etag, Object};

/// Corrects [`Object::is_as_written`] after an ETag mismatch. An object whose metadata was recorded for another key
/// (`is_elsewhere`) is an application's copy in any case.
pub(super) async fn verify(
    client: &BucketClient,
    key: &ObjectKey,
    headers: &HeaderMap,
    object: &mut Object,
) -> Result<(), BucketError> {
    if object.is_as_written != Some(false) || object.is_elsewhere {
        return Ok(());
    }
    if let Some(expected) = headers::recorded_crc(headers)
        && let Some(stored) = Box::pin(stored_crc(client, key, &object.etag)).await?
    {
        object.is_as_written = Some(stored == expected);
    } else if object.is_encrypted
        && headers::is_archived(headers)
        && checksum::is_md5(&object.etag)
        && !headers::is_recorded_as_multipart(headers)
    {
        // There is no sign of a change, and the content cannot be read to check.
        object.is_as_written = None;
    }
    Ok(())
}

/// Fetches the CRC in a separate HEAD, because on AWS that needs KMS permissions and a plain HEAD does not.
async fn stored_crc(client: &BucketClient, key: &ObjectKey, version: &Etag) -> Result<Option<String>, BucketError> {
    let response = client.send(Request::new(Method::HEAD).key(key).header("x-amz-checksum-mode", "ENABLED")).await?;
    if !response.status().is_success() {
        let rejection = client.read_error(response).await;
        return if rejection.is_transient() { Err(rejection.into_error()) } else { Ok(None) };
    }
    let headers = response.headers();
    Ok(headers::reported_crc(headers).filter(|_| headers::has_version(headers, version)).map(str::to_owned))
}
