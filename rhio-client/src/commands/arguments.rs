//! What the command lines of `rhio` and `rhio-client` share: paths, durations, and errors that quote no misplaced secret.

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue, ErrorKind};
use rhio_core::notation;
use rhio_key::redact;

/// Practically no limit, but still safe to add to an `Instant`.
const MAX_DURATION: Duration = Duration::from_secs(1 << 50);
/// Any duration, including zero.
pub const ANY_DURATION: RangeInclusive<Duration> = Duration::ZERO..=MAX_DURATION;
/// Any duration that a timer can tell from zero.
pub const POSITIVE_DURATION: RangeInclusive<Duration> = Duration::from_millis(1)..=MAX_DURATION;

/// Parses a duration as the configuration does. A number alone is seconds.
pub fn duration(range: RangeInclusive<Duration>) -> impl TypedValueParser<Value = Duration> {
    move |text: &str| match notation::duration(text)
        .map_err(|_| "expected a duration such as 500ms, 90s, 15m or 1h30m")?
    {
        short if short < *range.start() => Err(format!("expected a duration of at least {:?}", range.start())),
        long if long > *range.end() => Err(format!("expected a duration of at most {:?}", range.end())),
        duration => Ok(duration),
    }
}

/// Parses a path, which may begin with `~/` and must not look like a key.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(rhio_key::home::expand)
}

/// Removes secrets and control characters from the argument that an error quotes.
pub fn redact_error(mut error: clap::Error) -> clap::Error {
    // In other errors, `InvalidArg` is the name of one of our own options.
    let typed = match error.kind() {
        ErrorKind::UnknownArgument => ContextKind::InvalidArg,
        ErrorKind::InvalidSubcommand => ContextKind::InvalidSubcommand,
        _ => ContextKind::InvalidValue,
    };
    if let Some(ContextValue::String(text)) = error.get(typed)
        && redact::argument(text) != *text
    {
        error.insert(typed, ContextValue::String(redact::argument(text)));
        // Tips repeat the argument.
        error.remove(ContextKind::Suggested);
    }
    error
}
