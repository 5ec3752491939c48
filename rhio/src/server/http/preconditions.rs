//! Evaluates the conditional and range headers of a GET or HEAD, in the order of RFC 9110, section 13.2.2. No IO.

use std::ops::Range;

use axum::http::{HeaderMap, HeaderName, Method, header};
use http_range_header::{RangeInvalid, RangeUnsatisfiableError, parse_range_header};

/// The response that a request calls for.
#[derive(Debug, PartialEq, Eq)]
pub enum Selection {
    /// 200.
    Whole,
    /// 206.
    Part(Range<u64>),
    /// 304.
    NotModified,
    /// 412.
    PreconditionFailed,
    /// 416, with the reason.
    BadRange(String),
}

/// `etag` is the object's strong entity tag, with its quotes. There is no `Last-Modified`, so no date matches.
pub fn select(method: &Method, headers: &HeaderMap, etag: &str, size: u64) -> Selection {
    let etag = etag.as_bytes();
    if any_tag(headers, header::IF_MATCH, |tag| tag == etag) == Some(false) {
        return Selection::PreconditionFailed;
    }
    if any_tag(headers, header::IF_NONE_MATCH, |tag| tag.strip_prefix(b"W/").unwrap_or(tag) == etag) == Some(true) {
        return Selection::NotModified;
    }
    let is_current = headers.get(header::IF_RANGE).is_none_or(|tag| tag.as_bytes() == etag);
    match headers.get(header::RANGE) {
        Some(value) if method == Method::GET && is_current => range(&String::from_utf8_lossy(value.as_bytes()), size),
        _ => Selection::Whole,
    }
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
