//! The bodies and headers of the S3 gateway's successful responses. An ETag is made from the content's BLAKE3 hash.

use std::borrow::Cow;

use reqwest::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use rhio_core::id::BlobHash;
use rhio_core::object::{Attributes, TAGS_ATTRIBUTE};

use super::dates::listing_date;
use super::document::{Document, NAMESPACE};
use super::operation::{ListRequest, ListVersion, encode_token};
use crate::bucket::s3::protocol::request::encoded;

/// The region that every bucket reports.
pub const REGION: &str = "us-east-1";

#[derive(Clone, Debug)]
pub struct ListedObject {
    pub key: String,
    /// In bytes.
    pub size: u64,
    /// In milliseconds since the Unix epoch.
    pub modified: u64,
    /// `None` while the publishing node cannot read the object.
    pub hash: Option<BlobHash>,
}

/// The quoted ETag. It has the suffix of a multipart upload, so that no client checks it as an MD5.
pub fn etag(hash: &BlobHash) -> String {
    format!("\"{hash}-1\"")
}

/// An object's content headers and user metadata.
pub fn object_headers(attributes: &Attributes) -> HeaderMap {
    let mut headers = HeaderMap::new();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
    for (name, value) in attributes.iter().filter(|(name, _)| *name != TAGS_ATTRIBUTE) {
        if let (Ok(name), Ok(value)) = (name.parse::<HeaderName>(), HeaderValue::from_bytes(value.as_bytes())) {
            headers.insert(name, value);
        }
    }
    headers
}

/// The response to ListBuckets.
pub fn buckets_xml(names: &[&str]) -> String {
    Document::write("ListAllMyBucketsResult", NAMESPACE, |result| {
        result.element("Owner", |owner| {
            owner.text("ID", "rhio");
            owner.text("DisplayName", "rhio");
        });
        result.element("Buckets", |buckets| {
            for name in names {
                buckets.element("Bucket", |bucket| {
                    bucket.text("Name", name);
                    bucket.text("CreationDate", &listing_date(0));
                });
            }
        });
    })
}

/// The response to GetBucketLocation. An empty constraint means [`REGION`].
pub fn location_xml() -> String {
    Document::write("LocationConstraint", NAMESPACE, |_| {})
}

/// One page of a listing. `next` is its last key or prefix, if more follow.
pub fn objects_xml(request: &ListRequest, objects: &[ListedObject], prefixes: &[String], next: Option<&str>) -> String {
    Document::write("ListBucketResult", NAMESPACE, |result| {
        result.text("Name", &request.bucket);
        result.text("Prefix", &listed(request, &request.prefix));
        if let Some(delimiter) = &request.delimiter {
            result.text("Delimiter", &listed(request, delimiter));
        }
        if request.is_url_encoded {
            result.text("EncodingType", "url");
        }
        write_paging(result, request, objects.len() + prefixes.len(), next);
        for object in objects {
            result.element("Contents", |contents| {
                contents.text("Key", &listed(request, &object.key));
                contents.text("LastModified", &listing_date(object.modified));
                // Some clients reject a whole page if one ETag is missing.
                contents.text("ETag", &etag(&object.hash.unwrap_or(BlobHash::from_bytes([0; 32]))));
                contents.text("Size", &object.size.to_string());
                contents.text("StorageClass", "STANDARD");
            });
        }
        for prefix in prefixes {
            result.element("CommonPrefixes", |common| common.text("Prefix", &listed(request, prefix)));
        }
    })
}

fn write_paging(result: &mut Document, request: &ListRequest, count: usize, next: Option<&str>) {
    result.text("MaxKeys", &request.max_keys.to_string());
    result.text("IsTruncated", &next.is_some().to_string());
    match &request.version {
        ListVersion::V1 => {
            result.text("Marker", &listed(request, request.after.as_deref().unwrap_or_default()));
            if let Some(next) = next {
                result.text("NextMarker", &listed(request, next));
            }
        }
        ListVersion::V2 { token, start_after } => {
            result.text("KeyCount", &count.to_string());
            if let Some(start_after) = start_after {
                result.text("StartAfter", &listed(request, start_after));
            }
            if let Some(token) = token {
                result.text("ContinuationToken", token);
            }
            if let Some(next) = next {
                result.text("NextContinuationToken", &encode_token(next));
            }
        }
    }
}

/// A key or prefix in the requested encoding.
fn listed<'a>(request: &ListRequest, name: &'a str) -> Cow<'a, str> {
    if request.is_url_encoded { Cow::Owned(encoded(name)) } else { Cow::Borrowed(name) }
}
