//! The bodies and headers of the S3 gateway's successful responses. An ETag is made from the content's BLAKE3 hash.

use std::borrow::Cow;

use reqwest::header::{CONTENT_TYPE, EXPIRES, HeaderMap, HeaderName, HeaderValue};
use rhio_core::id::BlobHash;
use rhio_core::object::{Attributes, TAGS_ATTRIBUTE, USER_PREFIX};

use super::dates::listing_date;
use super::document::{Document, NAMESPACE};
use super::operation::{BucketsRequest, ListRequest, ListVersion, encode_token};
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
    /// `None` unless the listing includes metadata.
    pub attributes: Option<Attributes>,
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

/// One page of ListBuckets. `names` has all buckets, in order.
pub fn buckets_xml(request: &BucketsRequest, names: &[&str]) -> String {
    let BucketsRequest { prefix, region, after, max_buckets } = request;
    let is_selected = |name: &&str| {
        region.as_deref().is_none_or(|region| region == REGION)
            && name.starts_with(prefix.as_deref().unwrap_or_default())
            && after.as_deref().is_none_or(|after| *name > after)
    };
    let mut selected = names.iter().copied().filter(is_selected);
    let page: Vec<_> = selected.by_ref().take(max_buckets.unwrap_or(usize::MAX)).collect();
    let next = selected.next().and(page.last());
    Document::write("ListAllMyBucketsResult", NAMESPACE, |result| {
        write_owner(result);
        result.element("Buckets", |buckets| {
            for name in &page {
                buckets.element("Bucket", |bucket| {
                    bucket.text("Name", name);
                    bucket.text("CreationDate", &listing_date(0));
                    // S3 includes it only if the request has a parameter.
                    if *request != BucketsRequest::default() {
                        bucket.text("BucketRegion", REGION);
                    }
                });
            }
        });
        if let Some(next) = next {
            result.text("ContinuationToken", &encode_token(next));
        }
        if let Some(prefix) = prefix {
            result.text("Prefix", prefix);
        }
    })
}

fn write_owner(parent: &mut Document) {
    parent.element("Owner", |owner| {
        owner.text("ID", "rhio");
        owner.text("DisplayName", "rhio");
    });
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
                if request.with_owner {
                    write_owner(contents);
                }
                contents.text("StorageClass", "STANDARD");
                if let Some(attributes) = &object.attributes {
                    write_metadata(contents, attributes);
                }
            });
        }
        for prefix in prefixes {
            result.element("CommonPrefixes", |common| common.text("Prefix", &listed(request, prefix)));
        }
    })
}

/// Spells the names as MinIO does, and leaves out `Expires` as it does, because `mc` compares the listings of two
/// servers. Every attribute's name is a valid XML name.
fn write_metadata(contents: &mut Document, attributes: &Attributes) {
    contents.element("UserMetadata", |metadata| {
        for (name, value) in object_headers(attributes).iter().filter(|(name, _)| **name != EXPIRES) {
            let name = name.as_str();
            let name = if name.starts_with(USER_PREFIX) { title_case(name) } else { name.to_owned() };
            metadata.text(&name, &String::from_utf8_lossy(value.as_bytes()));
        }
    });
    if let Some(tags) = attributes.get(TAGS_ATTRIBUTE) {
        contents.text("UserTags", tags);
    }
}

/// Turns `x-amz-meta-a` into `X-Amz-Meta-A`.
fn title_case(name: &str) -> String {
    let previous = std::iter::once('-').chain(name.chars());
    name.chars().zip(previous).map(|(c, previous)| if previous == '-' { c.to_ascii_uppercase() } else { c }).collect()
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
