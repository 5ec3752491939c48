//! What a destination bucket can do, and the write strategy that follows from it.

use std::fmt;

use crate::subscriber::transfer_plan::PriorState;

const MIB: u64 = 1 << 20;
/// The part size of a multipart upload, unless the bucket's limits require a larger one.
const PART_SIZE: u64 = 8 * MIB;
/// Some providers allow no more parts than this.
const PORTABLE_PARTS: u64 = 1_000;
/// Parts grow up to this size to stay within [`PORTABLE_PARTS`]. Larger ones are streamed, without a checksum header or retries.
const MAX_BUFFERED_PART: u64 = 16 * MIB;
/// Parts start at a multiple of this, so that each consists of whole bao chunk groups.
const PART_ALIGNMENT: u64 = MIB;
/// A single PUT cannot resume, so it is used for objects that take at most this long.
const SINGLE_PUT_SECONDS: u64 = 10;
/// The largest single PUT while the transfer rate is unknown.
const INITIAL_SINGLE_PUT: u64 = 32 * MIB;
const MAX_SINGLE_PUT: u64 = 64 * MIB;
/// How many HEADs in a row must find nothing, after one found an unexpected object, before HEADs are skipped again.
const HEADS_AFTER_COLLISION: u32 = 50;
/// How many `If-None-Match: *` rejections without an object make the writer drop that precondition.
const MAX_SPURIOUS_REJECTIONS: u8 = 2;

/// What a bucket's server supports. `None` means not yet detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BucketCapabilities {
    /// The largest object that one PUT writes.
    pub max_put: u64,
    /// The largest object that one request copies.
    pub max_copy: u64,
    /// The smallest part, except for the last.
    pub min_part: u64,
    /// The most parts of one upload.
    pub max_parts: u32,
    /// The largest request body, once it has responded with 413.
    pub max_body: Option<u64>,
    /// The largest PUT that starts only once its whole content is in memory. `None` for a folder, which has no PUT.
    pub max_buffered: Option<u64>,
    pub configured_part: Option<u64>,
    /// It honours `If-None-Match: *`, or its version ids take that header's place.
    pub conditional_put: Option<bool>,
    /// It rejects a PUT with a condition, so the client sends a HEAD in its place.
    pub rejects_conditions: bool,
    /// It accepts `If-Match` only without quotes.
    pub requires_unquoted_etags: bool,
    /// It rejects headers that a write can do without.
    pub rejects_optional_headers: bool,
    /// Its ETags are MD5 sums that equal the source's, so the source's ETag verifies a write.
    pub matching_etags: Option<bool>,
    /// It verifies the CRC of a part.
    pub part_crc: Option<bool>,
    /// It stores some keys under another name, such as `a//b` as `a/b`.
    pub normalizes_keys: Option<bool>,
    /// It accepts both `d` and `d/e`, but lists only one.
    pub hides_nested_keys: Option<bool>,
    /// An object's metadata survives an overwrite.
    pub keeps_stale_metadata: Option<bool>,
    /// It has rejected metadata or tags.
    pub rejects_attributes: bool,
    /// Its listings lack ETags, so new and changed objects get a HEAD.
    pub lists_without_etags: bool,
    /// Its continuation tokens repeat or are unusable, so listings continue with `start-after`.
    pub broken_list_tokens: bool,
    /// It, or a proxy in front of it, compresses or decompresses objects.
    pub transcodes_gzip: bool,
    /// It rejects a GET whose `If-Match` holds.
    pub rejects_conditional_get: bool,
    /// It denies or does not implement GetObjectTagging.
    pub unreadable_tags: bool,
}

/// The limits of AWS S3, with nothing detected.
impl Default for BucketCapabilities {
    fn default() -> Self {
        Self {
            max_put: 5 << 30,
            max_copy: 5 << 30,
            min_part: 5 * MIB,
            max_parts: 10_000,
            max_body: None,
            max_buffered: None,
            configured_part: None,
            conditional_put: None,
            rejects_conditions: false,
            requires_unquoted_etags: false,
            rejects_optional_headers: false,
            matching_etags: None,
            part_crc: None,
            normalizes_keys: None,
            hides_nested_keys: None,
            keeps_stale_metadata: None,
            rejects_attributes: false,
            lists_without_etags: false,
            broken_list_tokens: false,
            transcodes_gzip: false,
            rejects_conditional_get: false,
            unreadable_tags: false,
        }
    }
}

impl BucketCapabilities {
    /// The cheapest strategy that is safe.
    pub fn strategy(&self, observed: WriteObservations) -> WriteStrategy {
        let by_rate = |rate: u64| rate.saturating_mul(SINGLE_PUT_SECONDS).clamp(PART_SIZE, MAX_SINGLE_PUT);
        WriteStrategy {
            skips_head: self.enforces_absence() && observed.heads_required == 0,
            max_single_put: observed.rate.map_or(INITIAL_SINGLE_PUT, by_rate).min(self.max_put),
            max_copy: self.max_copy,
        }
    }

    /// Whether the server itself refuses a PUT over an object that has appeared since the last HEAD.
    pub fn enforces_absence(&self) -> bool {
        self.conditional_put == Some(true) && !self.rejects_conditions
    }

    /// The size of every part but the last, for an object of this size.
    pub fn part_size(&self, size: u64) -> u64 {
        let automatic = size.div_ceil(PORTABLE_PARTS).clamp(PART_SIZE, MAX_BUFFERED_PART);
        let preferred = self.configured_part.unwrap_or(automatic).min(self.max_body.unwrap_or(u64::MAX));
        let smallest = size.div_ceil(u64::from(self.max_parts).max(1));
        preferred.max(self.min_part).max(smallest).next_multiple_of(PART_ALIGNMENT)
    }

    /// Like [`part_size`](Self::part_size), but caps the configured size for a caller that holds whole parts in memory.
    pub fn buffered_part_size(&self, size: u64) -> u64 {
        Self { configured_part: self.configured_part.map(|part| part.min(MAX_BUFFERED_PART)), ..*self }.part_size(size)
    }

    /// Whether an upload with this part size can complete, as far as is known. An existing upload keeps its part size.
    pub fn allows_part_size(&self, size: u64, part: u64) -> bool {
        part >= self.min_part.max(1)
            && part.is_multiple_of(PART_ALIGNMENT)
            && self.max_body.is_none_or(|limit| part <= limit)
            && size.div_ceil(part) <= u64::from(self.max_parts)
    }

    /// Whether to upload the last part first, so that a limit on the part count shows before the others are transferred.
    pub fn probes_part_count(parts: u64) -> bool {
        parts > PORTABLE_PARTS
    }

    /// Records the ETag of a single PUT. `verified` is `None` if it was not the content's MD5.
    pub fn record_etag(&mut self, source: &str, verified: Option<&str>) {
        // The ETag of a multipart object is no MD5 on any server.
        if !source.contains('-') {
            self.matching_etags = Some(verified.is_some_and(|etag| etag.eq_ignore_ascii_case(source)));
        }
    }
}

impl fmt::Display for BucketCapabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body_limit = format!("requests of at most {} MiB", self.max_body.unwrap_or_default() / MIB);
        let part_limit = format!("at most {} parts", self.max_parts);
        let features = [
            match self.rejects_conditions {
                true => (Some(false), "conditional PUT", "rejects conditional PUT"),
                false => (self.conditional_put, "conditional PUT", "ignores If-None-Match"),
            },
            (self.matching_etags, "matching ETags", "ETags differ from the source's"),
        ];
        let quirks = [
            (self.part_crc == Some(false), "ignores part CRCs"),
            (self.normalizes_keys == Some(true), "normalizes keys"),
            (self.hides_nested_keys == Some(true), "hides nested keys"),
            (self.keeps_stale_metadata == Some(true), "keeps stale metadata"),
            (self.rejects_attributes, "rejects some attributes"),
            (self.rejects_optional_headers, "rejects optional headers"),
            (self.requires_unquoted_etags, "unquoted If-Match"),
            (self.max_body.is_some(), &*body_limit),
            (self.max_parts < Self::default().max_parts, &*part_limit),
            (self.lists_without_etags, "listings lack ETags"),
            (self.broken_list_tokens, "unusable continuation tokens"),
            (self.transcodes_gzip, "transcodes gzip"),
            (self.rejects_conditional_get, "rejects conditional GET"),
            (self.unreadable_tags, "tags unreadable"),
        ];
        let known = features.iter().filter_map(|(has, yes, no)| has.map(|has| if has { *yes } else { *no }));
        let known: Vec<_> = known.chain(quirks.iter().filter_map(|(has, text)| has.then_some(*text))).collect();
        let unknown: Vec<_> = features.iter().filter_map(|(has, name, _)| has.is_none().then_some(*name)).collect();
        f.write_str(&known.join(", "))?;
        if !unknown.is_empty() {
            let separator = if known.is_empty() { "" } else { "; " };
            write!(f, "{separator}unknown until the first write: {}", unknown.join(", "))?;
        }
        Ok(())
    }
}

/// What the writer has observed besides the server's capabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WriteObservations {
    /// HEADs that must find nothing before they are skipped again.
    heads_required: u32,
    /// Bytes per second and object.
    rate: Option<u64>,
}

impl WriteObservations {
    /// Records the HEAD of a key that was expected to be free. Where objects exist already, as after a lost state, a
    /// rejected conditional PUT wastes a whole transfer.
    pub fn record_head(&mut self, exists: bool) {
        self.heads_required = if exists { HEADS_AFTER_COLLISION } else { self.heads_required.saturating_sub(1) };
    }

    /// Records a transfer's rate, unless it was too short to measure.
    pub fn record_transfer(&mut self, bytes: u64, rate: u64) {
        if bytes >= PART_SIZE {
            self.rate = Some(self.rate.map_or(rate, |average| average / 4 * 3 + rate / 4));
        }
    }
}

/// Which requests write an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteStrategy {
    /// A new key is written with `If-None-Match: *` alone.
    pub skips_head: bool,
    /// Larger objects use a multipart upload.
    pub max_single_put: u64,
    /// Larger objects are downloaded even if the bucket has their content.
    pub max_copy: u64,
}

impl WriteStrategy {
    /// Whether to send a HEAD before the write. A multipart upload always does: its completion may have gone unconfirmed.
    pub fn needs_head(self, size: u64, before: PriorState) -> bool {
        !self.skips_head || before != PriorState::Nothing || self.is_multipart(size)
    }

    pub fn is_multipart(self, size: u64) -> bool {
        size > self.max_single_put
    }

    /// Whether the server can copy an object of this size.
    pub fn can_copy(self, size: u64) -> bool {
        size <= self.max_copy
    }
}

impl fmt::Display for WriteStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let put = if self.skips_head { "PUT without HEAD" } else { "HEAD before each PUT" };
        write!(f, "{put}, multipart above {} MiB", self.max_single_put / MIB)?;
        if self.max_copy == 0 {
            return Ok(());
        }
        f.write_str(", local copy")?;
        // A folder has no limit worth showing.
        if self.max_copy < 1 << 50 { write!(f, " up to {} GiB", self.max_copy >> 30) } else { Ok(()) }
    }
}

/// Bounds the retries of one write whose precondition fails.
#[derive(Clone, Copy, Debug)]
pub struct WriteAttempts {
    left: u8,
    spurious: u8,
}

impl WriteAttempts {
    /// A write without a HEAD before it gets a second attempt.
    pub fn new(sent_head: bool) -> Self {
        Self { left: if sent_head { 1 } else { 2 }, spurious: 0 }
    }

    /// Whether a write to a free key carries `If-None-Match: *`. Some versioned buckets take a deleted object for an existing
    /// one and always reject it; a single rejection may be an application's short-lived object.
    pub fn requires_absent(self) -> bool {
        self.spurious < MAX_SPURIOUS_REJECTIONS
    }

    /// Records that `If-None-Match: *` has failed, although a HEAD finds no object.
    pub fn rejected_spuriously(&mut self) {
        self.spurious = self.spurious.saturating_add(1);
    }

    /// Records a failed precondition, which may be [spurious](Self::rejected_spuriously).
    pub fn rejected(&mut self, is_spurious: bool) {
        if is_spurious {
            self.rejected_spuriously();
        } else {
            self.left = self.left.saturating_sub(1);
        }
    }

    /// Whether the write is left to a later retry.
    pub fn is_exhausted(self) -> bool {
        self.left == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conditional() -> BucketCapabilities {
        BucketCapabilities { conditional_put: Some(true), ..Default::default() }
    }

    #[test]
    fn only_a_small_new_object_on_a_conditional_server_skips_the_head() {
        let strategy = conditional().strategy(WriteObservations::default());
        assert!(!strategy.needs_head(INITIAL_SINGLE_PUT, PriorState::Nothing));
        assert!(
            strategy.needs_head(INITIAL_SINGLE_PUT + 1, PriorState::Nothing)
                && strategy.needs_head(1, PriorState::Other)
        );
        for conditional_put in [None, Some(false)] {
            let capabilities = BucketCapabilities { conditional_put, ..Default::default() };
            assert!(capabilities.strategy(WriteObservations::default()).needs_head(1, PriorState::Nothing));
        }
    }

    #[test]
    fn an_unexpected_object_brings_back_heads_for_a_while() {
        let mut observed = WriteObservations::default();
        observed.record_head(true);
        for left in (0..HEADS_AFTER_COLLISION).rev() {
            observed.record_head(false);
            assert_eq!(conditional().strategy(observed).skips_head, left == 0);
        }
    }

    #[test]
    fn a_slower_link_lowers_the_multipart_threshold() {
        for (rate, largest) in [(100 * MIB, MAX_SINGLE_PUT), (2 * MIB, 20 * MIB), (0, PART_SIZE)] {
            let mut observed = WriteObservations::default();
            observed.record_transfer(PART_SIZE - 1, rate);
            assert_eq!(conditional().strategy(observed).max_single_put, INITIAL_SINGLE_PUT);
            observed.record_transfer(PART_SIZE, rate);
            assert_eq!(conditional().strategy(observed).max_single_put, largest);
        }
        let limited = BucketCapabilities { max_put: 16 * MIB, ..conditional() };
        assert!(limited.strategy(WriteObservations::default()).is_multipart(16 * MIB + 1));
    }

    #[test]
    fn parts_are_aligned_and_never_too_many() {
        for size in [1, PART_SIZE - 1, PART_SIZE, PART_SIZE + 1, 3 * PART_SIZE, 80_000 * PART_SIZE, 5 << 40] {
            let part = conditional().part_size(size);
            assert!(size.div_ceil(part) <= 10_000 && part.is_multiple_of(PART_ALIGNMENT));
        }
    }

    #[test]
    fn parts_grow_to_fit_a_thousand_while_they_can_be_buffered() {
        let sizes = [1 << 30, 8 << 30, 16_000 * MIB, 100 << 30];
        assert_eq!(sizes.map(|size| conditional().part_size(size) / MIB), [8, 9, 16, 16]);
        let few = BucketCapabilities { max_parts: 1_000, ..conditional() };
        assert_eq!(sizes.map(|size| few.part_size(size) / MIB), [8, 9, 16, 103]);
        assert!(conditional().allows_part_size(8 << 30, PART_SIZE), "an older release's upload resumes");
        assert!(!few.allows_part_size(8 << 30, PART_SIZE) && !few.allows_part_size(1, 0));
    }

    #[test]
    fn the_configured_part_size_yields_to_the_servers_limits() {
        let configured = BucketCapabilities { configured_part: Some(100 * MIB - 1), ..conditional() };
        assert_eq!((configured.part_size(1 << 30), configured.buffered_part_size(1 << 30)), (100 * MIB, 16 * MIB));
        let limited = BucketCapabilities { max_body: Some(5 * MIB), ..configured };
        assert_eq!(limited.part_size(1 << 30), 5 * MIB);
        let huge = 100 << 30;
        assert!(limited.part_size(huge) == 11 * MIB && !limited.allows_part_size(huge, 11 * MIB));
    }

    #[test]
    fn rejected_conditions_bring_back_the_head_and_are_shown() {
        let capabilities = BucketCapabilities {
            rejects_conditions: true,
            matching_etags: Some(true),
            max_body: Some(8 * MIB),
            max_parts: 1_000,
            ..conditional()
        };
        assert!(capabilities.strategy(WriteObservations::default()).needs_head(1, PriorState::Nothing));
        let text = "rejects conditional PUT, matching ETags, requests of at most 8 MiB, at most 1000 parts";
        assert_eq!(capabilities.to_string(), text);
    }

    #[test]
    fn etags_match_until_one_differs() {
        let mut capabilities = conditional();
        let matches = [("ab-2", None), ("ab", Some("AB")), ("ab-2", Some("cd")), ("ab", None)].map(|(source, etag)| {
            capabilities.record_etag(source, etag);
            capabilities.matching_etags
        });
        assert_eq!(matches, [None, Some(true), Some(true), Some(false)]);
    }

    #[test]
    fn the_precondition_is_dropped_after_two_spurious_rejections() {
        let mut attempts = WriteAttempts::new(true);
        let required = [(); 2].map(|()| {
            attempts.rejected(true);
            attempts.requires_absent()
        });
        assert!(required == [true, false] && !attempts.is_exhausted());
        attempts.rejected(false);
        assert!(attempts.is_exhausted());
    }

    #[test]
    fn the_description_separates_known_from_unknown() {
        let capabilities = BucketCapabilities { hides_nested_keys: Some(true), ..conditional() };
        let text = "conditional PUT, hides nested keys; unknown until the first write: matching ETags";
        assert_eq!(capabilities.to_string(), text);
    }
}
