//! The date formats of the S3 gateway's headers, listings and signatures. Times are in Unix milliseconds.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::bucket::s3::protocol::headers::timestamp;

pub(super) fn system_time(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis)
}

/// Formats a time as `Fri, 24 May 2013 00:00:00 GMT`.
pub fn http_date(millis: u64) -> String {
    rhio_dates::http_date(system_time(millis))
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
    format!("{:.0}.000Z", rhio_dates::utc(system_time(millis)))
}

/// Parses `20130524T000000Z`.
pub(super) fn parse_amz_date(text: &str) -> Option<u64> {
    let text = text.strip_suffix('Z').filter(|text| text.len() == 15)?;
    let [year, month, day_and_hour, minute, second] = [0..4, 4..6, 6..11, 11..13, 13..15].map(|range| text.get(range));
    timestamp(&format!("{}-{}-{}:{}:{}Z", year?, month?, day_and_hour?, minute?, second?))
}
