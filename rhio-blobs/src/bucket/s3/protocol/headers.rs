//! Parses an S3 object's response headers, and builds the user metadata that rhio adds to each object that it writes.
//!
//! That metadata is the [`Origin`] (content hash and publisher's key) and the write record (the key, attributes and
//! checksum of that write). They show later whether an application has copied or overwritten the object. If a server
//! sends no ETag, a version is derived from the object's size and time.

use std::ops::Range;
use std::time::SystemTime;

use data_encoding::HEXLOWER;
use reqwest::StatusCode;
use reqwest::header::{CONTENT_LENGTH, CONTENT_RANGE, DATE, ETAG, HeaderMap, HeaderName, LAST_MODIFIED};
use rhio_core::object::{AUTHOR_ATTRIBUTE, Attributes, HASH_ATTRIBUTE, MAX_ETAG_LEN, MTIME_ATTRIBUTE, ObjectKey};
use rhio_dates::{parse_rfc2822, parse_rfc3339, since_epoch};

use crate::bucket::s3::config::{STORAGE_CLASS, needs_restore};
use crate::bucket::{Etag, Object, ObjectMetadata, Origin};

/// The write record, `KEY-ATTRIBUTES[-ETAG[-CRC]]`: half of the key's hash, the digest of the attributes, the expected
/// ETag (the content's MD5, or [`MULTIPART`]), and the CRC.
const WRITE_RECORD_ATTRIBUTE: &str = "x-amz-meta-rhio-for";
/// Flags an object that an application wrote, and that rhio found identical to the replicated one.
pub(crate) const ADOPTED_ATTRIBUTE: &str = "x-amz-meta-rhio-adopted";
/// The expected ETag of a multipart object, whose real ETag is unknown when its upload is created.
pub(crate) const MULTIPART: &str = "p";
/// With `aws:kms`, or with a customer-provided key, the ETag is not an MD5.
const ENCRYPTION: &str = "x-amz-server-side-encryption";
const CUSTOMER_ENCRYPTION: &str = "x-amz-server-side-encryption-customer-algorithm";
pub(crate) const CRC: &str = "x-amz-checksum-crc64nvme";
const TAG_COUNT: &str = "x-amz-tagging-count";
/// The prefix of a synthetic version, derived from size and time, for an object without an ETag.
const DERIVED: &str = "rhio:";
/// The suffix of a derived version while another write could still get the same timestamp. The version changes once
/// that is impossible (it has settled), so the object is read again.
const UNSETTLED: &str = ":new";
/// How long a version stays unsettled. Timestamps have a resolution of one second.
const SETTLE_MS: u64 = 2000;

/// Parses the response to a HEAD or GET of `key`. `is_elsewhere` means that rhio wrote the metadata for another key, as
/// after an application's copy. `is_as_written` says whether the ETag is the recorded one, if that is known.
pub(crate) fn object(key: &ObjectKey, headers: &HeaderMap) -> Result<Object, String> {
    object_with(key, headers, None, None)
}

/// Like [`object`], with a fallback for a missing size or time.
pub(crate) fn object_with(
    key: &ObjectKey,
    headers: &HeaderMap,
    listed_size: Option<u64>,
    listed_time: Option<u64>,
) -> Result<Object, String> {
    let size = size(headers).or(listed_size).ok_or("the server's response has no valid object size")?;
    let modified = time(headers, LAST_MODIFIED).or(listed_time);
    let modified = modified.ok_or("the server's response has no valid Last-Modified header")?;
    let pairs = headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str().to_owned(), String::from_utf8(value.as_bytes().into()).ok()?)));
    let attributes = Attributes::keep(pairs);
    let record = write_record(headers);
    let etag = etag(headers).unwrap_or_else(|| derived(headers, size, modified));
    let intended_attributes = record.as_ref().map(|record| record.attributes);
    let is_as_written = record.as_ref().and_then(|record| record.matches_etag(&etag));
    Ok(Object {
        size,
        is_encrypted: is_encrypted(headers),
        is_as_written: is_as_written.filter(|_| !is_derived_version(&etag)),
        etag,
        modified,
        origin: origin(headers, intended_attributes.unwrap_or_else(|| attributes.digest())),
        is_elsewhere: record.is_some_and(|record| record.key != key_hash(key)),
        attributes,
    })
}

/// Whether an object is encrypted so that its ETag is not an MD5.
pub(crate) fn is_encrypted(headers: &HeaderMap) -> bool {
    headers.contains_key(CUSTOMER_ENCRYPTION)
        || headers.get(ENCRYPTION).is_some_and(|algorithm| algorithm.as_bytes().starts_with(b"aws:kms"))
}

/// Whether an object is archived, and not restored.
pub(crate) fn is_archived(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    (needs_restore(text(STORAGE_CLASS)) || headers.contains_key("x-amz-archive-status"))
        && !text("x-amz-restore").contains("expiry-date")
}

pub(crate) fn has_tags(headers: &HeaderMap) -> bool {
    headers.get(TAG_COUNT).is_some_and(|count| count != "0")
}

/// The CRC-64/NVME that the server reports, in base64.
pub(crate) fn reported_crc(headers: &HeaderMap) -> Option<&str> {
    headers.get(CRC)?.to_str().ok()
}

fn key_hash(key: &ObjectKey) -> [u8; 16] {
    let mut hash = [0; 16];
    blake3::Hasher::new().update(key.as_str().as_bytes()).finalize_xof().fill(&mut hash);
    hash
}

/// The parsed value of [`WRITE_RECORD_ATTRIBUTE`].
struct WriteRecord {
    key: [u8; 16],
    attributes: [u8; 8],
    /// `None` if it was unknown at the time of the write.
    expected_etag: Option<String>,
    /// The CRC-64/NVME of its content, in base64.
    crc: Option<String>,
}

impl WriteRecord {
    /// Whether the ETag is the expected one. `None` for a multipart object, because any multipart ETag would match.
    fn matches_etag(&self, etag: &Etag) -> Option<bool> {
        match self.expected_etag.as_deref()? {
            MULTIPART if etag.0.contains('-') => None,
            expected => Some(etag.0.eq_ignore_ascii_case(expected)),
        }
    }
}

fn write_record(headers: &HeaderMap) -> Option<WriteRecord> {
    let mut parts = headers.get(WRITE_RECORD_ATTRIBUTE)?.to_str().ok()?.split('-');
    let bytes = |hex: &str| HEXLOWER.decode(hex.as_bytes()).ok();
    let key = bytes(parts.next()?)?;
    let attributes = bytes(parts.next()?)?;
    let expected_etag = parts.next().map(str::to_owned);
    let crc = parts.next().map(str::to_owned);
    Some(WriteRecord { key: key.try_into().ok()?, attributes: attributes.try_into().ok()?, expected_etag, crc })
}

pub(crate) fn recorded_crc(headers: &HeaderMap) -> Option<String> {
    write_record(headers)?.crc
}

pub(crate) fn is_recorded_as_multipart(headers: &HeaderMap) -> bool {
    write_record(headers).is_some_and(|record| record.expected_etag.as_deref() == Some(MULTIPART))
}

/// The last fields of a single PUT's write record. Releases of rhio before 0.4 ignore the CRC.
pub(crate) fn checksums(md5: &str, crc: Option<&str>) -> String {
    crc.map_or_else(|| md5.to_owned(), |crc| format!("{md5}-{crc}"))
}

/// Appends the expected ETag to the write record, if the metadata has one.
pub(crate) fn append_expected_etag(metadata: &mut [(&'static str, String)], etag: &str) {
    if let Some((_, record)) = metadata.iter_mut().find(|(attribute, _)| *attribute == WRITE_RECORD_ATTRIBUTE) {
        record.push('-');
        record.push_str(etag);
    }
}

fn origin(headers: &HeaderMap, attributes: [u8; 8]) -> Option<Origin> {
    let hex = |name| {
        let value = headers.get(name)?.to_str().ok()?;
        let is_valid = value.len() == 64 && value.bytes().all(|b| b.is_ascii_hexdigit());
        is_valid.then(|| value.to_ascii_lowercase())
    };
    Some(Origin { hash: hex(HASH_ATTRIBUTE)?, author: hex(AUTHOR_ATTRIBUTE)?, attributes })
}

pub(crate) fn etag(headers: &HeaderMap) -> Option<Etag> {
    unquoted(headers.get(ETAG)?.to_str().ok()?)
}

/// Strips the quotes from an ETag. `None` if it could not be sent back in a condition.
pub(crate) fn unquoted(text: &str) -> Option<Etag> {
    let text = text.trim().trim_start_matches("W/").trim_matches('"');
    let is_valid =
        !text.is_empty() && text.len() <= MAX_ETAG_LEN && text.bytes().all(|b| b.is_ascii_graphic() && b != b'"');
    is_valid.then(|| Etag(text.to_owned()))
}

fn derived(headers: &HeaderMap, size: u64, modified: u64) -> Etag {
    Etag(format!("{DERIVED}{size}:{modified}{}", if is_settled(headers, modified) { "" } else { UNSETTLED }))
}

/// Whether a version is unknown to the server, which sent no ETag.
pub(crate) fn is_derived_version(version: &Etag) -> bool {
    version.0.starts_with(DERIVED)
}

/// Whether a write after this response gets a later time than `modified`.
pub(crate) fn is_settled(headers: &HeaderMap, modified: u64) -> bool {
    time(headers, DATE).unwrap_or_else(|| millis(SystemTime::now())) >= modified.saturating_add(SETTLE_MS)
}

pub(crate) fn is_same_version(a: &Etag, b: &Etag) -> bool {
    a == b || is_derived_version(a) && a.0.trim_end_matches(UNSETTLED) == b.0.trim_end_matches(UNSETTLED)
}

/// Whether a response describes this version.
pub(crate) fn has_version(headers: &HeaderMap, version: &Etag) -> bool {
    let found = match is_derived_version(version) {
        true => size(headers).zip(time(headers, LAST_MODIFIED)).map(|(size, time)| derived(headers, size, time)),
        false => etag(headers),
    };
    found.is_some_and(|found| is_same_version(&found, version))
}

/// Whether a response's body is this range. `rclone serve s3` sends ranges with status 200.
pub(crate) fn has_range(status: StatusCode, headers: &HeaderMap, range: &Range<u64>) -> bool {
    let starts_as_requested = match content_range(headers) {
        Some((sent, _)) => sent == *range,
        None => status == StatusCode::OK && range.start == 0,
    };
    starts_as_requested && content_length(headers).is_none_or(|len| len == range.end - range.start)
}

/// The range of a response's body, and the object's size.
pub(crate) fn content_range(headers: &HeaderMap) -> Option<(Range<u64>, Option<u64>)> {
    let value = headers.get(CONTENT_RANGE)?.to_str().ok()?;
    let (range, size) = value.trim_start_matches("bytes").trim_start_matches([' ', '=']).split_once('/')?;
    let (first, last) = range.trim().split_once('-')?;
    let range = first.parse().ok()?..last.parse::<u64>().ok()?.checked_add(1)?;
    (!range.is_empty()).then(|| (range, size.trim().parse().ok()))
}

pub(crate) fn content_length(headers: &HeaderMap) -> Option<u64> {
    headers.get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok()
}

/// The size of the whole object.
pub(crate) fn size(headers: &HeaderMap) -> Option<u64> {
    content_range(headers).map_or_else(|| content_length(headers), |(_, size)| size)
}

fn time(headers: &HeaderMap, name: HeaderName) -> Option<u64> {
    timestamp(headers.get(name)?.to_str().ok()?).map(whole_seconds)
}

/// Makes a listed time equal to `Last-Modified`, which has whole seconds, while MinIO and others list milliseconds.
pub(crate) fn whole_seconds(millis: u64) -> u64 {
    millis / 1000 * 1000
}

/// Parses a time to milliseconds since the Unix epoch. Like botocore, it accepts RFC 3339 and RFC 2822 anywhere, and
/// assumes UTC for a missing zone.
pub(crate) fn timestamp(text: &str) -> Option<u64> {
    let text = text.trim();
    let time = parse_rfc3339(text).or_else(|| parse_rfc2822(text)).or_else(|| {
        let local = text.trim_end_matches("UTC").trim_end();
        parse_rfc3339(&format!("{local}Z")).or_else(|| parse_rfc2822(&format!("{local} GMT")))
    });
    time.map(millis)
}

/// The metadata headers that rhio adds to an object: origin, write record and modification time. The added time is not
/// part of the attributes' digest.
pub(crate) fn rhio_metadata(key: &ObjectKey, metadata: &ObjectMetadata) -> Vec<(&'static str, String)> {
    let mut pairs = Vec::new();
    if let Some(Origin { hash, author, attributes }) = &metadata.origin {
        let record = format!("{}-{}", HEXLOWER.encode(&key_hash(key)), HEXLOWER.encode(attributes));
        pairs.push((HASH_ATTRIBUTE, hash.clone()));
        pairs.push((AUTHOR_ATTRIBUTE, author.clone()));
        pairs.push((WRITE_RECORD_ATTRIBUTE, record));
    }
    if metadata.attributes.get(MTIME_ATTRIBUTE).is_none()
        && let Some(modified) = metadata.modified
    {
        let time = format!("{}.{:03}", modified / 1000, modified % 1000);
        pairs.push((MTIME_ATTRIBUTE, time.trim_end_matches('0').trim_end_matches('.').to_owned()));
    }
    pairs
}

/// Milliseconds since the Unix epoch.
pub(crate) fn millis(time: SystemTime) -> u64 {
    u64::try_from(since_epoch(time).as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderValue;

    use super::*;

    #[test]
    fn etags_are_unquoted_and_invalid_ones_rejected() {
        assert_eq!(unquoted("\"abc-2\""), Some(Etag("abc-2".into())));
        assert_eq!(unquoted("abc"), Some(Etag("abc".into())));
        for invalid in ["", "\"\"", "a\"b", "a b", "a\r\nb", &"a".repeat(257)] {
            assert_eq!(unquoted(invalid), None, "{invalid:?}");
        }
    }

    #[test]
    fn content_range_must_match_the_request() {
        let headers = |text: &'static str| HeaderMap::from_iter([(CONTENT_RANGE, text.parse().unwrap())]);
        for status in [StatusCode::OK, StatusCode::PARTIAL_CONTENT] {
            for text in ["bytes 5-9/20", "bytes 5-9/*", "bytes=5-9/20"] {
                assert!(has_range(status, &headers(text), &(5..10)), "{text}");
            }
            for text in ["bytes 5-8/20", "bytes 9-5/20", "bytes 5-18446744073709551615/20", ""] {
                assert!(!has_range(status, &headers(text), &(5..10)), "{text}");
            }
        }
        assert!(!has_range(StatusCode::OK, &headers("bytes 5-9/20"), &(0..5)));
    }

    #[test]
    fn times_are_read_in_the_formats_that_servers_use() {
        for text in [
            "Tue, 15 Nov 1994 12:45:26 GMT",
            "Tue, 15 Nov 1994 12:45:26 UTC",
            "1994-11-15T13:45:26+01:00",
            "1994-11-15T12:45:26",
        ] {
            assert_eq!(timestamp(text), Some(784_903_526_000), "{text}");
        }
        assert_eq!(timestamp("yesterday"), None);
    }

    #[test]
    fn a_derived_version_changes_once_its_second_is_over() {
        let at = |date: &str| {
            let pairs = [(CONTENT_LENGTH, "3"), (LAST_MODIFIED, "Tue, 15 Nov 1994 12:45:26 GMT"), (DATE, date)];
            HeaderMap::from_iter(pairs.map(|(name, value)| (name, value.parse().unwrap())))
        };
        let [early, late, later] = ["27", "28", "59"].map(|second| at(&format!("Tue, 15 Nov 1994 12:45:{second} GMT")));
        let version = |headers| object(&ObjectKey::new("k").unwrap(), headers).unwrap().etag;
        assert!(version(&early) != version(&late) && version(&late) == version(&later));
        assert!(has_version(&later, &version(&early)), "the first version can still be read");
    }

    #[test]
    fn an_object_needs_size_and_time() {
        let (key, mut headers) = (ObjectKey::new("k").unwrap(), HeaderMap::new());
        headers.insert(CONTENT_LENGTH, "3".parse().unwrap());
        headers.insert(ETAG, "\"e\"".parse().unwrap());
        assert!(object(&key, &headers).is_err());
        headers.insert(LAST_MODIFIED, "Tue, 15 Nov 1994 12:45:26 GMT".parse().unwrap());
        headers.insert("x-amz-meta-Colour", "red".parse().unwrap());
        headers.insert(HASH_ATTRIBUTE, "A".repeat(64).parse().unwrap());
        assert_eq!(object(&key, &headers).unwrap().origin, None);
        headers.insert(AUTHOR_ATTRIBUTE, "b".repeat(64).parse().unwrap());
        let object = object(&key, &headers).unwrap();
        assert_eq!((object.size, object.modified), (3, 784_903_526_000));
        assert_eq!(object.attributes.iter().collect::<Vec<_>>(), [("x-amz-meta-colour", "red")]);
        assert_eq!(object.own_origin().unwrap().hash, "a".repeat(64));
        for (algorithm, is_encrypted) in [("AES256", false), ("aws:kms", true), ("aws:kms:dsse", true)] {
            headers.insert(ENCRYPTION, algorithm.parse().unwrap());
            assert_eq!(super::object(&key, &headers).unwrap().is_encrypted, is_encrypted, "{algorithm}");
        }
    }

    #[test]
    fn a_header_that_is_not_utf8_is_reported_as_lacking() {
        let mut headers = HeaderMap::new();
        headers.insert(CONTENT_LENGTH, "3".parse().unwrap());
        headers.insert(ETAG, "\"e\"".parse().unwrap());
        headers.insert(LAST_MODIFIED, "Tue, 15 Nov 1994 12:45:26 GMT".parse().unwrap());
        let name = HeaderValue::from_bytes(b"attachment; filename=\"caf\xe9.txt\"").unwrap();
        headers.insert("content-disposition", name);
        let object = object(&ObjectKey::new("k").unwrap(), &headers).unwrap();
        assert_eq!(object.attributes.lacking(headers.keys().map(|name| name.as_str())), ["content-disposition"]);
    }

    #[test]
    fn the_source_time_is_added_unless_an_attribute_has_one() {
        let (key, none) = (ObjectKey::new("k").unwrap(), Attributes::default());
        let own = Attributes::keep([(MTIME_ATTRIBUTE.to_owned(), "1".to_owned())]);
        for (modified, attributes, expected) in [
            (Some(1_577_836_800_000), &none, Some("1577836800")),
            (Some(1_577_836_800_250), &none, Some("1577836800.25")),
            (Some(1_577_836_800_000), &own, None),
            (None, &none, None),
        ] {
            let metadata = ObjectMetadata { attributes: attributes.clone(), modified, ..ObjectMetadata::default() };
            let record = rhio_metadata(&key, &metadata);
            assert_eq!(record.first().map(|(name, value)| (*name, &**value)), expected.map(|at| (MTIME_ATTRIBUTE, at)));
        }
    }

    #[test]
    fn an_origin_is_valid_only_under_the_written_key() {
        let (key, other) = (ObjectKey::new("a//b").unwrap(), ObjectKey::new("a/b").unwrap());
        let attributes = Attributes::keep([("x-amz-meta-a".to_owned(), "b".to_owned())]);
        let metadata = ObjectMetadata::of_author(attributes, "ab".repeat(32), "01".repeat(32));
        // The added modification time must not change the origin.
        let metadata = ObjectMetadata { modified: Some(1), ..metadata };
        let written = rhio_metadata(&key, &metadata);
        let mut headers: HeaderMap =
            written.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect();
        headers.insert(CONTENT_LENGTH, "3".parse().unwrap());
        headers.insert(ETAG, "\"e\"".parse().unwrap());
        headers.insert(LAST_MODIFIED, "Tue, 15 Nov 1994 12:45:26 GMT".parse().unwrap());
        // The origin is the same although the server dropped the attributes.
        assert_eq!(object(&key, &headers).unwrap().own_origin(), metadata.origin.as_ref());
        let found = object(&other, &headers).unwrap();
        assert!(found.own_origin().is_none() && found.origin == metadata.origin);
        // The ETag shows whether the content has been overwritten.
        for (expected, etag, is_as_written) in [
            (None, "e", None),
            (Some("0a"), "0A", Some(true)),
            (Some("0a"), "0b", Some(false)),
            (Some(MULTIPART), "0a-2", None),
            (Some(MULTIPART), "0a", Some(false)),
        ] {
            let mut written = rhio_metadata(&key, &metadata);
            expected.into_iter().for_each(|name| append_expected_etag(&mut written, name));
            written.iter().for_each(|(name, value)| drop(headers.insert(*name, value.parse().unwrap())));
            headers.insert(ETAG, etag.parse().unwrap());
            let found = object(&key, &headers).unwrap();
            assert_eq!((found.own_origin(), found.is_as_written), (metadata.origin.as_ref(), is_as_written), "{etag}");
        }
    }
}
