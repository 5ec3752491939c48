//! The values of `log_level` and `log_format`.

use std::fmt;

use thiserror::Error;

/// Default log levels of other crates: warnings, or off where rhio logs on their behalf.
///
/// The network stack knows neither which node a line is about nor whether it matters. It logs an error when timers
/// expire late after a freeze or a suspend, and recovers by itself a moment later. rhio logs connection events once,
/// with the peer's address, in `rhio_net`. The same holds for its dependencies: the sockets that report the machine's
/// addresses, and TLS, whose failures close the affected connection.
const OTHERS: &[(&str, &str)] = &[
    ("", "warn"),
    ("iroh", "off"),
    ("noq", "off"),
    ("irpc", "off"),
    ("netwatch", "off"),
    ("netlink", "off"),
    ("n0", "off"),
    ("rustls", "off"),
    ("reqsign", "off"),
];

const LEVELS: &[&str] = &["off", "error", "warn", "info", "debug", "trace"];

/// How a log line looks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Which events are logged.
///
/// - `ERROR`, `WARN`, `INFO`, `DEBUG`, `TRACE`: from rhio at this level, from other crates little.
/// - `=TRACE`: from everything at this level.
/// - `rhio=INFO,rhio_nats=DEBUG`: by target, as prefixes of module paths; what is not named stays as it is by default.
///
/// Levels are read in any case; in a filter, `off` is one too.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogFilter {
    /// Target prefix and level; an empty target is everything that no other entry matches.
    directives: Vec<(String, String)>,
}

/// A log level that is none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LogFilterError {
    /// Nothing at all.
    #[error("is empty")]
    Empty,
    /// A word that is no level where only a level makes sense.
    #[error("is not a log level")]
    Level,
    /// A part of a filter that is not `target=LEVEL`.
    #[error("has a part that is not target=LEVEL")]
    Part,
}

impl LogFilter {
    /// Reads a level or a filter.
    pub fn parse(text: &str) -> Result<Self, LogFilterError> {
        let text = text.trim();
        if text.is_empty() {
            return Err(LogFilterError::Empty);
        }
        if let Some(level) = level(text) {
            return Ok(Self::with(vec![("rhio".into(), level.into())]));
        }
        if let Some(all) = text.strip_prefix('=').and_then(level) {
            return Ok(Self { directives: vec![(String::new(), all.into())] });
        }
        if !text.contains('=') {
            return Err(LogFilterError::Level);
        }
        let parts: Vec<_> = text.split(',').map(|part| part_of_filter(part.trim())).collect::<Result<_, _>>()?;
        Ok(Self::with(parts))
    }

    /// The defaults, but for targets that `chosen` has an opinion on.
    fn with(chosen: Vec<(String, String)>) -> Self {
        let defaults = OTHERS.iter().chain(&[("rhio", "info")]);
        let covers =
            |prefix: &str, target: &str| if prefix.is_empty() { target.is_empty() } else { target.starts_with(prefix) };
        let kept = defaults.filter(|(target, _)| !chosen.iter().any(|(prefix, _)| covers(prefix, target)));
        let kept = kept.map(|(target, level)| ((*target).to_owned(), (*level).to_owned())).collect::<Vec<_>>();
        Self { directives: kept.into_iter().chain(chosen).collect() }
    }
}

fn level(text: &str) -> Option<&'static str> {
    LEVELS.iter().copied().find(|level| level.eq_ignore_ascii_case(text))
}

fn part_of_filter(part: &str) -> Result<(String, String), LogFilterError> {
    if let Some(all) = level(part) {
        return Ok((String::new(), all.into()));
    }
    let (target, name) = part.rsplit_once('=').ok_or(LogFilterError::Part)?;
    let level = level(name.trim()).ok_or(LogFilterError::Level)?;
    let target = target.trim();
    let good = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | ':' | '-' | '.');
    if target.chars().all(good) { Ok((target.into(), level.into())) } else { Err(LogFilterError::Part) }
}

impl fmt::Display for LogFilter {
    /// In `tracing`'s own notation.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (target, level)) in self.directives.iter().enumerate() {
            let comma = if i > 0 { "," } else { "" };
            if target.is_empty() { write!(f, "{comma}{level}")? } else { write!(f, "{comma}{target}={level}")? }
        }
        Ok(())
    }
}
