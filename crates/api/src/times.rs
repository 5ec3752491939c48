//! Times as the API writes them: RFC 3339 in UTC, with milliseconds.

use std::time::{Duration, SystemTime};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The last instant of the year 9999, where RFC 3339 ends.
const MAX_TIME: Duration = Duration::from_millis(253_402_300_799_999);

/// Formats a time. A peer can sign any time, so those after the year 9999 are clamped.
pub fn rfc3339(at: SystemTime) -> String {
    let at = OffsetDateTime::from(at.min(SystemTime::UNIX_EPOCH + MAX_TIME));
    let (year, month, day) = at.to_calendar_date();
    let (hour, minute, second, millis) = at.to_hms_milli();
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{millis:03}Z")
}

/// Seconds since the Unix epoch.
pub fn epoch_seconds(at: SystemTime) -> f64 {
    at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}

/// Parses the output of [`rfc3339`] into Unix milliseconds.
pub fn epoch_millis(text: &str) -> Option<u64> {
    u64::try_from(OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp_nanos() / 1_000_000).ok()
}
