//! The date formats of the S3 gateway's headers, listings and signatures. Times are in Unix milliseconds.

use time::OffsetDateTime;
use time::format_description::well_known::{Rfc2822, Rfc3339};

use crate::bucket::s3::protocol::headers::timestamp;

/// The end of the year 9999. A peer may report any time for an object.
const MAX_SECONDS: u64 = 253_402_300_799;

pub(super) fn utc(millis: u64) -> OffsetDateTime {
    OffsetDateTime::from_unix_timestamp((millis / 1000).min(MAX_SECONDS) as i64).unwrap_or(OffsetDateTime::UNIX_EPOCH)
}

/// Formats a time as `Fri, 24 May 2013 00:00:00 GMT`.
pub fn http_date(millis: u64) -> String {
    utc(millis).format(&Rfc2822).unwrap_or_default().replace("+0000", "GMT")
}

/// Also parses HTTP's two obsolete formats: `Friday, 24-May-13 00:00:00 GMT` and `Fri May 24 00:00:00 2013`.
pub fn parse_http_date(text: &str) -> Option<u64> {
    timestamp(text).or_else(|| {
        let fields: Vec<_> = text.split([' ', '-']).filter(|field| !field.is_empty()).take(7).collect();
        let ([_, day, month, year, time, "GMT"] | [_, month, day, time, year]) = fields[..] else { return None };
        timestamp(&format!("{day} {month} {year} {time} GMT"))
    })
}

/// In whole seconds, so that a listing agrees with `Last-Modified`.
pub(super) fn listing_date(millis: u64) -> String {
    utc(millis).format(&Rfc3339).unwrap_or_default().replace('Z', ".000Z")
}

/// Parses `20130524T000000Z`.
pub(super) fn parse_amz_date(text: &str) -> Option<u64> {
    let text = text.strip_suffix('Z').filter(|text| text.len() == 15)?;
    let [year, month, day_and_hour, minute, second] = [0..4, 4..6, 6..11, 11..13, 13..15].map(|range| text.get(range));
    timestamp(&format!("{}-{}-{}:{}:{}Z", year?, month?, day_and_hour?, minute?, second?))
}
