//! Finds the headers with which an S3 server accepts a write, across the attempts of that write.
//!
//! After a rejection, optional headers (checksums and conditions) are dropped first, and then the object's user
//! metadata and tags ([`ObjectMetadata`]). The encryption and storage class headers are never dropped. If a condition cannot be
//! sent, a HEAD checks it right before the request. That is also the case on a server without ETags, where rhio derives
//! an object's version from its size and time.

use rhio_core::object::ObjectKey;
use tracing::debug;

use super::metadata::Metadata;
use super::optional_headers::{Header, Operation, OptionalHeaders};
use super::{Enforcement, Writer};
use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::headers::is_derived_version;
use crate::bucket::s3::protocol::is_probe_key;
use crate::bucket::s3::protocol::request::{Request, quoted};
use crate::bucket::s3::read::Reader;
use crate::bucket::{BucketError, Condition, Etag, ObjectMetadata};

/// The fallback state across the attempts of one write.
pub(super) struct Negotiation<'a> {
    writer: Writer<'a>,
    operation: Operation,
    key: &'a ObjectKey,
    condition: &'a Condition,
    /// The version that a copy reads.
    source: Option<(&'a ObjectKey, &'a Etag)>,
    optional: OptionalHeaders,
    /// `None` for the requests that continue a multipart upload.
    metadata: Option<Metadata<'a>>,
    /// ETags in conditions are sent without quotes.
    unquoted: bool,
    /// Both forms of the ETag have been tried.
    requoted: bool,
    /// The current attempt repeats the previous one unchanged.
    is_repeat: bool,
}

impl<'a> Negotiation<'a> {
    /// `headers` are the optional ones besides the condition.
    pub(super) fn new(
        writer: Writer<'a>,
        operation: Operation,
        key: &'a ObjectKey,
        condition: &'a Condition,
        headers: &[Header],
    ) -> Self {
        let is_derived_version = matches!(condition, Condition::Is(etag) if is_derived_version(etag));
        let is_optional = writer.enforcement == Enforcement::BestEffort && !is_derived_version;
        let wanted = headers.iter().copied().chain(header_of(condition).filter(|_| is_optional));
        let optional = OptionalHeaders::new(operation, wanted, &writer.state.support.lock());
        let unquoted = writer.client.detected.behavior().requires_unquoted_etags;
        Self {
            writer,
            operation,
            key,
            condition,
            source: None,
            optional,
            metadata: None,
            unquoted,
            requoted: false,
            is_repeat: false,
        }
    }

    /// Sets the metadata and tags of the object that the request creates. `etag` is its expected ETag.
    pub(super) fn with_metadata(mut self, metadata: &'a ObjectMetadata, etag: Option<&str>) -> Self {
        self.metadata = Some(Metadata::new(&self.writer.client.name, self.key, metadata).with_expected_etag(etag));
        self
    }

    /// Adds a metadata entry with this name and the value `1`. Unlike user metadata, it is never dropped.
    pub(super) fn with_flag(mut self, flag: Option<&'static str>) -> Self {
        if let (Some(metadata), Some(flag)) = (&mut self.metadata, flag) {
            metadata.set_flag(flag);
        }
        self
    }

    pub(super) fn with_source(mut self, key: &'a ObjectKey, etag: &'a Etag) -> Self {
        self.source = Some((key, etag));
        self
    }

    pub(super) fn sends(&self, header: Header) -> bool {
        self.optional.sends(header)
            || self.writer.enforcement == Enforcement::Header && header_of(self.condition) == Some(header)
    }

    /// Adds an optional header, unless it is dropped.
    pub(super) fn add(&self, request: Request, header: Header, value: impl FnOnce() -> String) -> Request {
        if self.sends(header) { request.header(header.name(), value()) } else { request }
    }

    /// Adds the metadata, options and conditions for the next attempt.
    pub(super) async fn prepare(&self, mut request: Request) -> Result<Request, BucketError> {
        if let Some(metadata) = &self.metadata {
            let options = self.writer.state.options.headers(is_probe_key(self.key));
            request = request.headers(metadata.headers()).headers(options);
        }
        if let Some((_, etag)) = self.source {
            if !self.sends(Header::SourceIfMatch) {
                self.check_source().await?;
            }
            request = self.add(request, Header::SourceIfMatch, || self.format(etag));
        }
        // A server that rejects one condition is not trusted with the other.
        let is_distrusted =
            self.operation == Operation::Put && self.writer.client.detected.behavior().rejects_conditions;
        if header_of(self.condition).is_none_or(|header| is_distrusted || !self.sends(header)) {
            self.check_condition().await?;
        }
        let request = request.recheck_before_retry(self.condition);
        let Some(header) = header_of(self.condition) else { return Ok(request) };
        let value = || if let Condition::Is(etag) = self.condition { self.format(etag) } else { "*".to_owned() };
        Ok(self.add(request, header, value))
    }

    /// Adjusts the next attempt after a rejection. Returns whether there is anything left to try.
    pub(super) async fn fall_back(&mut self, rejection: &ErrorResponse) -> Result<bool, BucketError> {
        if rejection.is_quota() || rejection.is_transient() {
            return Ok(false);
        }
        if rejection.is_precondition_failed() {
            return self.retry_with_other_quoting(rejection).await;
        }
        let detected = &self.writer.client.detected;
        // A generic 400, or `AccessDenied` for a write with tags, may be transient, so it is first repeated unchanged.
        let should_repeat = self.metadata.as_ref().is_some_and(|metadata| metadata.should_repeat(rejection, detected));
        self.is_repeat = should_repeat && !self.is_repeat;
        if self.is_repeat || self.optional.omit_next(rejection, &self.writer.state.support.lock()) {
            return Ok(true);
        }
        // Omitting optional headers did not help, so they are sent again, with less metadata.
        self.optional.restore();
        if self.metadata.as_mut().is_some_and(|metadata| metadata.reduce(rejection)) {
            return Ok(true);
        }
        self.optional.failed(rejection, &mut self.writer.state.support.lock());
        Ok(false)
    }

    /// Ends a successful attempt that has created this version of the object.
    pub(super) async fn committed(&mut self, version: Option<String>) -> Result<(), BucketError> {
        self.accepted();
        self.writer.confirm(self.key, self.condition, version).await
    }

    /// Records which headers the successful attempt had to omit.
    pub(super) fn accepted(&mut self) {
        let bucket = &self.writer.client.name;
        let detected = &self.writer.client.detected;
        let rejected = self.optional.accepted(&mut self.writer.state.support.lock());
        for header in rejected {
            debug!(bucket, operation = ?self.operation, header = header.name(), "server rejects a header; omitting it");
            let mut behavior = detected.behavior();
            match header {
                Header::ChecksumAlgorithm | Header::Crc if self.operation != Operation::Put => {
                    behavior.verifies_part_crc = Some(false);
                }
                Header::IfNoneMatch | Header::IfMatch if self.operation == Operation::Put => {
                    behavior.rejects_conditions = true;
                }
                _ => behavior.rejects_optional_headers = true,
            }
        }
        if self.requoted {
            detected.behavior().requires_unquoted_etags = self.unquoted;
        }
        let ignores_tags = self.operation == Operation::Copy && !self.sends(Header::TaggingDirective);
        if let Some(metadata) = &mut self.metadata {
            if ignores_tags {
                metadata.omit_tags("the server rejects x-amz-tagging-directive");
            }
            metadata.accepted(detected);
        }
    }

    /// Handles a 412. Ceph RGW returns one for a matching ETag that is quoted.
    async fn retry_with_other_quoting(&mut self, rejection: &ErrorResponse) -> Result<bool, BucketError> {
        if !self.sends(Header::IfMatch) && !self.sends(Header::SourceIfMatch) {
            return Ok(false);
        }
        self.check_source().await?;
        self.check_condition().await?;
        if !self.requoted {
            self.unquoted = !self.unquoted;
            self.requoted = true;
            return Ok(true);
        }
        // Both forms have failed. The 412 may be about `If-None-Match` instead, so the caller reports it as it is.
        if *self.condition == Condition::Absent {
            return Ok(false);
        }
        let reason = format!("the server rejects If-Match although the object's ETag matches: {}", rejection.reason());
        Err(self.writer.client.unavailable(reason))
    }

    fn format(&self, etag: &Etag) -> String {
        if self.unquoted { etag.0.clone() } else { quoted(etag) }
    }

    async fn check_source(&self) -> Result<(), BucketError> {
        let Some((key, etag)) = self.source else { return Ok(()) };
        let found = Box::pin(Reader::new(self.writer.client).stat(key)).await?;
        if found.is_some_and(|object| object.etag == *etag) { Ok(()) } else { Err(BucketError::Changed) }
    }

    async fn check_condition(&self) -> Result<(), BucketError> {
        let expected = match self.condition {
            Condition::None => return Ok(()),
            Condition::Absent | Condition::AbsentWithoutHeader => None,
            Condition::Is(etag) => Some(etag),
        };
        let found = Box::pin(Reader::new(self.writer.client).stat(self.key)).await?;
        if found.as_ref().map(|object| &object.etag) == expected { Ok(()) } else { Err(BucketError::Conflict) }
    }
}

fn header_of(condition: &Condition) -> Option<Header> {
    match condition {
        Condition::None | Condition::AbsentWithoutHeader => None,
        Condition::Absent => Some(Header::IfNoneMatch),
        Condition::Is(_) => Some(Header::IfMatch),
    }
}
