//! Numbers, durations, sizes and rates in the notations of Go, Kubernetes and NATS.

use std::ops::RangeInclusive;
use std::time::Duration;

use rhio_core::notation::{DAY, Decimal, OUT_OF_RANGE, SECOND, nanoseconds};

fn within(value: Option<u128>, range: RangeInclusive<u128>) -> Result<u64, &'static str> {
    value.filter(|value| range.contains(value)).and_then(|value| value.try_into().ok()).ok_or(OUT_OF_RANGE)
}

/// Reads a whole number. Helm and JSON encoders may write one as `9102.0` or `1e+06`.
pub(super) fn integer(text: &str, min: u64, max: u64) -> Result<u64, &'static str> {
    match Decimal::split(text) {
        Some((number, "")) if number.is_whole() => within(number.times(1), min.into()..=max.into()),
        _ if text.starts_with('-') => Err(OUT_OF_RANGE),
        _ => Err("is not a whole decimal number"),
    }
}

/// Reads a boolean as YAML 1.1, Go or NATS write it.
pub(super) fn boolean(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "t" | "yes" | "y" | "on" | "enabled" | "1" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "disabled" | "0" => Ok(false),
        _ => Err("is not a boolean"),
    }
}

/// A poll interval.
pub(super) fn duration(text: &str) -> Result<Duration, &'static str> {
    within(Some(nanoseconds(text)?), SECOND / 10..=DAY).map(Duration::from_nanos)
}

/// A duration of at most an hour.
pub(super) fn short_time(text: &str) -> Result<Duration, &'static str> {
    within(Some(nanoseconds(text)?), 0..=3600 * SECOND).map(Duration::from_nanos)
}

/// The validity of a grant; 0 forbids grants.
pub(super) fn validity(text: &str) -> Result<Duration, &'static str> {
    match nanoseconds(text)? {
        0 => Ok(Duration::ZERO),
        nanos => within(Some(nanos), SECOND..=3650 * DAY + SECOND - 1).map(Duration::from_nanos),
    }
}

/// Splits a prefix such as `k` or `G` off a unit, as its power of 1000 or 1024.
fn prefix(unit: &str) -> (u32, &str) {
    let stripped = |(power, letter): (u32, char)| {
        unit.strip_prefix([letter, letter.to_ascii_uppercase()]).map(|rest| (power, rest))
    };
    (1..).zip("kmgtpe".chars()).find_map(stripped).unwrap_or((0, unit))
}

/// Reads a size in bytes as nats-server does, which agrees with Kubernetes: `1G` is 10^9; `1Gi`, `1GiB` and `1GB` are 2^30.
pub(super) fn parse_size(text: &str) -> Result<u64, &'static str> {
    size_within(text, 1 << 20..=(1 << 63) - 1)
}

/// The same notation with other bounds.
pub(super) fn size_within(text: &str, range: RangeInclusive<u128>) -> Result<u64, &'static str> {
    let (number, unit) = Decimal::split(text.trim()).ok_or("is not a size (omit the key for no limit)")?;
    let unit = match prefix(&unit.to_ascii_lowercase()) {
        (power, "") => 1000_u128.pow(power),
        (power, "b") | (power @ 1.., "i" | "ib") => 1024_u128.pow(power),
        _ => return Err("has an unknown unit (use k, M, G, T or Ki, Mi, Gi, Ti)"),
    };
    within(number.times(unit), range)
}

/// Reads a rate such as `10Mbit/s`, `100Mbps` or `10MiB/s`, as bytes per second.
pub fn parse_rate(text: &str) -> Result<u64, &'static str> {
    let (number, unit) = Decimal::split(text.trim()).ok_or("is not a rate (omit the key for no limit)")?;
    let (power, rest) = prefix(unit);
    let (base, rest) = rest.strip_prefix('i').filter(|_| power > 0).map_or((1000_u128, rest), |rest| (1024, rest));
    // Where the prefix is not in its proper case, the case of the b proves nothing: to tc, mbps is megabytes.
    let is_cased = !unit.starts_with(['m', 'g', 't', 'p', 'e']);
    let per_byte = match (rest, rest.to_ascii_lowercase().as_str()) {
        (_, "bit" | "bits" | "bit/s" | "bits/s" | "bit/sec") => 8,
        (_, "byte/s" | "bytes/s") | ("B/s" | "B/sec" | "Bps", _) => 1,
        ("b/s" | "bps", _) if is_cased => 8,
        ("B", _) => return Err("is a size, not a rate (append /s)"),
        (_, "" | "b" | "b/s" | "bps" | "/s") => return Err("could mean bits or bytes (write Mbit/s or MB/s)"),
        _ => return Err("has an unknown unit (use kbit/s, Mbit/s, Gbit/s, kB/s, MB/s, GB/s or KiB/s, MiB/s, GiB/s)"),
    };
    within(number.times(base.pow(power)).map(|rate| rate / per_byte), 8000..=1_000_000_000_000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_values_read_back_exactly() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let (h, m, s, ms) = (random.u64(1..23), random.u64(..60), random.u64(..60), random.u64(..1000));
            let millis = ((h * 60 + m) * 60 + s) * 1000 + ms;
            assert_eq!(duration(&format!("{h}h{m}m{s}.{ms:03}s")), Ok(Duration::from_millis(millis)));
            let n = random.u64(2..100_000);
            assert_eq!(parse_size(&format!("{n}.{ms:03}M")), Ok(n * 1_000_000 + ms * 1000));
            assert_eq!(parse_size(&format!("{n}Mi")), Ok(n << 20));
            assert_eq!(parse_size(&format!("{:e}", (n << 20) as f64)), Ok(n << 20));
            assert_eq!(parse_rate(&format!("{}Mbps", n * 8)), Ok(n * 1_000_000));
            assert_eq!(integer(&format!("{n}.{ms:03}"), 0, u64::MAX).ok(), (ms == 0).then_some(n));
        }
    }

    #[test]
    fn arbitrary_text_is_rejected_or_in_range() {
        let parts = "0|1|64|99999999999999999999|.|_|e|E|+|-| |k|M|Gi|B|bit|/s|ps|ms|h|y|\u{b5}s|\u{a0}|e2147483647";
        let parts: Vec<&str> = parts.split('|').collect();
        let mut random = fastrand::Rng::with_seed(2);
        for _ in 0..30_000 {
            let text: String = (0..random.usize(..7)).map(|_| parts[random.usize(..parts.len())]).collect();
            assert!(parse_size(&text).ok().is_none_or(|size| size >= 1 << 20), "{text}");
            assert!(parse_rate(&text).ok().is_none_or(|rate| rate >= 8000 && text.contains(['B', 'b'])), "{text}");
            assert!(short_time(&text).ok().is_none_or(|time| time.as_secs() <= 3600), "{text}");
            assert!(integer(&text, 1, 5).ok().is_none_or(|number| (1..=5).contains(&number)), "{text}");
        }
    }
}
