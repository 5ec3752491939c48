//! Builds S3 requests: the operation, the URL with its encoded key, and signed headers.

use std::collections::BTreeMap;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use reqwest::header::{HeaderMap, HeaderName, HeaderValue};
use reqwest::{Method, Url};
use rhio_core::object::ObjectKey;

use super::sign::{Payload, SigningInput, sign};
use crate::bucket::s3::config::{S3Config, S3Credentials};
use crate::bucket::{BucketError, Condition, Denied, Etag, Upload};

/// Signature Version 4 requires everything but the unreserved characters and `/` to be encoded in a path.
const PATH_ENCODE_SET: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~').remove(b'/');
/// In a query value, `/` is encoded too.
pub(crate) const QUERY_ENCODE_SET: &AsciiSet = &PATH_ENCODE_SET.add(b'/');

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Operation {
    pub(crate) name: &'static str,
    /// Its successful response is an XML document.
    pub(crate) returns_document: bool,
    pub(crate) creates_object: bool,
}

impl Operation {
    pub(crate) const GET_OBJECT: Self = Self::plain("GetObject");
    pub(crate) const LIST_OBJECTS: Self = Self::document("ListObjectsV2");

    const fn plain(name: &'static str) -> Self {
        Self { name, returns_document: false, creates_object: false }
    }

    const fn document(name: &'static str) -> Self {
        Self { name, returns_document: true, creates_object: false }
    }

    const fn creating(self) -> Self {
        Self { creates_object: true, ..self }
    }

    /// Whether the server may move gigabytes before it responds.
    pub(crate) fn is_slow(self) -> bool {
        matches!(self.name, "CopyObject" | "CompleteMultipartUpload")
    }
}

/// An unsigned request, which is signed again for each attempt.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) method: Method,
    key: Option<ObjectKey>,
    // Sorted by name, as the signature requires.
    query: BTreeMap<&'static str, String>,
    headers: BTreeMap<String, String>,
    pub(crate) body: Option<String>,
    precondition: Condition,
    /// Its condition never holds, so a rejection is not the effect of an earlier attempt.
    pub(crate) expects_rejection: bool,
}

impl Request {
    /// A request for the bucket. [`Self::key`] makes it one for an object.
    pub(crate) fn new(method: Method) -> Self {
        Self {
            method,
            key: None,
            query: BTreeMap::new(),
            headers: BTreeMap::new(),
            body: None,
            precondition: Condition::None,
            expects_rejection: false,
        }
    }

    pub(crate) fn for_upload(method: Method, upload: &Upload) -> Self {
        Self::new(method).key(&upload.key).query("uploadId", &upload.id)
    }

    pub(crate) fn key(mut self, key: &ObjectKey) -> Self {
        self.key = Some(key.clone());
        self
    }

    pub(crate) fn query(mut self, name: &'static str, value: impl Into<String>) -> Self {
        self.query.insert(name, value.into());
        self
    }

    pub(crate) fn maybe_query(self, name: &'static str, value: &Option<String>) -> Self {
        if let Some(value) = value { self.query(name, value) } else { self }
    }

    pub(crate) fn header(mut self, name: &str, value: impl Into<String>) -> Self {
        self.headers.insert(name.to_owned(), value.into());
        self
    }

    pub(crate) fn headers<'a>(mut self, headers: impl Iterator<Item = (&'a str, &'a str)>) -> Self {
        self.headers.extend(headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
        self
    }

    /// Checks the condition with a HEAD before every retry. Adds no header.
    pub(crate) fn recheck_before_retry(self, condition: &Condition) -> Self {
        Self { precondition: condition.clone(), ..self }
    }

    pub(crate) fn expecting_rejection(self) -> Self {
        Self { expects_rejection: true, ..self }
    }

    pub(crate) fn body(mut self, body: String) -> Self {
        self.body = Some(body);
        self
    }

    pub(crate) fn has_header(&self, name: &str) -> bool {
        self.headers.contains_key(name)
    }

    /// The condition to check before a retry, and its key.
    pub(crate) fn precondition(&self) -> Option<(&ObjectKey, &Condition)> {
        (self.precondition != Condition::None).then_some((self.key.as_ref()?, &self.precondition))
    }

    pub(crate) fn operation(&self) -> Operation {
        let has = |name| self.query.contains_key(name);
        match self.method {
            Method::HEAD => Operation::plain("HeadObject"),
            Method::GET if has("list-type") => Operation::LIST_OBJECTS,
            Method::GET if has("max-buckets") => Operation::document("ListBuckets"),
            Method::GET if has("uploads") => Operation::document("ListMultipartUploads"),
            Method::GET if has("uploadId") => Operation::document("ListParts"),
            Method::GET if has("tagging") => Operation::document("GetObjectTagging"),
            Method::GET if has("retention") => Operation::document("GetObjectRetention"),
            Method::GET if has("legal-hold") => Operation::document("GetObjectLegalHold"),
            Method::GET if has("versioning") => Operation::document("GetBucketVersioning"),
            Method::GET if has("versions") => Operation::document("ListObjectVersions"),
            Method::GET if self.key.is_some() => Operation::GET_OBJECT,
            Method::PUT if self.key.is_none() => Operation::plain("CreateBucket"),
            Method::PUT if has("uploadId") => Operation::plain("UploadPart"),
            Method::PUT if self.has_header("x-amz-copy-source") => Operation::document("CopyObject").creating(),
            Method::PUT => Operation::plain("PutObject").creating(),
            Method::POST if has("uploads") => Operation::document("CreateMultipartUpload"),
            Method::POST if has("uploadId") => Operation::document("CompleteMultipartUpload").creating(),
            Method::DELETE if has("uploadId") => Operation::plain("AbortMultipartUpload"),
            Method::DELETE => Operation::plain("DeleteObject"),
            _ => Operation::plain("Other"),
        }
    }

    /// Returns the URL and the headers, signed if there are credentials. `has_content` says that the body is object
    /// content, which is not hashed.
    pub(crate) fn signed(
        &self,
        bucket: &str,
        base: &Url,
        config: &S3Config,
        credentials: Option<&S3Credentials>,
        has_content: bool,
    ) -> Result<(Url, HeaderMap), BucketError> {
        let url = self.url(base)?;
        let mut headers = self.header_map()?;
        if let Some(credentials) = credentials {
            let text = self.body.as_deref().unwrap_or_default();
            let payload = if has_content { Payload::Content } else { Payload::Text(text) };
            let now = (config.clock)();
            let input = SigningInput { method: &self.method, url: &url, payload, region: &config.region, now };
            let invalid = || BucketError::Forbidden {
                bucket: bucket.to_owned(),
                why: Denied::Credentials,
                reason: "the S3 credentials contain characters that are invalid in an HTTP header".into(),
            };
            sign(&mut headers, &input, credentials).ok_or_else(invalid)?;
        }
        Ok((url, headers))
    }

    fn url(&self, base: &Url) -> Result<Url, BucketError> {
        let mut url = base.clone();
        if let Some(key) = &self.key {
            let path = format!("{}/{}", base.path().trim_end_matches('/'), encoded(key.as_str()));
            url.set_path(&path);
            // URL parsing resolves `.` and `..` segments, even encoded ones, which would address another object.
            if url.path() != path {
                let reason = "the key has a '.' or '..' path segment, which a URL cannot address";
                return Err(BucketError::Unsuitable(reason.into()));
            }
        }
        if !self.query.is_empty() {
            let encode = |value| utf8_percent_encode(value, QUERY_ENCODE_SET);
            let pairs = self.query.iter().map(|(name, value)| format!("{name}={}", encode(value.as_str())));
            url.set_query(Some(&pairs.collect::<Vec<_>>().join("&")));
        }
        Ok(url)
    }

    fn header_map(&self) -> Result<HeaderMap, BucketError> {
        let mut map = HeaderMap::with_capacity(self.headers.len());
        for (name, value) in &self.headers {
            let invalid = || BucketError::Unsuitable(format!("attribute '{name}' is not a valid HTTP header"));
            let header = HeaderName::from_bytes(name.as_bytes()).map_err(|_| invalid())?;
            map.insert(header, HeaderValue::from_bytes(value.as_bytes()).map_err(|_| invalid())?);
        }
        Ok(map)
    }
}

/// Percent-encodes a key for a URL's path.
pub(crate) fn encoded(key: &str) -> String {
    utf8_percent_encode(key, PATH_ENCODE_SET).to_string()
}

/// Whether a URL can address this key.
pub(crate) fn is_addressable(key: &str) -> bool {
    !key.split('/').any(|part| matches!(part, "." | ".."))
}

/// An ETag as a header value.
pub(crate) fn quoted(etag: &Etag) -> String {
    format!("\"{}\"", etag.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn url(key: &str) -> Result<Url, BucketError> {
        let base = Url::parse("http://host:1/bucket").unwrap();
        Request::new(Method::GET).key(&ObjectKey::new(key).unwrap()).url(&base)
    }

    #[test]
    fn a_key_round_trips_through_its_url_or_is_rejected() {
        for key in ["a", "/a", "a/", "//", "a//b", "+ %2e?#&=;:@", "é\u{1}\u{7f}\n\\", "...", "a/.../b", ".a", "a."] {
            let url = url(key).unwrap();
            let path = url.path().strip_prefix("/bucket/").unwrap();
            assert_eq!(percent_encoding::percent_decode_str(path).decode_utf8().unwrap(), key);
            assert!(is_addressable(key), "{key}");
            assert_eq!(url.query(), None);
        }
        for key in [".", "..", "a/../b", "../b", "./a", "a/.", "a//.."] {
            assert!(matches!(url(key), Err(BucketError::Unsuitable(_))), "{key}");
            assert!(!is_addressable(key), "{key}");
        }
    }
}
