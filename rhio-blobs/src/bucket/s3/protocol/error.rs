//! Classifies S3 error responses: whether to retry, and which [`BucketError`] to report. `NeedsMultipart` means that the
//! object needs a multipart upload, `NotKept` that the server lost data that it had acknowledged, and `Unsuitable` that
//! it can never store the object.

use reqwest::StatusCode;

use crate::bucket::{BucketError, Condition, Denied};

/// An S3 error response. `code` and `message` are empty if it has no error document.
#[derive(Debug)]
pub(crate) struct ErrorResponse {
    pub(crate) bucket: String,
    pub(crate) status: StatusCode,
    pub(crate) code: String,
    pub(crate) message: String,
}

impl ErrorResponse {
    pub(crate) fn is_precondition_failed(&self) -> bool {
        self.status == StatusCode::PRECONDITION_FAILED || self.is_code("PreconditionFailed")
    }

    pub(crate) fn is_code(&self, code: &str) -> bool {
        self.code == code
    }

    /// Whether it is a 400 without an S3 error code, as a proxy sends.
    pub(crate) fn is_bare_400(&self) -> bool {
        self.status == StatusCode::BAD_REQUEST && self.code.is_empty()
    }

    /// Whether the code is too generic to identify what is wrong with the request.
    pub(crate) fn is_generic(&self) -> bool {
        matches!(&*self.code, "InvalidArgument" | "InvalidRequest" | "BadRequest" | "")
    }

    pub(crate) fn is_generic_400(&self) -> bool {
        self.status == StatusCode::BAD_REQUEST && self.is_generic()
    }

    /// Whether a quota, a spending cap or the disk is exhausted.
    pub(crate) fn is_quota(&self) -> bool {
        let by_code = matches!(
            self.code.as_str(),
            "XMinioStorageFull"
                | "XMinioAdminBucketQuotaExceeded"
                | "InsufficientStorage"
                | "InsufficientCapacity"
                | "InsufficientQuota"
                | "QuotaExceeded"
                | "QuotaExceededException"
                | "ServiceQuotaExceededException"
        );
        // Backblaze B2 and Garage use AccessDenied. Match whole phrases, because AWS quotes the key in its message.
        let by_message = ["cap exceeded", "quota is reached"].iter().any(|phrase| self.message.contains(phrase));
        match self.status {
            StatusCode::INSUFFICIENT_STORAGE => true,
            // A quota on the request rate.
            StatusCode::TOO_MANY_REQUESTS => false,
            StatusCode::FORBIDDEN => by_code || by_message,
            _ => by_code,
        }
    }

    /// Whether the server requests a lower request rate.
    pub(crate) fn is_throttling(&self) -> bool {
        let by_code = matches!(
            self.code.as_str(),
            "SlowDown"
                | "ServiceUnavailable"
                | "Throttling"
                | "ThrottlingException"
                | "TooManyRequests"
                | "RequestLimitExceeded"
        );
        (by_code || matches!(self.status.as_u16(), 429 | 503)) && !self.is_quota()
    }

    /// Whether the same request may succeed when it is retried.
    pub(crate) fn is_transient(&self) -> bool {
        let by_code = matches!(
            self.code.as_str(),
            "InternalError" | "RequestTimeout" | "OperationAborted" | "IncompleteBody" | "ClientDisconnect"
        );
        self.is_throttling() || (by_code || matches!(self.status.as_u16(), 408 | 500 | 502 | 504)) && !self.is_quota()
    }

    /// Whether a write would get this response if an earlier attempt of it had been applied.
    pub(crate) fn may_follow_own_write(&self) -> bool {
        self.is_precondition_failed()
            || matches!(self.code.as_str(), "ConditionalRequestConflict" | "NoSuchUpload" | "InvalidPart")
    }

    /// Classifies the failure of a conditional write.
    pub(crate) fn into_write_error(self, condition: &Condition) -> BucketError {
        let is_deleted = *condition != Condition::None && self.is_code("NoSuchKey");
        // A concurrent request interfered. This implies nothing about the condition or the server's support for it.
        if self.is_code("ConditionalRequestConflict") {
            return BucketError::Changed;
        }
        if self.is_precondition_failed() || is_deleted {
            return BucketError::Conflict;
        }
        self.into_error()
    }

    /// Classifies the rejection of a write that carried no checksum. A multipart upload has one for each part, and may
    /// succeed.
    pub(crate) fn into_missing_checksum_error(self, condition: &Condition) -> BucketError {
        let is_transient = self.is_transient();
        match self.into_write_error(condition) {
            BucketError::Unavailable { reason, .. } if !is_transient => BucketError::NeedsMultipart(reason),
            error => error,
        }
    }

    pub(crate) fn into_completion_error(self, condition: &Condition) -> BucketError {
        // The client never sends a part that is too small, so that error means data loss too.
        let lacks_parts = matches!(self.code.as_str(), "InvalidPart" | "InvalidPartOrder" | "EntityTooSmall");
        if lacks_parts { BucketError::NotKept(self.reason()) } else { self.into_write_error(condition) }
    }

    /// The code, status and message, for logs and status.
    pub(crate) fn reason(&self) -> String {
        let Self { status, code, message, .. } = self;
        let reason = if code.is_empty() { status.to_string() } else { format!("{code} ({})", status.as_u16()) };
        if message.is_empty() { reason } else { format!("{reason}: {message}") }
    }

    /// The configuration keys that the error points to, if any.
    fn rejected_settings(&self) -> Option<&'static str> {
        let text = format!("{} {}", self.code, self.message).to_ascii_lowercase();
        let is_encryption = ["kms", "encryption"].iter().any(|word| text.contains(word));
        match self.code.as_str() {
            "InvalidStorageClass" => Some("s3.storage_class"),
            _ => is_encryption.then_some("s3.encryption and s3.kms_key_id"),
        }
    }

    pub(crate) fn into_error(self) -> BucketError {
        let mut reason = self.reason();
        let is_quota = self.is_quota();
        if let Some(settings) = self.rejected_settings() {
            reason = format!("{reason}; check {settings}");
        }
        let Self { bucket, status, code, .. } = self;
        match code.as_str() {
            "NoSuchBucket" | "InvalidBucketName" => BucketError::Missing(bucket),
            "NoSuchUpload" => BucketError::NoUpload,
            "InvalidObjectState" => BucketError::Archived(reason),
            "KeyTooLongError"
            | "InvalidObjectName"
            | "XMinioInvalidObjectName"
            | "EntityTooLarge"
            | "EntityTooSmall"
            | "MetadataTooLarge"
            | "InvalidURI"
            // Servers backed by a file system cannot store both `a` and `a/b`, or content under a directory's key.
            | "ObjectParentIsFile"
            | "ExistingObjectIsDirectory"
            | "DirectoryObjectContainsData"
            | "XMinioParentIsObject"
            | "XMinioObjectExistsAsDirectory" => BucketError::Unsuitable(reason),
            "ObjectLockedByBucketPolicy" => BucketError::Retained(reason),
            _ if is_quota => BucketError::Full { bucket, reason },
            code if let Some(why) = denial_reason(code, status) => BucketError::Forbidden { bucket, why, reason },
            _ if status.is_redirection() => {
                let reason = format!("the server redirected the request: {reason}; check s3.endpoint and s3.region");
                BucketError::Unavailable { bucket, reason }
            }
            _ => BucketError::Unavailable { bucket, reason },
        }
    }
}

/// Whether a policy denies the request. Invalid credentials and clock skew do not count.
pub(crate) fn is_permission_denied(error: &BucketError) -> bool {
    matches!(error, BucketError::Forbidden { why: Denied::Permission | Denied::Unknown, .. })
}

/// Why access was denied. `None` for any other error.
pub(crate) fn denial_reason(code: &str, status: StatusCode) -> Option<Denied> {
    match code {
        "InvalidAccessKeyId"
        | "SignatureDoesNotMatch"
        | "ExpiredToken"
        | "InvalidToken"
        | "TokenRefreshRequired"
        | "Unauthorized" => Some(Denied::Credentials),
        "AccessDenied" | "AccountProblem" | "AllAccessDisabled" => Some(Denied::Permission),
        "RequestTimeTooSkewed" | "RequestExpired" | "ExpiredRequest" => Some(Denied::Clock),
        "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError" | "IllegalLocationConstraintException" => {
            Some(Denied::Region)
        }
        _ if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => Some(Denied::Unknown),
        _ => None,
    }
}
