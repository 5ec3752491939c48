//! Fits rhio's consumers within a stream's `consumer_limits` and the limits that the server reports.

#![expect(clippy::indexing_slicing, reason = "the indexes are search results")]

use std::time::Duration;

use crate::jetstream::Stream;

pub(crate) fn inactive_threshold(stream: &Stream, wanted: Duration) -> Duration {
    let allowed = stream.cached_info().config.consumer_limits.as_ref().map(|limits| limits.inactive_threshold);
    allowed.filter(|allowed| !allowed.is_zero()).map_or(wanted, |allowed| wanted.min(allowed))
}

pub(crate) fn max_ack_pending(stream: &Stream, wanted: i64) -> i64 {
    let allowed = stream.cached_info().config.consumer_limits.as_ref().map(|limits| limits.max_ack_pending);
    allowed.filter(|allowed| *allowed > 0).map_or(wanted, |allowed| wanted.min(allowed))
}

/// The limit in an error message: "exceeds system limit of 1000", "Exceeded MaxRequestBatch of 100".
pub(crate) fn parse_limit(text: &[u8]) -> Option<u64> {
    let start = memchr::memmem::rfind(text, b" of ")? + 4;
    let len = text[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let is_whole = !text[start + len..].first().is_some_and(u8::is_ascii_alphanumeric);
    std::str::from_utf8(&text[start..start + len]).ok().filter(|_| is_whole)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_parsed_from_an_error_message() {
        assert_eq!(parse_limit(b"Exceeded MaxRequestBatch of 100"), Some(100));
        let error = b"consumer max ack pending exceeds system limit of 20 (code 400, error code 10121)";
        assert_eq!(parse_limit(error), Some(20));
        for none in [&b""[..], b"Exceeded MaxRequestExpires of 1s", b"of 99999999999999999999999"] {
            assert_eq!(parse_limit(none), None);
        }
    }
}
