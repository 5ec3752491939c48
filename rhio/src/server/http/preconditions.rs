//! Evaluates the conditional and range headers of a GET or HEAD, in the order of RFC 9110, section 13.2.2. No IO.

use std::borrow::Cow;
use std::ops::Range;

use axum::http::{HeaderMap, HeaderName, Method, header};
use http_range_header::{RangeInvalid, RangeUnsatisfiableError, parse_range_header};
use rhio_blobs::bucket::s3::gateway::parse_http_date;

/// The response that a request calls for.
#[derive(Debug, PartialEq, Eq)]
pub enum Selection {
    Whole,
    /// 206.
    Part(Range<u64>),
    NotModified,
    PreconditionFailed,
    /// 416, with the reason.
    BadRange(String),
}

/// The times that dates are compared with, in Unix milliseconds.
#[derive(Clone, Copy)]
pub struct Times {
    pub modified: u64,
    pub now: u64,
}

/// `etag` is the object's strong entity tag, with its quotes. There is no `Last-Modified`, so no date matches.
pub fn select(method: &Method, headers: &HeaderMap, etag: &str, size: u64) -> Selection {
    let is_etag = |tag: &[u8]| tag == etag.as_bytes();
    failed_condition(headers, is_etag, None).unwrap_or_else(|| match requested_range(headers, is_etag) {
        Some(value) if method == Method::GET => range(&value, size),
        _ => Selection::Whole,
    })
}

/// As S3 does it: dates count, a tag may lack its quotes, HEAD has ranges too, and anything but one well-formed range
/// is ignored.
pub fn select_s3(headers: &HeaderMap, etag: &str, times: Times, size: u64) -> Selection {
    let is_etag = |tag: &[u8]| tag == etag.as_bytes() || tag == etag.trim_matches('"').as_bytes();
    failed_condition(headers, is_etag, Some(times)).unwrap_or_else(|| match requested_range(headers, is_etag) {
        Some(value) if parse_range_header(&value).is_ok_and(|ranges| ranges.len() == 1) => range(&value, size),
        _ => Selection::Whole,
    })
}

/// A tag takes precedence over a date. Dates have whole seconds. An invalid one is ignored, and so is an
/// `If-Modified-Since` in the future, which would hide every change until then.
fn failed_condition(headers: &HeaderMap, is_etag: impl Fn(&[u8]) -> bool, times: Option<Times>) -> Option<Selection> {
    let date = |name: HeaderName| parse_http_date(headers.get(name)?.to_str().ok()?);
    let is_unmodified = |date: Option<u64>| Some(times?.modified / 1000 <= date? / 1000);
    let is_expected = any_tag(headers, header::IF_MATCH, &is_etag);
    if is_expected.or_else(|| is_unmodified(date(header::IF_UNMODIFIED_SINCE))) == Some(false) {
        return Some(Selection::PreconditionFailed);
    }
    let is_cached = any_tag(headers, header::IF_NONE_MATCH, |tag| is_etag(tag.strip_prefix(b"W/").unwrap_or(tag)));
    let since = date(header::IF_MODIFIED_SINCE).filter(|since| times.is_some_and(|times| *since <= times.now));
    is_cached.or_else(|| is_unmodified(since))?.then_some(Selection::NotModified)
}

/// The `Range`, unless `If-Range` names another version. A date never matches, because two versions can share a second.
fn requested_range(headers: &HeaderMap, is_etag: impl Fn(&[u8]) -> bool) -> Option<Cow<'_, str>> {
    let is_current = headers.get(header::IF_RANGE).is_none_or(|tag| is_etag(tag.as_bytes()));
    headers.get(header::RANGE).filter(|_| is_current).map(|value| String::from_utf8_lossy(value.as_bytes()))
}

/// Whether the header lists `*` or a matching tag; `None` without the header.
fn any_tag(headers: &HeaderMap, name: HeaderName, matches: impl Fn(&[u8]) -> bool) -> Option<bool> {
    let tags = headers.get_all(&name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
    headers.contains_key(&name).then(|| tags.map(<[u8]>::trim_ascii).any(|tag| tag == b"*" || matches(tag)))
}

fn range(value: &str, size: u64) -> Selection {
    let reason = match parse_range_header(value).and_then(|ranges| ranges.validate(size)).as_deref() {
        Ok([only]) => return Selection::Part(*only.start()..only.end() + 1),
        // A server may ignore several ranges, and must ignore an unknown unit. An empty object has no part.
        Ok(_) => return Selection::Whole,
        Err(RangeUnsatisfiableError::Invalid(RangeInvalid::DoesNotStartWithToken)) if value.contains('=') => {
            return Selection::Whole;
        }
        Err(RangeUnsatisfiableError::Unsatisfiable) => {
            format!("the range is outside the object, which has {size} bytes")
        }
        Err(RangeUnsatisfiableError::Invalid(RangeInvalid::Reversed)) => "the range ends before it starts".to_owned(),
        Err(_) => "invalid range; expected bytes=FIRST-LAST, bytes=FIRST- or bytes=-LENGTH".to_owned(),
    };
    Selection::BadRange(reason)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    const EARLIER: &str = "Thu, 01 Jan 1970 00:00:09 GMT";
    const SAME_SECOND: &str = "Thu, 01 Jan 1970 00:00:10 GMT";

    fn s3(pairs: &[(&'static str, &'static str)]) -> Selection {
        let headers = pairs.iter().map(|&(name, text)| (HeaderName::from_static(name), HeaderValue::from_static(text)));
        select_s3(&headers.collect(), "\"v1\"", Times { modified: 10_500, now: 20_000 }, 100)
    }

    #[test]
    fn dates_are_compared_in_whole_seconds() {
        assert_eq!(s3(&[("if-modified-since", EARLIER)]), Selection::Whole);
        assert_eq!(s3(&[("if-modified-since", SAME_SECOND)]), Selection::NotModified);
        assert_eq!(s3(&[("if-unmodified-since", EARLIER)]), Selection::PreconditionFailed);
        assert_eq!(s3(&[("if-unmodified-since", SAME_SECOND)]), Selection::Whole);
        assert_eq!(s3(&[("if-unmodified-since", "yesterday")]), Selection::Whole);
        assert_eq!(s3(&[("if-modified-since", "Thu, 01 Jan 1970 00:00:21 GMT")]), Selection::Whole);
    }

    #[test]
    fn a_tag_takes_precedence_over_a_date() {
        assert_eq!(s3(&[("if-match", "v1"), ("if-unmodified-since", EARLIER)]), Selection::Whole);
        assert_eq!(s3(&[("if-none-match", "\"v0\""), ("if-modified-since", SAME_SECOND)]), Selection::Whole);
        assert_eq!(s3(&[("if-none-match", "\"v1\""), ("if-modified-since", EARLIER)]), Selection::NotModified);
        assert_eq!(s3(&[("range", "bytes=-8"), ("if-range", "\"v1\"")]), Selection::Part(92..100));
        assert_eq!(s3(&[("range", "bytes=-8"), ("if-range", SAME_SECOND)]), Selection::Whole);
    }
}
