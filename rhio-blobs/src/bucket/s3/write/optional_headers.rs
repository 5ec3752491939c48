//! Decides which optional headers (checksums and conditions) an S3 write carries. Support differs by server and by
//! operation. After a rejection, ever larger sets of the suspected headers are left out, and what worked is remembered
//! for later writes.

use std::collections::HashMap;

use reqwest::StatusCode;

use crate::bucket::s3::protocol::error::ErrorResponse;
use crate::bucket::s3::protocol::headers::CRC;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Operation {
    Put,
    Copy,
    CreateUpload,
    UploadPart,
    CompleteUpload,
}

/// A header without which the same object is stored, in the order in which they are dropped.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Header {
    ChecksumAlgorithm,
    Crc,
    TaggingDirective,
    IfNoneMatch,
    IfMatch,
    SourceIfMatch,
    ContentMd5,
}

impl Header {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::ChecksumAlgorithm => "x-amz-checksum-algorithm",
            Self::Crc => CRC,
            Self::TaggingDirective => "x-amz-tagging-directive",
            Self::IfNoneMatch => "if-none-match",
            Self::IfMatch => "if-match",
            Self::SourceIfMatch => "x-amz-copy-source-if-match",
            Self::ContentMd5 => "content-md5",
        }
    }

    /// Whether this header may have caused the rejection. Conditions and `Content-MD5` protect data, so a 400 with a
    /// generic code, such as `InvalidArgument`, is not enough to drop them.
    pub(super) fn may_cause(self, rejection: &ErrorResponse) -> bool {
        let is_generic = rejection.is_generic();
        let message = rejection.message.to_ascii_lowercase();
        let is_unsupported = message.contains(self.name()) && message.contains("support");
        rejection.status == StatusCode::NOT_IMPLEMENTED
            || rejection.is_code("NotImplemented")
            || rejection.status == StatusCode::BAD_REQUEST
                && match self {
                    // Without it a copy loses its tags, so a 400 with no S3 error code, as from a proxy, is not enough.
                    Self::TaggingDirective if rejection.is_bare_400() => false,
                    Self::ChecksumAlgorithm | Self::TaggingDirective => is_generic || is_unsupported,
                    Self::Crc => is_generic || message.contains("checksum") || rejection.code.contains("Checksum"),
                    _ => is_unsupported,
                }
    }
}

/// Whether the server accepts a header, where that is known.
pub(super) type HeaderSupport = HashMap<(Operation, Header), bool>;

/// The optional headers of one write, at most three. Sets of them are bit masks over `offered`.
#[derive(Debug)]
pub(super) struct OptionalHeaders {
    operation: Operation,
    /// The headers that the server is not known to reject.
    offered: Vec<Header>,
    /// The headers that may have caused a rejection.
    suspects: u8,
    /// The sets that were omitted. The last is that of the current attempt.
    tried: Vec<u8>,
}

impl OptionalHeaders {
    pub(super) fn new(operation: Operation, wanted: impl IntoIterator<Item = Header>, support: &HeaderSupport) -> Self {
        let is_offered = |header: &Header| support.get(&(operation, *header)) != Some(&false);
        let mut offered: Vec<_> = wanted.into_iter().filter(is_offered).collect();
        offered.sort_unstable();
        Self { operation, offered, suspects: 0, tried: Vec::new() }
    }

    fn bits(&self) -> impl Iterator<Item = (u8, Header)> {
        (0..u8::BITS).map(|index| 1 << index).zip(self.offered.iter().copied())
    }

    pub(super) fn sends(&self, header: Header) -> bool {
        let omitted = self.tried.last().unwrap_or(&0);
        self.bits().any(|(bit, offered)| offered == header && omitted & bit == 0)
    }

    /// Omits the smallest untried set of headers that may have caused the refusal. Returns whether there was one.
    pub(super) fn omit_next(&mut self, rejection: &ErrorResponse, support: &HeaderSupport) -> bool {
        let is_suspect =
            |header: Header| !support.contains_key(&(self.operation, header)) && header.may_cause(rejection);
        let suspects: u8 = self.bits().filter(|(_, header)| is_suspect(*header)).map(|(bit, _)| bit).sum();
        self.suspects |= suspects;
        let untried = (1..=self.suspects).filter(|set| set & !self.suspects == 0 && !self.tried.contains(set));
        let next = untried.min_by_key(|set| set.count_ones());
        self.tried.extend(next);
        next.is_some()
    }

    /// Sends all headers again, because omitting them did not help.
    pub(super) fn restore(&mut self) {
        (self.suspects, self.tried) = (0, Vec::new());
    }

    /// Records a success, and returns the omitted headers. Every smaller set has failed, so each of them is rejected.
    pub(super) fn accepted(&self, support: &mut HeaderSupport) -> Vec<Header> {
        support.extend(self.offered.iter().map(|header| ((self.operation, *header), self.sends(*header))));
        self.offered.iter().copied().filter(|header| !self.sends(*header)).collect()
    }

    /// Records that no fallback helped. The server may have changed, so the support of the suspected headers becomes
    /// unknown again.
    pub(super) fn failed(&self, rejection: &ErrorResponse, support: &mut HeaderSupport) {
        for header in self.offered.iter().filter(|header| header.may_cause(rejection)) {
            support.remove(&(self.operation, *header));
        }
    }
}
