//! The encryption, storage class and part size with which every object is written to an S3 bucket.

pub(super) const STORAGE_CLASS: &str = "x-amz-storage-class";
/// Classes whose objects must be restored before they are read, or are billed for months.
const ARCHIVE_CLASSES: [&str; 5] = ["GLACIER", "GLACIER_IR", "DEEP_ARCHIVE", "ARCHIVE", "COLDLINE"];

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
