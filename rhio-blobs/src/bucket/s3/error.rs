//! Classifies S3 error responses.

use reqwest::StatusCode;

use crate::bucket::{BucketError, Condition, Denied};

/// A request that the server refused.
#[derive(Debug)]
pub(super) struct Refused {
    pub(super) bucket: String,
    pub(super) status: StatusCode,
    pub(super) code: String,
    pub(super) message: String,
}

impl Refused {
    /// Whether a condition does not hold.
    pub(super) fn is_condition(&self) -> bool {
        self.status == StatusCode::PRECONDITION_FAILED || self.is_code("PreconditionFailed")
    }

    /// Whether the server gives this as the reason.
    pub(super) fn is_code(&self, code: &str) -> bool {
        self.code == code
    }

    /// Whether it is a 400 without an S3 error code, as a proxy sends.
    pub(super) fn is_bare(&self) -> bool {
        self.status == StatusCode::BAD_REQUEST && self.code.is_empty()
    }

    /// Whether the code does not say what is wrong with the request.
    pub(super) fn is_vague(&self) -> bool {
        matches!(&*self.code, "InvalidArgument" | "InvalidRequest" | "BadRequest" | "")
    }

    /// Whether a quota, a spending cap or the disk is exhausted.
    pub(super) fn is_quota(&self) -> bool {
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
        // Backblaze B2 and Garage use AccessDenied. The whole phrase, because AWS quotes the key in its message.
        let by_message = ["cap exceeded", "quota is reached"].iter().any(|phrase| self.message.contains(phrase));
        match self.status {
            StatusCode::INSUFFICIENT_STORAGE => true,
            // A quota on the request rate.
            StatusCode::TOO_MANY_REQUESTS => false,
            StatusCode::FORBIDDEN => by_code || by_message,
            _ => by_code,
        }
    }

    /// Whether the server asks for a lower request rate.
    pub(super) fn is_throttling(&self) -> bool {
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
    pub(super) fn is_transient(&self) -> bool {
        let by_code = matches!(
            self.code.as_str(),
            "InternalError" | "RequestTimeout" | "OperationAborted" | "IncompleteBody" | "ClientDisconnect"
        );
        self.is_throttling() || (by_code || matches!(self.status.as_u16(), 408 | 500 | 502 | 504)) && !self.is_quota()
    }

    /// Whether a write would get this response if an earlier attempt of it had been applied.
    pub(super) fn may_follow_own_write(&self) -> bool {
        self.is_condition()
            || matches!(self.code.as_str(), "ConditionalRequestConflict" | "NoSuchUpload" | "InvalidPart")
    }

    /// What it means for a write with a condition.
    pub(super) fn of_write(self, condition: &Condition) -> BucketError {
        let gone = *condition != Condition::None && self.is_code("NoSuchKey");
        // A concurrent request interfered. That says nothing about the condition, or about the server's support for it.
        if self.is_code("ConditionalRequestConflict") {
            return BucketError::Changed;
        }
        if self.is_condition() || gone {
            return BucketError::Conflict;
        }
        self.into_error()
    }

    /// What it means for a request that could not say what its content is, when the server calls it a bad one.
    pub(super) fn of_unsummed(self, condition: &Condition) -> BucketError {
        let is_transient = self.is_transient();
        match self.of_write(condition) {
            BucketError::Unavailable { reason, .. } if !is_transient => BucketError::NotAtOnce(reason),
            error => error,
        }
    }

    /// What it means for the completion of an upload.
    pub(super) fn of_completion(self, condition: &Condition) -> BucketError {
        // A part that is too small, too: we never send one.
        let lacks = matches!(self.code.as_str(), "InvalidPart" | "InvalidPartOrder" | "EntityTooSmall");
        if lacks { BucketError::NotKept(self.reason()) } else { self.of_write(condition) }
    }

    /// What the server says.
    pub(super) fn reason(&self) -> String {
        let Self { status, code, message, .. } = self;
        let reason = if code.is_empty() { status.to_string() } else { format!("{code} ({})", status.as_u16()) };
        if message.is_empty() { reason } else { format!("{reason}: {message}") }
    }

    /// The write options that the error is about.
    fn rejected_settings(&self) -> Option<&'static str> {
        let text = format!("{} {}", self.code, self.message).to_ascii_lowercase();
        let is_encryption = ["kms", "encryption"].iter().any(|word| text.contains(word));
        match self.code.as_str() {
            "InvalidStorageClass" => Some("s3.storage_class"),
            _ => is_encryption.then_some("s3.encryption and s3.kms_key_id"),
        }
    }

    /// What it means anywhere.
    pub(super) fn into_error(self) -> BucketError {
        let (mut reason, is_quota) = (self.reason(), self.is_quota());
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
            // Servers that keep objects as files: `a` beside `a/b`, and content where a folder is.
            | "ObjectParentIsFile"
            | "ExistingObjectIsDirectory"
            | "DirectoryObjectContainsData"
            | "XMinioParentIsObject"
            | "XMinioObjectExistsAsDirectory" => BucketError::Unsuitable(reason),
            "ObjectLockedByBucketPolicy" => BucketError::Retained(reason),
            _ if is_quota => BucketError::Full { bucket, reason },
            code if let Some(why) = access(code, status) => BucketError::Forbidden { bucket, why, reason },
            _ if status.is_redirection() => {
                let reason = format!("the server redirected the request: {reason}; check s3.endpoint and s3.region");
                BucketError::Unavailable { bucket, reason }
            }
            _ => BucketError::Unavailable { bucket, reason },
        }
    }
}

/// Why the server refuses access, when that is what it does.
pub(super) fn access(code: &str, status: StatusCode) -> Option<Denied> {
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
