//! Maps a path-style request to rhio's read-only S3 gateway to an S3 operation.

use data_encoding::BASE64URL_NOPAD;
use reqwest::Method;
use reqwest::header::{HeaderMap, HeaderValue, RANGE};

use super::error::{Code, S3Error};
use super::head::{Query, RequestHead, is_amz};

const MAX_KEYS: usize = 1000;
/// An object has up to 8 KiB of metadata, so such a page is no larger than one of the longest keys.
const MAX_KEYS_WITH_METADATA: usize = 100;
/// S3's limit of both `max-buckets` and `partNumber`.
const MAX_NUMBER: usize = 10_000;
/// Distinguishes the gateway's continuation tokens from other base64 text.
const TOKEN_PREFIX: &str = "r1.";
/// The headers that a `response-*` parameter can set.
const OVERRIDES: [&str; 6] =
    ["cache-control", "content-disposition", "content-encoding", "content-language", "content-type", "expires"];

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// `GET /`
    ListBuckets(BucketsRequest),
    /// `HEAD /bucket`
    HeadBucket { bucket: String },
    /// `GET /bucket?location`
    GetBucketLocation { bucket: String },
    /// `GET /bucket`, in version 1 or 2.
    ListObjects(ListRequest),
    /// `HEAD /bucket/key`
    HeadObject(ObjectRequest),
    /// `GET /bucket/key`
    GetObject(ObjectRequest),
}

impl Operation {
    /// Its name in the S3 API. Both versions of a listing are `ListObjects`.
    pub fn name(&self) -> &'static str {
        match self {
            Self::ListBuckets(_) => "ListBuckets",
            Self::HeadBucket { .. } => "HeadBucket",
            Self::GetBucketLocation { .. } => "GetBucketLocation",
            Self::ListObjects(_) => "ListObjects",
            Self::HeadObject(_) => "HeadObject",
            Self::GetObject(_) => "GetObject",
        }
    }

    /// The S3 name of the bucket that it reads.
    pub fn bucket(&self) -> Option<&str> {
        match self {
            Self::ListBuckets(_) => None,
            Self::HeadBucket { bucket } | Self::GetBucketLocation { bucket } => Some(bucket),
            Self::ListObjects(request) => Some(&request.bucket),
            Self::HeadObject(request) | Self::GetObject(request) => Some(&request.bucket),
        }
    }
}

/// The parameters of ListBuckets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BucketsRequest {
    pub(super) prefix: Option<String>,
    pub(super) region: Option<String>,
    /// The name after which the page starts.
    pub(super) after: Option<String>,
    pub(super) max_buckets: Option<usize>,
}

/// The parameters of HeadObject and GetObject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectRequest {
    pub bucket: String,
    /// Decoded, and never empty.
    pub key: String,
    /// The response headers that `response-*` parameters ask for.
    pub overrides: HeaderMap,
    /// From 1 to 10,000. The request then has no `Range`.
    pub part_number: Option<usize>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListRequest {
    pub bucket: String,
    /// Empty for the whole bucket.
    pub prefix: String,
    /// Never empty.
    pub delimiter: Option<String>,
    /// The key or common prefix after which the page starts.
    pub after: Option<String>,
    /// The maximum number of keys and common prefixes, from 0 to 1,000.
    pub max_keys: usize,
    /// MinIO's extension `metadata=true`, which lists each object's metadata and tags.
    pub with_metadata: bool,
    pub(super) with_owner: bool,
    pub(super) is_url_encoded: bool,
    pub(super) version: ListVersion,
}

/// The version of ListObjects, with the parameters that the response echoes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ListVersion {
    V1,
    V2 { token: Option<String>, start_after: Option<String> },
}

/// Finds the operation of a request. It does not check the signature.
///
/// # Errors
/// For a write, an invalid parameter, or an unknown one, which may select another operation.
pub fn parse(head: RequestHead<'_>) -> Result<Operation, S3Error> {
    let is_head = match *head.method {
        Method::GET => false,
        Method::HEAD => true,
        Method::PUT | Method::POST | Method::DELETE => {
            return Err(S3Error::new(Code::AccessDenied, "the gateway is read-only"));
        }
        _ => return Err(S3Error::new(Code::MethodNotAllowed, "only GET and HEAD are allowed")),
    };
    let path = head.decoded_path()?;
    let mut query = head.decoded_query()?;
    let invalid_path = || S3Error::new(Code::InvalidUri, "the path must be /BUCKET/KEY");
    let path = path.strip_prefix('/').ok_or_else(invalid_path)?;
    let operation = match path.split_once('/').unwrap_or((path, "")) {
        ("", "") if is_head => return Err(S3Error::new(Code::MethodNotAllowed, "HEAD needs a bucket")),
        ("", "") => Operation::ListBuckets(buckets_request(&mut query)?),
        ("", _) => return Err(invalid_path()),
        (bucket, "") if is_head => Operation::HeadBucket { bucket: bucket.to_owned() },
        (bucket, "") => match query.remove("location") {
            Some(_) => Operation::GetBucketLocation { bucket: bucket.to_owned() },
            None => Operation::ListObjects(list_request(bucket, &mut query)?),
        },
        (bucket, key) if is_head => Operation::HeadObject(object_request(bucket, key, head.headers, &mut query)?),
        (bucket, key) => Operation::GetObject(object_request(bucket, key, head.headers, &mut query)?),
    };
    // Two kinds of parameter are ignored: `x-id`, which AWS SDKs add, and the `x-amz-*` ones of a presigned URL.
    match query.keys().find(|name| name.as_str() != "x-id" && !is_amz(name)) {
        Some(name) => Err(S3Error::new(Code::NotImplemented, format!("the gateway does not support '{name:.64}'"))),
        None => Ok(operation),
    }
}

/// Removes the parameters that it uses from `query`.
fn buckets_request(query: &mut Query) -> Result<BucketsRequest, S3Error> {
    let max_buckets = take_number(query, "max-buckets")?;
    let mut take = |name: &str| query.remove(name).filter(|value| !value.is_empty());
    let after = take("continuation-token").as_deref().map(decode_token).transpose()?;
    Ok(BucketsRequest { prefix: take("prefix"), region: take("bucket-region"), after, max_buckets })
}

fn take_number(query: &mut Query, name: &str) -> Result<Option<usize>, S3Error> {
    let Some(text) = query.remove(name) else { return Ok(None) };
    match text.parse() {
        Ok(number @ 1..=MAX_NUMBER) => Ok(Some(number)),
        _ => Err(invalid(&format!("{name} must be an integer from 1 to {MAX_NUMBER}"))),
    }
}

/// Removes the parameters that it uses from `query`.
fn object_request(bucket: &str, key: &str, headers: &HeaderMap, query: &mut Query) -> Result<ObjectRequest, S3Error> {
    if query.remove("versionId").is_some_and(|version| version != "null") {
        return Err(S3Error::new(Code::NotImplemented, "the gateway serves only the current version of an object"));
    }
    let part_number = take_number(query, "partNumber")?;
    if part_number.is_some() && headers.contains_key(RANGE) {
        return Err(S3Error::new(Code::InvalidRequest, "a request cannot have both Range and partNumber"));
    }
    let mut overrides = HeaderMap::new();
    for name in OVERRIDES {
        let Some(value) = query.remove(&format!("response-{name}")) else { continue };
        let value = HeaderValue::from_bytes(value.as_bytes());
        overrides.insert(name, value.map_err(|_| invalid(&format!("response-{name} is not a valid header value")))?);
    }
    Ok(ObjectRequest { bucket: bucket.to_owned(), key: key.to_owned(), overrides, part_number })
}

/// Removes the parameters that it uses from `query`.
fn list_request(bucket: &str, query: &mut Query) -> Result<ListRequest, S3Error> {
    let mut take_flag = |name: &str| query.remove(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
    let fetches_owner = take_flag("fetch-owner");
    let with_metadata = take_flag("metadata");
    let mut take = |name: &str| query.remove(name).filter(|value| !value.is_empty());
    let (after, version) = match take("list-type").as_deref() {
        None | Some("1") => (take("marker"), ListVersion::V1),
        Some("2") => {
            let token = take("continuation-token");
            let start_after = take("start-after");
            let after = token.as_deref().map(decode_token).transpose()?.or_else(|| start_after.clone());
            (after, ListVersion::V2 { token, start_after })
        }
        Some(_) => return Err(invalid("list-type must be 1 or 2")),
    };
    let is_url_encoded = match take("encoding-type").as_deref() {
        None => false,
        Some("url") => true,
        Some(_) => return Err(invalid("encoding-type must be url")),
    };
    let max_keys = take("max-keys").map_or(Ok(MAX_KEYS), |text| text.parse::<usize>());
    let max_keys = max_keys.map_err(|_| invalid("max-keys must be a non-negative integer"))?;
    let max_keys = max_keys.min(if with_metadata { MAX_KEYS_WITH_METADATA } else { MAX_KEYS });
    let prefix = take("prefix").unwrap_or_default();
    let delimiter = take("delimiter");
    let with_owner = fetches_owner || version == ListVersion::V1;
    let bucket = bucket.to_owned();
    Ok(ListRequest { bucket, prefix, delimiter, after, max_keys, with_metadata, with_owner, is_url_encoded, version })
}

/// A token is the last name of its page, so it outlasts restarts and failovers.
pub(super) fn encode_token(name: &str) -> String {
    format!("{TOKEN_PREFIX}{}", BASE64URL_NOPAD.encode(name.as_bytes()))
}

fn decode_token(token: &str) -> Result<String, S3Error> {
    let bytes = token.strip_prefix(TOKEN_PREFIX).and_then(|name| BASE64URL_NOPAD.decode(name.as_bytes()).ok());
    bytes.and_then(|bytes| String::from_utf8(bytes).ok()).ok_or_else(|| invalid("the continuation token is invalid"))
}

fn invalid(message: &str) -> S3Error {
    S3Error::new(Code::InvalidArgument, message)
}
