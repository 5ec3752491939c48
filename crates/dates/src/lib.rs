//! Reads and writes times as RFC 3339 and RFC 2822.
//!
//! jiff's `Timestamp` ends on 30 December 9999, but the day after it is how retentions and queries say "forever". So these
//! functions convert between [`SystemTime`] and jiff's civil times, which reach the end of that year.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::{DateTime, datetime};
use jiff::fmt::rfc2822::DateTimeParser;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;

const EPOCH: DateTime = datetime(1970, 1, 1, 0, 0, 0, 0);
const HTTP_DATE: &str = "%a, %d %b %Y %H:%M:%S GMT";

/// The calendar date and time in UTC, within the years 1970 to 9999. A peer can sign any time.
pub fn utc(time: SystemTime) -> DateTime {
    EPOCH.saturating_add(since_epoch(time))
}

/// The time since the Unix epoch; zero for an earlier time.
pub fn since_epoch(time: SystemTime) -> Duration {
    time.duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Formats a time as `2013-05-24T00:00:00Z`, with as many decimals as it needs.
pub fn rfc3339(time: SystemTime) -> String {
    format!("{}Z", utc(time))
}

/// Formats a time as `Fri, 24 May 2013 00:00:00 GMT`.
pub fn http_date(time: SystemTime) -> String {
    utc(time).strftime(HTTP_DATE).to_string()
}

/// Parses a date, a time and an offset. It also takes ISO 8601's shorter notations of them.
pub fn parse_rfc3339(text: &str) -> Option<SystemTime> {
    let pieces = Pieces::parse(text).ok()?;
    instant(pieces.date().to_datetime(pieces.time()?), pieces.to_numeric_offset()?)
}

/// Parses a date as HTTP and mail write it.
pub fn parse_rfc2822(text: &str) -> Option<SystemTime> {
    match DateTimeParser::new().relaxed_weekday(true).parse_timestamp(text) {
        Ok(timestamp) => timestamp.try_into().ok(),
        Err(_) => instant(DateTime::strptime(HTTP_DATE, text).ok()?, Offset::UTC),
    }
}

fn instant(local: DateTime, offset: Offset) -> Option<SystemTime> {
    let elapsed = local.duration_since(EPOCH) - offset.duration_since(Offset::UTC);
    match elapsed.is_negative() {
        true => UNIX_EPOCH.checked_sub(elapsed.unsigned_abs()),
        false => UNIX_EPOCH.checked_add(elapsed.unsigned_abs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_second_of_9999_is_written_and_read() {
        let last = UNIX_EPOCH + Duration::from_secs(253_402_300_799);
        assert_eq!(rfc3339(last), "9999-12-31T23:59:59Z");
        assert_eq!(http_date(last), "Fri, 31 Dec 9999 23:59:59 GMT");
        assert_eq!(parse_rfc3339(&rfc3339(last)), Some(last));
        assert_eq!(parse_rfc2822(&http_date(last)), Some(last));
        assert_eq!(parse_rfc3339("9999-12-31T23:59:59-01:00"), Some(last + Duration::from_secs(3600)));
        assert_eq!(rfc3339(last + Duration::from_secs(1 << 50)), "9999-12-31T23:59:59.999999999Z");
    }

    #[test]
    fn offsets_and_nanoseconds_count() {
        let time = UNIX_EPOCH + Duration::new(784_903_526, 1);
        for text in ["1994-11-15T12:45:26.000000001Z", "1994-11-15 13:45:26.000000001+01:00"] {
            assert_eq!(parse_rfc3339(text), Some(time), "{text}");
        }
        assert_eq!(parse_rfc3339("0001-01-01T00:00:00Z"), UNIX_EPOCH.checked_sub(Duration::from_secs(62_135_596_800)));
        assert_eq!(parse_rfc2822("Mon, 15 Nov 1994 13:45:26 +0100"), Some(time - Duration::from_nanos(1)));
    }

    #[test]
    fn a_time_needs_an_offset() {
        for text in ["", "2026-01-31", "2026-01-31T12:00:00", "2026-01-31T12:00:00[UTC]", "Sat, 31 Jan 2026 12:00:00"] {
            assert_eq!(parse_rfc3339(text), None, "{text}");
            assert_eq!(parse_rfc2822(text), None, "{text}");
        }
    }
}
