//! The user metadata, content headers and tags (the attributes) of one S3 write. All are sent first. If the server
//! rejects the request, they are left out group by group, so that the content is still replicated. The metadata that
//! identifies rhio's own objects is always sent.
//!
//! An omitted attribute is lost for good, so an ambiguous rejection must occur twice. Examples are a generic code such
//! as `InvalidArgument`, and a bare 400, which has no S3 error code. Each omitted group is logged once.

use std::collections::BTreeMap;

use reqwest::StatusCode;
use rhio_core::object::{MTIME_ATTRIBUTE, ObjectKey, TAGS_ATTRIBUTE, USER_PREFIX};
use tracing::{debug, warn};

use crate::bucket::ObjectMetadata;
use crate::bucket::s3::client::DetectedBehavior;
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::headers;

/// S3's limit on the names and values of user-defined metadata, in bytes. It includes rhio's own entries.
const MAX_METADATA_LEN: usize = 2048;

/// The attributes that can be omitted together, in the order in which that is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AttributeGroup {
    Tags,
    LongMetadata,
    UserMetadata,
    Expiry,
    Others,
    Spaces,
}

impl AttributeGroup {
    fn description(self) -> &'static str {
        match self {
            Self::Tags => "tags",
            Self::LongMetadata => "metadata over the server's size limit",
            Self::UserMetadata => "user-defined metadata",
            Self::Expiry => "the Expires header",
            Self::Others => "content headers",
            Self::Spaces => "metadata with unusual whitespace",
        }
    }

    fn contains(self, name: &str, value: &str) -> bool {
        match self {
            Self::Tags => name == TAGS_ATTRIBUTE,
            Self::LongMetadata | Self::UserMetadata => name.starts_with(USER_PREFIX),
            Self::Expiry => name == "expires",
            Self::Others => name != TAGS_ATTRIBUTE && !name.starts_with(USER_PREFIX),
            Self::Spaces => value.contains(|c: char| c.is_whitespace() && c != ' '),
        }
    }
}

#[derive(Debug)]
pub(super) struct Metadata<'a> {
    bucket: &'a str,
    key: &'a ObjectKey,
    rhio_metadata: Vec<(&'static str, String)>,
    attributes: BTreeMap<&'a str, &'a str>,
    omitted: Vec<(AttributeGroup, String)>,
}

impl<'a> Metadata<'a> {
    pub(super) fn new(bucket: &'a str, key: &'a ObjectKey, object: &'a ObjectMetadata) -> Self {
        Self {
            bucket,
            key,
            rhio_metadata: headers::rhio_metadata(key, object),
            attributes: object.attributes.iter().collect(),
            omitted: Vec::new(),
        }
    }

    /// Stores the expected ETag in rhio's metadata.
    pub(super) fn with_expected_etag(mut self, etag: Option<&str>) -> Self {
        if let Some(etag) = etag {
            headers::append_expected_etag(&mut self.rhio_metadata, etag);
        }
        self
    }

    /// Adds a flag that is never omitted.
    pub(super) fn set_flag(&mut self, name: &'static str) {
        self.rhio_metadata.push((name, "1".to_owned()));
    }

    pub(super) fn headers(&self) -> impl Iterator<Item = (&str, &str)> {
        let attributes = self.attributes.iter().map(|(name, value)| (*name, *value));
        attributes.chain(self.rhio_metadata.iter().map(|(name, value)| (*name, value.as_str())))
    }

    /// Whether to repeat the request unchanged before omitting anything. A generic 400, or `AccessDenied` for a write
    /// with tags, may be transient. If the server has rejected tags before, its rejection of them is believed at once.
    pub(super) fn should_repeat(&self, rejection: &ErrorResponse, detected: &DetectedBehavior) -> bool {
        let has_tags = self.attributes.contains_key(TAGS_ATTRIBUTE);
        let is_expected =
            has_tags && detected.has_warned(AttributeGroup::Tags.description()) && !rejection.is_bare_400();
        !is_expected && (rejection.is_generic_400() || has_tags && rejection.is_code("AccessDenied"))
    }

    /// Omits the next group that may have caused the rejection. Returns whether there was one.
    pub(super) fn reduce(&mut self, rejection: &ErrorResponse) -> bool {
        let is_too_large =
            rejection.is_code("MetadataTooLarge") || rejection.status == StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        // Drop the time that rhio adds before any of the author's attributes.
        if is_too_large && let Some(at) = self.rhio_metadata.iter().position(|(name, _)| *name == MTIME_ATTRIBUTE) {
            self.rhio_metadata.remove(at);
            return true;
        }
        let groups: &[AttributeGroup] = match &*rejection.code {
            _ if is_too_large => &[
                AttributeGroup::LongMetadata,
                AttributeGroup::UserMetadata,
                AttributeGroup::Tags,
                AttributeGroup::Others,
            ],
            // A proxy does not interpret attributes, but may limit the size of headers.
            _ if rejection.is_bare_400() => &[AttributeGroup::LongMetadata],
            // Tags need a separate permission.
            "InvalidTag" | "AccessDenied" => &[AttributeGroup::Tags],
            "MalformedDate" => &[AttributeGroup::Expiry],
            // MinIO collapses all whitespace when it verifies a signature, and other servers only spaces.
            "SignatureDoesNotMatch" => &[AttributeGroup::Spaces],
            code if (rejection.is_generic() || code == "NotImplemented")
                && matches!(rejection.status, StatusCode::BAD_REQUEST | StatusCode::NOT_IMPLEMENTED) =>
            {
                &[AttributeGroup::Tags, AttributeGroup::UserMetadata, AttributeGroup::Others]
            }
            _ => &[],
        };
        for group in groups {
            if self.omit(*group) {
                self.omitted.push((*group, rejection.reason()));
                return true;
            }
        }
        false
    }

    /// Records that the server does not apply the tags.
    pub(super) fn omit_tags(&mut self, reason: &str) {
        if self.omit(AttributeGroup::Tags) {
            self.omitted.push((AttributeGroup::Tags, reason.to_owned()));
        }
    }

    /// Returns whether anything was removed.
    fn omit(&mut self, group: AttributeGroup) -> bool {
        let before = self.attributes.len();
        if group == AttributeGroup::LongMetadata {
            let size = |name: &str, value: &str| name.len() - USER_PREFIX.len() + value.len();
            let mut remaining =
                MAX_METADATA_LEN.saturating_sub(self.rhio_metadata.iter().map(|(name, value)| size(name, value)).sum());
            self.attributes.retain(|name, value| {
                let needed = if group.contains(name, value) { size(name, value) } else { 0 };
                let fits = needed <= remaining;
                remaining -= if fits { needed } else { 0 };
                fits
            });
        } else {
            self.attributes.retain(|name, value| !group.contains(name, value));
        }
        self.attributes.len() < before
    }

    /// Records and logs the omissions, once the server has accepted the object.
    pub(super) fn accepted(&self, detected: &DetectedBehavior) {
        for (group, reason) in &self.omitted {
            let bucket = self.bucket;
            let key = self.key;
            let what = group.description();
            detected.behavior().rejects_attributes = true;
            if detected.is_first_warning(what) {
                warn!(
                    code = "s3_metadata_rejected",
                    bucket,
                    %key,
                    omitted = what,
                    error = %reason,
                    "the server rejected some object attributes; stored the object without them (logged once)"
                );
            } else {
                debug!(bucket, %key, omitted = what, error = %reason, "stored object without rejected attributes");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::object::Attributes;

    use super::*;

    fn rejection(status: u16, code: &str) -> ErrorResponse {
        let status = StatusCode::from_u16(status).unwrap();
        ErrorResponse { bucket: "b".into(), status, code: code.into(), message: String::new() }
    }

    fn names(metadata: &Metadata<'_>) -> Vec<String> {
        metadata.headers().map(|(name, _)| name.trim_start_matches(USER_PREFIX).to_owned()).collect()
    }

    #[test]
    fn rejected_attributes_are_omitted_group_by_group() {
        let long = "v".repeat(1500);
        let pairs = [
            ("content-type", "a/b"),
            (TAGS_ATTRIBUTE, "a=b"),
            ("x-amz-meta-a", &*long),
            ("x-amz-meta-b", &*long),
            ("x-amz-meta-c", "c"),
        ];
        let attributes = Attributes::keep(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let key = ObjectKey::new("k").unwrap();
        let object = ObjectMetadata { attributes, ..ObjectMetadata::default() };
        let metadata = || Metadata::new("b", &key, &object);

        let mut tags = metadata();
        assert!(tags.reduce(&rejection(400, "InvalidTag")));
        assert_eq!(names(&tags), ["content-type", "a", "b", "c"]);
        assert!(!tags.reduce(&rejection(403, "AccessDenied")), "no tags are left to omit");

        let mut long = metadata();
        assert!(long.reduce(&rejection(400, "MetadataTooLarge")));
        assert_eq!(names(&long), ["content-type", "a", "c", TAGS_ATTRIBUTE]);
        assert!(long.reduce(&rejection(400, "MetadataTooLarge")));
        assert_eq!(names(&long), ["content-type", TAGS_ATTRIBUTE]);

        let mut unsupported = metadata();
        assert!((0..3).all(|_| unsupported.reduce(&rejection(501, "NotImplemented"))));
        assert_eq!(names(&unsupported), Vec::<String>::new());
        assert!(!unsupported.reduce(&rejection(501, "NotImplemented")));
        assert!(!metadata().reduce(&rejection(400, "MalformedDate")), "it has no date");
        assert!(!metadata().reduce(&rejection(403, "SignatureDoesNotMatch")), "the credentials are wrong");
        assert!(!metadata().reduce(&rejection(400, "BadDigest")) && !metadata().reduce(&rejection(503, "SlowDown")));
    }

    #[test]
    fn the_added_time_is_omitted_first() {
        let attributes = Attributes::keep([("x-amz-meta-a".to_owned(), "a".to_owned())]);
        let object = ObjectMetadata { attributes, modified: Some(1), ..ObjectMetadata::default() };
        let key = ObjectKey::new("k").unwrap();
        let mut metadata = Metadata::new("b", &key, &object);
        assert_eq!(names(&metadata), ["a", "mtime"]);
        assert!(metadata.reduce(&rejection(400, "MetadataTooLarge")));
        assert_eq!(names(&metadata), ["a"]);
    }

    #[test]
    fn unusual_whitespace_is_omitted_after_a_signature_mismatch() {
        let pairs = [("a", "one  two"), ("b", "one\u{3000}two"), ("c", "one\u{a0}two")];
        let attributes = pairs.map(|(name, value)| (format!("{USER_PREFIX}{name}"), value.to_owned()));
        let object = ObjectMetadata { attributes: Attributes::keep(attributes), ..ObjectMetadata::default() };
        let key = ObjectKey::new("k").unwrap();
        let mut metadata = Metadata::new("b", &key, &object);
        assert!(metadata.reduce(&rejection(403, "SignatureDoesNotMatch")));
        assert_eq!(names(&metadata), ["a"]);
        assert!(!metadata.reduce(&rejection(403, "SignatureDoesNotMatch")));
    }
}
