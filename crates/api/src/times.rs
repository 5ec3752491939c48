//! Times as the API writes them: RFC 3339 in UTC, with milliseconds.

use std::time::SystemTime;

use rhio_dates::{parse_rfc3339, since_epoch, utc};

/// Formats a time. A peer can sign any time, so those after the year 9999 are clamped.
pub fn rfc3339(at: SystemTime) -> String {
    format!("{:.3}Z", utc(at))
}

/// Seconds since the Unix epoch.
pub fn epoch_seconds(at: SystemTime) -> f64 {
    since_epoch(at).as_secs_f64()
}

/// Parses the output of [`rfc3339`] into Unix milliseconds.
pub fn epoch_millis(text: &str) -> Option<u64> {
    parse_rfc3339(text)?.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis().try_into().ok()
}
