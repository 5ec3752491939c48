//! The entry points for fuzzing the response and request parsers. Not part of the public API.

use std::time::{Duration, UNIX_EPOCH};

use reqwest::Method;
use reqwest::header::{CONTENT_RANGE, HeaderMap, HeaderName, HeaderValue};

use super::gateway::{self, Operation, RequestHead};
use super::protocol::{headers, xml};

/// Reads the input as every kind of response body and header value.
///
/// # Panics
/// When a parser panics or accepts an empty range.
pub fn parse_response(input: &[u8]) {
    let _ = xml::list_page(input);
    if let Ok(value) = HeaderValue::from_bytes(input) {
        let range = headers::content_range(&HeaderMap::from_iter([(CONTENT_RANGE, value)]));
        assert!(range.is_none_or(|(range, _)| range.start < range.end));
    }
    let Ok(text) = std::str::from_utf8(input) else { return };
    let _ = (xml::upload_id(text), xml::uploads(text), xml::tags(text), xml::etag(text), xml::error_document(text));
    let _ = (xml::retained_until(text), xml::is_on_hold(text), xml::default_retention(text), headers::timestamp(text));
    let _ = (xml::is_versioned(text), xml::object_crc(text), xml::buckets(text));
    let _ = xml::parts(text).map(|(parts, _)| xml::latest_parts(parts));
}

/// Reads the input as a GET to the gateway: the path and query, then one `name:value` header per line.
///
/// # Panics
/// When a parser panics, a forged request passes, a forwarded one changes its meaning, or a response is not XML.
pub fn parse_request(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let mut lines = text.lines();
    let target = lines.next().unwrap_or_default();
    let (path, query) = target.split_once('?').unwrap_or((target, ""));
    let header = |line: &str| -> Option<(HeaderName, HeaderValue)> {
        let (name, value) = line.split_once(':')?;
        Some((name.parse().ok()?, value.parse().ok()?))
    };
    let headers: HeaderMap = lines.filter_map(header).take(100).collect();
    let head = RequestHead { method: &Method::GET, path, query, headers: &headers };
    // The seeds have this time and access key, so they reach the comparison of signatures.
    assert!(gateway::authenticate(head, "key", "secret", UNIX_EPOCH + Duration::from_secs(1_369_353_600)).is_err());
    let _ = gateway::parse_http_date(target).map(gateway::http_date);
    match gateway::parse(head) {
        Ok(operation) => {
            if let Operation::ListObjects(request) = &operation {
                // Writes a page without objects or prefixes. It is truncated, with `path` as the key to continue after.
                let page = gateway::objects_xml(request, &[], &[], Some(path));
                // The page echoes the input, and XML parsers reject the character reference of a NUL in it.
                let page = page.replace("&#x0;", "");
                assert!(xml::list_page(page.as_bytes()).is_ok_and(|page| page.is_truncated && page.entries.is_empty()));
            }
            let query = gateway::without_signature(query);
            assert_eq!(gateway::parse(RequestHead { query: &query, ..head }), Ok(operation));
        }
        Err(error) => {
            assert!(xml::error_document(&error.xml(path, "id")).is_some_and(|(code, _)| code == error.code.as_str()))
        }
    }
}
