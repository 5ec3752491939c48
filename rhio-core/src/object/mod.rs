//! Object keys and attributes.

use std::collections::BTreeMap;
use std::fmt;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
pub use side_files::{SIDE_FILE_FOLDER, is_side_file};
use thiserror::Error;

pub mod deletes;
pub mod keys;
mod side_files;
pub mod sizes;

/// Maximum length of an S3 key, in bytes of UTF-8.
pub const MAX_KEY_LEN: usize = 1024;
/// Maximum length of a bucket name. S3 allows 63 characters, older and other servers up to 255.
pub const MAX_BUCKET_LEN: usize = 255;
/// Maximum length of an ETag, in bytes.
pub const MAX_ETAG_LEN: usize = 256;
/// Maximum replicated attributes per object.
pub const MAX_ATTRIBUTES: usize = 128;
/// Maximum total bytes of an object's attribute names and values. S3 allows about 8 KiB of request headers.
pub const MAX_ATTRIBUTES_LEN: usize = 8 * 1024;
/// The name prefix of user-defined metadata.
pub const USER_PREFIX: &str = "x-amz-meta-";
/// The name prefix of rhio's own metadata, which is written at the destination and never replicated.
pub const OWN_PREFIX: &str = "x-amz-meta-rhio-";
/// Records the content hash on a destination object.
pub const HASH_ATTRIBUTE: &str = "x-amz-meta-rhio-hash";
/// Records the author's public key on a destination object.
pub const AUTHOR_ATTRIBUTE: &str = "x-amz-meta-rhio-author";

/// The content's modification time in seconds since the Unix epoch, with an optional fraction. Name and format match
/// rclone's. Folder buckets map it to and from the file's mtime.
pub const MTIME_ATTRIBUTE: &str = "x-amz-meta-mtime";

/// An object's tags in S3's header format: URL-encoded `name=value&…`. See [`Attributes::tagged`].
pub const TAGS_ATTRIBUTE: &str = "x-amz-tagging";

/// The system attributes that are replicated: content headers and tags.
const SYSTEM_ATTRIBUTES: [&str; 7] = [
    "cache-control",
    "content-disposition",
    CONTENT_ENCODING,
    "content-language",
    "content-type",
    "expires",
    TAGS_ATTRIBUTE,
];
const CONTENT_ENCODING: &str = "content-encoding";
/// A transfer encoding that some servers wrongly store as part of the object's `Content-Encoding`.
const AWS_CHUNKED: &str = "aws-chunked";

/// An invalid object key or attribute.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum ObjectError {
    /// The key is empty or too long.
    #[error("object key must be 1 to {MAX_KEY_LEN} bytes long, got {0}")]
    KeyLength(usize),
    /// The attributes exceed the count or size limit.
    #[error("object metadata exceeds the limit of {MAX_ATTRIBUTES} attributes or {MAX_ATTRIBUTES_LEN} bytes")]
    Attributes,
    /// Attributes of this name are not replicated.
    #[error("'{0}' is not a replicable object attribute")]
    Name(String),
    /// The value of this attribute has control characters or surrounding whitespace.
    #[error("value of attribute '{0}' is not a valid HTTP header value")]
    Value(String),
}

/// An object's key: any UTF-8 of 1 to 1024 bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectKey(Box<str>);

impl ObjectKey {
    /// Validates a key.
    ///
    /// # Errors
    /// If `text` is empty or longer than [`MAX_KEY_LEN`].
    pub fn new(text: impl Into<String>) -> Result<Self, ObjectError> {
        let text = text.into();
        if text.is_empty() || text.len() > MAX_KEY_LEN {
            return Err(ObjectError::KeyLength(text.len()));
        }
        Ok(Self(text.into_boxed_str()))
    }

    /// The key as a string.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The ancestor folders as keys, outermost first: `a` and `a/b` for both `a/b/c` and `a/b/c/`.
    pub fn above(&self) -> Vec<Self> {
        let key = self.0.trim_end_matches('/');
        let names = key.match_indices('/').filter_map(|(end, _)| key.get(..end));
        names.filter(|name| !name.is_empty() && !name.ends_with('/')).map(|name| Self(name.into())).collect()
    }

    /// Whether `other` names an ancestor folder of this key.
    pub fn is_below(&self, other: &Self) -> bool {
        let rest = self.0.trim_end_matches('/').strip_prefix(other.as_str());
        rest.is_some_and(|rest| rest.starts_with('/'))
    }
}

impl fmt::Display for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for ObjectKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// An object's replicated metadata: content headers, tags and user-defined metadata. Names are S3's HTTP header names
/// in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attributes(BTreeMap<String, String>);

impl Attributes {
    /// Collects the replicable attributes. Drops unknown names, rhio's own metadata, invalid header values and
    /// attributes that exceed the limits.
    pub fn keep(pairs: impl IntoIterator<Item = (String, String)>) -> Self {
        let mut kept = Self::default();
        let mut len = 0;
        for (name, value) in pairs {
            let name = name.to_ascii_lowercase();
            let is_encoding = name == CONTENT_ENCODING;
            let value = if is_encoding { strip_transfer_encoding(&value) } else { Some(value.trim().to_owned()) };
            let Some(value) = value else { continue };
            let fits = kept.0.len() < MAX_ATTRIBUTES && len + name.len() + value.len() <= MAX_ATTRIBUTES_LEN;
            if fits && Self::check(&name, &value).is_ok() {
                len += name.len() + value.len();
                kept.0.insert(name, value);
            }
        }
        kept
    }

    /// Validates attributes without dropping any.
    ///
    /// # Errors
    /// If an attribute is not replicable, or a limit is exceeded.
    pub fn all(pairs: BTreeMap<String, String>) -> Result<Self, ObjectError> {
        let len: usize = pairs.iter().map(|(name, value)| name.len() + value.len()).sum();
        if pairs.len() > MAX_ATTRIBUTES || len > MAX_ATTRIBUTES_LEN {
            return Err(ObjectError::Attributes);
        }
        pairs.iter().try_for_each(|(name, value)| Self::check(name, value))?;
        Ok(Self(pairs))
    }

    fn check(name: &str, value: &str) -> Result<(), ObjectError> {
        let user = name.strip_prefix(USER_PREFIX).is_some_and(|rest| {
            !rest.is_empty()
                && rest.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-_.".contains(&b))
        });
        if name.starts_with(OWN_PREFIX) || !(user || SYSTEM_ATTRIBUTES.contains(&name)) {
            return Err(ObjectError::Name(name.to_owned()));
        }
        if value.trim() != value || value.chars().any(char::is_control) {
            return Err(ObjectError::Value(name.to_owned()));
        }
        Ok(())
    }

    /// Replaces the tags. Like any attribute, they are dropped if they exceed the limits.
    #[must_use]
    pub fn tagged(self, mut tags: Vec<(String, String)>) -> Self {
        // Sorting makes the encoding canonical.
        tags.sort();
        let others = self.0.into_iter().filter(|(name, _)| name != TAGS_ATTRIBUTE);
        let text = tags.iter().map(|(name, value)| format!("{}={}", percent_encode(name), percent_encode(value)));
        let text = (!tags.is_empty()).then(|| (TAGS_ATTRIBUTE.to_owned(), text.collect::<Vec<_>>().join("&")));
        Self::keep(others.chain(text))
    }

    /// The names in `headers` that are object metadata but were dropped, because of a limit, a non-text value or an
    /// unsupported name.
    pub fn lacking<'a>(&self, headers: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
        let is_metadata = |name: &str| {
            let user = name.starts_with(USER_PREFIX) && !name.starts_with(OWN_PREFIX);
            // `Content-Encoding` may have held only a transfer encoding.
            user || (SYSTEM_ATTRIBUTES.contains(&name) && name != CONTENT_ENCODING)
        };
        headers.filter(|name| is_metadata(name) && self.get(name).is_none()).collect()
    }

    /// A short, deterministic hash of all names and values.
    pub fn digest(&self) -> [u8; 8] {
        let mut hasher = blake3::Hasher::new();
        for text in self.iter().flat_map(|(name, value)| [name, value]) {
            hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        }
        let mut digest = [0; 8];
        hasher.finalize_xof().fill(&mut digest);
        digest
    }

    /// Names and values, sorted by name.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The value for a lower-case name.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }
}

/// Removes `aws-chunked` from a `Content-Encoding`, and leaves the rest as written. A tab, which no attribute may
/// contain, becomes a space. Returns `None` if no encoding remains.
fn strip_transfer_encoding(value: &str) -> Option<String> {
    let own: Vec<_> = value.split(',').filter(|word| !word.trim().eq_ignore_ascii_case(AWS_CHUNKED)).collect();
    (!own.is_empty()).then(|| own.join(",").trim().replace('\t', " "))
}

/// Percent-encodes a tag's name or value.
fn percent_encode(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_have_one_to_1024_bytes() {
        assert_eq!(ObjectKey::new(""), Err(ObjectError::KeyLength(0)));
        assert!(ObjectKey::new("é".repeat(512)).is_ok());
        assert_eq!(ObjectKey::new("é".repeat(513)), Err(ObjectError::KeyLength(1026)));
    }

    #[test]
    fn only_replicable_attributes_are_kept() {
        let pairs = [
            ("Content-Type", "text/plain"),
            ("x-amz-meta-Colour", " red "),
            ("x-amz-meta-rhio-hash", "00"),
            ("etag", "\"1\""),
            ("x-amz-meta-bad", "a\nb"),
        ];
        let kept = Attributes::keep(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let expected = vec![("content-type", "text/plain"), ("x-amz-meta-colour", "red")];
        assert_eq!(kept.iter().collect::<Vec<_>>(), expected);
        let own = BTreeMap::from([(HASH_ATTRIBUTE.to_owned(), "00".to_owned())]);
        assert!(Attributes::all(own).is_err());
    }

    #[test]
    fn dropped_attributes_are_reported() {
        let long = "v".repeat(MAX_ATTRIBUTES_LEN);
        let pairs = [
            ("content-encoding", "aws-chunked"),
            ("content-type", "text/plain"),
            ("etag", "\"1\""),
            ("x-amz-meta-a~b", "1"),
            ("x-amz-meta-long", &*long),
            ("x-amz-meta-rhio-hash", "00"),
        ];
        let kept = Attributes::keep(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let names = pairs.iter().map(|(name, _)| *name).chain(["content-disposition"]);
        assert_eq!(kept.lacking(names), ["x-amz-meta-a~b", "x-amz-meta-long", "content-disposition"]);
    }

    #[test]
    fn aws_chunked_is_stripped_from_content_encoding() {
        let kept = |value: &str| {
            let kept = Attributes::keep([("Content-Encoding".to_owned(), value.to_owned())]);
            kept.get("content-encoding").map(str::to_owned)
        };
        assert_eq!(kept("aws-chunked"), None);
        assert_eq!(kept("gzip, AWS-Chunked").as_deref(), Some("gzip"));
        assert_eq!(kept("aws-chunked,gzip,br").as_deref(), Some("gzip,br"));
        assert_eq!(kept(" gzip ").as_deref(), Some("gzip"));
        for written in ["deflate, gzip", "aws-chunked, deflate, gzip", "deflate,\tgzip,aws-chunked"] {
            assert_eq!(kept(written).as_deref(), Some("deflate, gzip"));
        }
    }

    #[test]
    fn tag_encoding_is_independent_of_order() {
        let tags = |tags: &[(&str, &str)]| tags.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        let typed = Attributes::keep([("content-type".to_owned(), "a/b".to_owned())]);
        let one = typed.clone().tagged(tags(&[("b", "1+1 = 2"), ("a", "\u{e9}")]));
        assert_eq!(one.get(TAGS_ATTRIBUTE), Some("a=%C3%A9&b=1%2B1%20%3D%202"));
        assert_eq!(one, typed.clone().tagged(tags(&[("a", "\u{e9}"), ("b", "1+1 = 2")])));
        assert_ne!(one.digest(), typed.digest());
        assert_eq!(one.tagged(Vec::new()), typed);
    }
}
