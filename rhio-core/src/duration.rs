//! Durations as API requests take them.

use std::time::Duration;

const EXPECTED: &str = "expected a duration such as 90s, 15m or 1h30m";

/// Reads whole numbers with the units `s`, `m`, `h` and `d`. A number alone is seconds.
pub fn parse(text: &str) -> Result<Duration, &'static str> {
    let seconds = |part: &str| {
        let (number, unit) = part.split_at(part.find(char::is_alphabetic).unwrap_or(part.len()));
        let unit = match unit {
            "" if part == text => 1,
            "s" => 1,
            "m" => 60,
            "h" => 3600,
            "d" => 86_400,
            _ => return None,
        };
        Some(u64::from(number.parse::<u32>().ok()?) * unit)
    };
    let total = text.split_inclusive(char::is_alphabetic).try_fold(0_u64, |sum, part| sum.checked_add(seconds(part)?));
    total.filter(|_| !text.is_empty()).map(Duration::from_secs).ok_or(EXPECTED)
}

/// The same, and refuses zero.
pub fn parse_positive(text: &str) -> Result<Duration, &'static str> {
    parse(text).ok().filter(|duration| !duration.is_zero()).ok_or(EXPECTED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_whole_units() {
        for (text, seconds) in [("0", 0), ("0s", 0), ("7", 7), ("5s", 5), ("1h30m", 5400), ("2d", 172_800)] {
            assert_eq!(parse(text), Ok(Duration::from_secs(seconds)), "{text}");
            assert_eq!(parse_positive(text).ok(), (seconds > 0).then(|| Duration::from_secs(seconds)), "{text}");
        }
        for text in ["", "s", "-1", "-1s", "1.5s", "5ms", "1m5", "5ü", "é", "99999999999s"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
