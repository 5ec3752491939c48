//! The S3 responses that tests parse.

use serde::Deserialize;

/// A page of a bucket's keys.
#[derive(Debug, Deserialize)]
pub(super) struct Keys {
    #[serde(rename = "Contents", default)]
    pub(super) objects: Vec<Named>,
    #[serde(rename = "NextContinuationToken")]
    pub(super) next: Option<String>,
}

/// A page of a bucket's uploads.
#[derive(Debug, Deserialize)]
pub(super) struct Uploads {
    #[serde(rename = "Upload", default)]
    pub(super) uploads: Vec<Named>,
    #[serde(rename = "IsTruncated", default)]
    pub(super) more: bool,
    #[serde(rename = "NextKeyMarker")]
    pub(super) next_key: Option<String>,
    #[serde(rename = "NextUploadIdMarker")]
    pub(super) next_id: Option<String>,
}

/// An object or an upload.
#[derive(Debug, Deserialize)]
pub(super) struct Named {
    #[serde(rename = "Key")]
    pub(super) key: String,
    #[serde(rename = "UploadId", default)]
    pub(super) id: String,
}

/// The response to CreateMultipartUpload.
#[derive(Debug, Deserialize)]
pub(super) struct Begun {
    #[serde(rename = "UploadId")]
    pub(super) id: String,
}

/// An object's tags.
#[derive(Debug, Deserialize)]
pub(super) struct Tagging {
    #[serde(rename = "TagSet")]
    pub(super) set: TagSet,
}

#[derive(Debug, Deserialize)]
pub(super) struct TagSet {
    #[serde(rename = "Tag", default)]
    pub(super) tags: Vec<Tag>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Tag {
    #[serde(rename = "Key")]
    pub(super) name: String,
    #[serde(rename = "Value", default)]
    pub(super) value: String,
}

/// Object versions and delete markers, in any order.
#[derive(Debug, Deserialize)]
pub(super) struct Versions {
    #[serde(rename = "$value", default)]
    all: Vec<Member>,
}

#[derive(Debug, Deserialize)]
enum Member {
    Version(Version),
    DeleteMarker(Version),
    #[serde(other)]
    Other,
}

#[derive(Debug, Deserialize)]
struct Version {
    #[serde(rename = "VersionId")]
    id: String,
    #[serde(rename = "IsLatest")]
    newest: bool,
}

impl Versions {
    /// The version id of the newest one.
    pub(super) fn newest(self) -> Option<String> {
        let version = |member| match member {
            Member::Version(version) | Member::DeleteMarker(version) => Some(version),
            Member::Other => None,
        };
        self.all.into_iter().filter_map(version).find(|version| version.newest).map(|version| version.id)
    }
}

pub(super) fn parse<'a, T: Deserialize<'a>>(text: &'a str) -> T {
    quick_xml::de::from_str(text).unwrap_or_else(|e| panic!("not the XML that S3 answers with ({e}): {text}"))
}
