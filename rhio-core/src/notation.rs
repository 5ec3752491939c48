//! Numbers and durations as the configuration, the command line and the API write them. An error is the predicate of a
//! sentence.

use std::time::Duration;

/// In nanoseconds.
pub const SECOND: u128 = 1_000_000_000;
pub const DAY: u128 = 86_400 * SECOND;
pub const OUT_OF_RANGE: &str = "is out of range";

/// A non-negative number, exactly: `digits` times ten to the power of `exponent`.
#[derive(Clone, Copy)]
pub struct Decimal {
    digits: u128,
    exponent: i32,
}

impl Decimal {
    /// Splits `12`, `1.5`, `.5`, `1_000` or `1.5e+09` off the start of a text.
    pub fn split(text: &str) -> Option<(Self, &str)> {
        let text = text.strip_prefix('+').unwrap_or(text);
        let end = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_').unwrap_or(text.len());
        let (number, mut rest) = text.split_at(end);
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        if whole.starts_with('_') || whole.ends_with('_') {
            return None;
        }
        let digits = format!("{}{fraction}", whole.replace('_', "")).parse().ok()?;
        let mut exponent = -i32::try_from(fraction.len()).ok()?;
        if let Some(power) = rest.strip_prefix(['e', 'E']) {
            let unsigned = power.strip_prefix(['+', '-']).unwrap_or(power);
            let after = unsigned.trim_start_matches(|c: char| c.is_ascii_digit());
            // Without digits, the letter belongs to a unit.
            if after.len() < unsigned.len() {
                exponent = exponent.checked_add(power.strip_suffix(after)?.parse().ok()?)?;
                rest = after;
            }
        }
        Some((Self { digits, exponent }, rest.trim_start()))
    }

    /// The product, rounded down; `None` on overflow.
    pub fn times(self, unit: u128) -> Option<u128> {
        let product = self.digits.checked_mul(unit)?;
        let scale = 10_u128.checked_pow(self.exponent.unsigned_abs())?;
        if self.exponent < 0 { Some(product / scale) } else { product.checked_mul(scale) }
    }

    pub fn is_whole(self) -> bool {
        self.exponent >= 0
            || 10_u128.checked_pow(self.exponent.unsigned_abs()).and_then(|by| self.digits.checked_rem(by)) == Some(0)
    }
}

/// Reads a duration as [`nanoseconds`] does. One that is too long for the type becomes its maximum.
pub fn duration(text: &str) -> Result<Duration, &'static str> {
    Ok(Duration::from_nanos_u128(nanoseconds(text)?.min(Duration::MAX.as_nanos())))
}

/// Reads Go's durations, with days, weeks and years added. A number alone is seconds.
pub fn nanoseconds(text: &str) -> Result<u128, &'static str> {
    let mut rest = text.trim();
    let mut total = 0_u128;
    let mut is_first = true;
    loop {
        let (number, tail) = Decimal::split(rest).ok_or("is not a duration")?;
        let (unit, tail) = tail.split_at(tail.find(|c: char| !c.is_alphabetic()).unwrap_or(tail.len()));
        let unit = match unit {
            "" if is_first && tail.is_empty() => SECOND,
            "" => return Err("has a number without a unit"),
            "ns" => 1,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" | "sec" | "second" | "seconds" => SECOND,
            "m" | "min" | "minute" | "minutes" => 60 * SECOND,
            "h" | "hour" | "hours" => 3600 * SECOND,
            "d" | "day" | "days" => DAY,
            "w" | "week" | "weeks" => 7 * DAY,
            "y" | "year" | "years" => 365 * DAY,
            _ => return Err("has an unknown unit (use ns, us, ms, s, m, h, d, w or y, in lower case)"),
        };
        total = number.times(unit).and_then(|part| total.checked_add(part)).ok_or(OUT_OF_RANGE)?;
        (rest, is_first) = (tail.trim_start(), false);
        if rest.is_empty() {
            return Ok(total);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_units_or_is_seconds() {
        for (text, seconds) in [("0", 0), ("0s", 0), ("7", 7), ("1h30m", 5400), ("1.5h", 5400), ("2d", 172_800)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(duration("1e25"), Ok(Duration::MAX));
        for text in ["", "s", "-1", "-1s", "1m5", "5ü", "é"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }
}
