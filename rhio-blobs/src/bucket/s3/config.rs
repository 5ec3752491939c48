//! The settings for an S3 server (endpoint, region and credentials), and the encryption, storage class and part size
//! with which every object is written to one of its buckets.

use std::collections::HashMap;
use std::fmt;
use std::time::{Duration, SystemTime};

use crate::bucket::STALL;

pub(super) const STORAGE_CLASS: &str = "x-amz-storage-class";
/// Classes whose objects must be restored before they are read, or are billed for months.
const ARCHIVE_CLASSES: [&str; 5] = ["GLACIER", "GLACIER_IR", "DEEP_ARCHIVE", "ARCHIVE", "COLDLINE"];

/// How to connect to an S3 server.
#[derive(Clone, Debug)]
pub struct S3Config {
    /// `http://host:port` or `https://host`, optionally with a path.
    pub endpoint: String,
    /// The region in signatures. Most servers other than AWS accept any.
    pub region: String,
    /// The source of credentials.
    pub login: S3Login,
    /// Puts the bucket's name in the path, as most servers expect, instead of in the host name.
    pub path_style: bool,
    /// CA certificates in PEM format, trusted in addition to the system's.
    pub ca_pem: Option<Vec<u8>>,
    /// A request times out after this long without a transferred byte. The default is [`STALL`].
    pub stall: Duration,
    /// The clock for signatures.
    pub clock: fn() -> SystemTime,
}

impl S3Config {
    /// A configuration for anonymous, path-style requests.
    pub fn new(endpoint: impl Into<String>, region: impl Into<String>) -> Self {
        Self {
            endpoint: endpoint.into(),
            region: region.into(),
            login: S3Login::Nobody,
            path_style: true,
            ca_pem: None,
            stall: STALL,
            clock: SystemTime::now,
        }
    }
}

/// The keys that sign requests. `Debug` does not show them.
#[derive(Clone)]
pub struct S3Credentials {
    /// The access key ID.
    pub access_key: String,
    /// The secret access key.
    pub secret_key: String,
    /// The session token of temporary credentials.
    pub session_token: Option<String>,
}

impl fmt::Debug for S3Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("S3Credentials").finish_non_exhaustive()
    }
}

/// The source of credentials.
#[derive(Clone, Default)]
pub enum S3Login {
    /// Static credentials.
    Keys(S3Credentials),
    /// The AWS credential chain, with these environment variables: static keys, a web identity token, the shared
    /// files, the container endpoint, then instance metadata. Requests are anonymous if it finds no credentials.
    Surroundings(HashMap<String, String>),
    /// Anonymous requests.
    #[default]
    Nobody,
}

impl S3Login {
    /// The AWS credential chain with this process's `HOME` and `AWS_*` variables.
    pub fn surroundings() -> Self {
        // A variable that is not UTF-8 cannot be a key or a usable path.
        let variables =
            std::env::vars_os().filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        Self::Surroundings(variables.filter(|(name, _)| name == "HOME" || name.starts_with("AWS_")).collect())
    }
}

impl fmt::Debug for S3Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Keys(_) => "Keys",
            Self::Surroundings(_) => "Surroundings",
            Self::Nobody => "Nobody",
        })
    }
}

/// Whether objects of this class must be restored before they are read.
pub(super) fn needs_restore(class: &str) -> bool {
    class.eq_ignore_ascii_case("GLACIER") || class.eq_ignore_ascii_case("DEEP_ARCHIVE")
}

/// How objects are written. The server's defaults apply to what is `None`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct WriteOptions {
    /// The value of `x-amz-server-side-encryption`, such as `AES256` or `aws:kms`.
    pub encryption: Option<String>,
    /// The KMS key. It implies `aws:kms` unless `encryption` is set.
    pub kms_key_id: Option<String>,
    /// The value of `x-amz-storage-class`.
    pub storage_class: Option<String>,
    /// The part size of multipart uploads, in bytes.
    pub part_size: Option<u64>,
}

impl WriteOptions {
    fn effective_encryption(&self) -> Option<&str> {
        self.encryption.as_deref().or(self.kms_key_id.as_ref().map(|_| "aws:kms"))
    }

    pub(super) fn uses_kms(&self) -> bool {
        self.effective_encryption().is_some_and(|encryption| encryption.starts_with("aws:kms"))
    }

    /// Whether written objects are archived, and so cannot be read back.
    pub(super) fn needs_restore(&self) -> bool {
        self.storage_class.as_deref().is_some_and(needs_restore)
    }

    /// The headers of a request that creates an object. A probe, rhio's one-byte test object, is never archived.
    pub(super) fn headers(&self, is_probe: bool) -> impl Iterator<Item = (&str, &str)> {
        let encryption = self.effective_encryption();
        let is_archive = |class: &str| ARCHIVE_CLASSES.iter().any(|archive| archive.eq_ignore_ascii_case(class));
        let headers = [
            ("x-amz-server-side-encryption", encryption),
            ("x-amz-server-side-encryption-aws-kms-key-id", self.kms_key_id.as_deref()),
            (STORAGE_CLASS, self.storage_class.as_deref().filter(|class| !is_probe || !is_archive(class))),
        ];
        headers.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}
