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

    /// What it means for a write with a condition.
    pub(super) fn of_write(self, condition: &Condition) -> BucketError {
        let gone = *condition != Condition::None && self.is_code("NoSuchKey");
        if self.is_condition() || self.is_code("ConditionalRequestConflict") || gone {
            return BucketError::Conflict;
        }
        self.into_error()
    }

    /// What it means for a request that could not say what its content is, when the server calls it a bad one.
    pub(super) fn of_unsummed(self, condition: &Condition) -> BucketError {
        match self.of_write(condition) {
            BucketError::Unavailable { reason, .. } => BucketError::NotAtOnce(reason),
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

    /// What it means anywhere.
    pub(super) fn into_error(self) -> BucketError {
        let reason = self.reason();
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
            "XMinioStorageFull"
            | "XMinioAdminBucketQuotaExceeded"
            | "InsufficientStorage"
            | "InsufficientCapacity"
            | "QuotaExceeded"
            | "QuotaExceededException" => BucketError::Full { bucket, reason },
            _ if status == StatusCode::INSUFFICIENT_STORAGE => BucketError::Full { bucket, reason },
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
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "ExpiredToken" | "InvalidToken" | "TokenRefreshRequired" => {
            Some(Denied::Credentials)
        }
        "AccessDenied" | "AccountProblem" | "AllAccessDisabled" => Some(Denied::Permission),
        "RequestTimeTooSkewed" | "RequestExpired" => Some(Denied::Clock),
        "AuthorizationHeaderMalformed" | "AuthorizationQueryParametersError" => Some(Denied::Region),
        _ if matches!(status, StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => Some(Denied::Unknown),
        _ => None,
    }
}
