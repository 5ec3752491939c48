//! Decodes the options of commands. No IO.

use std::time::{Duration, UNIX_EPOCH};

use rhio_api::CommandError;
use rhio_api::operations::{Verb, encoded};
use rhio_core::notation;
use rhio_core::settings::streams::is_jetstream_name;
use rhio_router::{Command, JobKind, RestoreRequest};
use serde_json::{Map, Value};

const DEFAULT_WAIT: Duration = Duration::from_secs(15);
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
pub const MAX_DURATION: Duration = Duration::from_secs(86_400);

/// A time in RFC 3339, as microseconds since the Unix epoch.
pub fn parse_time(text: &str) -> Result<u64, &'static str> {
    let elapsed = rhio_dates::parse_rfc3339(text).and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let micros = elapsed.and_then(|elapsed| u64::try_from(elapsed.as_micros()).ok());
    micros.ok_or("expected a time with its offset, such as 2027-01-02T15:04:05Z or 2027-01-02T16:04:05+01:00")
}

/// A command's `name` and its options. A value from a query is a string.
pub struct Options(pub Map<String, Value>);

impl Options {
    pub fn named(name: String) -> Self {
        Self(Map::from_iter([("name".to_owned(), Value::String(name))]))
    }

    pub fn name(&self) -> &str {
        self.0.get("name").and_then(Value::as_str).unwrap_or_default()
    }

    /// The options as a URL's query.
    pub fn query(&self) -> String {
        let options = self.0.iter().filter(|(key, _)| *key != "name");
        options.map(|(key, value)| format!("{}={}", encoded(key), encoded(&text(value)))).collect::<Vec<_>>().join("&")
    }

    /// The router's command. An unknown option is an error, so that a misspelled `dry_run` changes nothing.
    pub fn decode(&self, verb: Verb) -> Result<Command, CommandError> {
        let known: Vec<_> = verb.options().iter().map(|option| option.name).collect();
        if self.0.keys().any(|key| key != "name" && !known.contains(&key.as_str())) {
            return Err(CommandError::invalid(format!("unknown option; {} takes {}", verb.name(), known.join(", "))));
        }
        let name = self.name().trim().to_owned();
        let wait = self.duration("wait")?;
        let kind = match verb {
            Verb::Promote => JobKind::Promote {
                consumer: self.consumer()?,
                dry_run: self.flag("dry_run")?,
                force: self.flag("force")?,
                timeout: self.duration("timeout")?.unwrap_or(DEFAULT_TIMEOUT),
            },
            Verb::Demote => JobKind::Demote { consumer: self.consumer()? },
            Verb::Verify => JobKind::Verify { deep: self.flag("deep")? },
            Verb::Restore => JobKind::Restore(self.restore()?),
            Verb::Resync if self.flag("prune")? => JobKind::Prune,
            Verb::Resync => return Ok(Command::Resync(name)),
            Verb::Job => return Ok(Command::PollJob { id: name, wait: wait.unwrap_or_default() }),
            _ => return Err(CommandError::invalid(format!("{} takes no options", verb.name()))),
        };
        Ok(Command::StartJob { name, kind, wait: wait.unwrap_or(DEFAULT_WAIT) })
    }

    fn restore(&self) -> Result<RestoreRequest, CommandError> {
        let option = |key: &str| self.0.get(key).map(text).unwrap_or_default();
        let at =
            parse_time(&option("at")).map_err(|expected| CommandError::invalid(format!("invalid 'at': {expected}")))?;
        let to = option("to");
        let local = to.strip_prefix("self/").unwrap_or(&to);
        let (bucket, prefix) = local.split_once('/').unwrap_or((local, ""));
        if bucket.is_empty() {
            return Err(CommandError::invalid("invalid 'to': expected BUCKET or BUCKET/PREFIX"));
        }
        let folder = if prefix.is_empty() || prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") };
        let is_dry_run = self.flag("dry_run")?;
        Ok(RestoreRequest { at, bucket: bucket.to_owned(), folder, prefix: option("prefix"), is_dry_run })
    }

    /// An empty or null value is an error, so that a script's unset variable does not move every consumer.
    fn consumer(&self) -> Result<Option<String>, CommandError> {
        let Some(value) = self.0.get("consumer") else { return Ok(None) };
        let name = parse_consumer(value.as_str().unwrap_or_default());
        name.map(Some).map_err(|expected| CommandError::invalid(format!("invalid 'consumer': {expected}")))
    }

    fn flag(&self, key: &str) -> Result<bool, CommandError> {
        match self.0.get(key).map(text).as_deref() {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(_) => Err(CommandError::invalid(format!("invalid '{key}': expected true or false"))),
        }
    }

    fn duration(&self, key: &str) -> Result<Option<Duration>, CommandError> {
        let Some(value) = self.0.get(key).map(text) else { return Ok(None) };
        let parsed = notation::duration(&value).ok().filter(|duration| *duration <= MAX_DURATION);
        let expected = "expected seconds or a duration such as 5m or 1.5h, up to one day";
        parsed.map(Some).ok_or_else(|| CommandError::invalid(format!("invalid '{key}': {expected}")))
    }
}

/// Checks the name of one consumer.
pub fn parse_consumer(name: &str) -> Result<String, &'static str> {
    let expected = "expected one consumer's exact name: 1 to 255 bytes without whitespace, '.', '*', '>' or slashes";
    is_jetstream_name(name).then(|| name.to_owned()).ok_or(expected)
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn decode(verb: Verb, options: Value) -> Option<JobKind> {
        match Options(serde_json::from_value(options).unwrap()).decode(verb) {
            Ok(Command::StartJob { kind, .. }) => Some(kind),
            _ => None,
        }
    }

    #[test]
    fn a_move_takes_one_consumer() {
        for consumer in [None, Some("billing".to_owned())] {
            let options = consumer.as_ref().map_or_else(|| json!({}), |name| json!({ "consumer": name }));
            let promotion =
                JobKind::Promote { consumer: consumer.clone(), dry_run: false, force: false, timeout: DEFAULT_TIMEOUT };
            assert_eq!(decode(Verb::Promote, options.clone()), Some(promotion));
            assert_eq!(decode(Verb::Demote, options), Some(JobKind::Demote { consumer }));
        }
    }

    #[test]
    fn a_timeout_is_written_as_in_the_configuration() {
        let timeout = |value: Value| match decode(Verb::Promote, json!({ "timeout": value })) {
            Some(JobKind::Promote { timeout, .. }) => Some(timeout.as_millis()),
            _ => None,
        };
        assert_eq!(timeout(json!("1.5h")), Some(5_400_000));
        assert_eq!(timeout(json!("500ms")), Some(500));
        assert_eq!(timeout(json!(90)), Some(90_000));
        for value in [json!("25h"), json!("1m5"), json!(-1), json!(u64::MAX)] {
            assert_eq!(timeout(value.clone()), None, "{value}");
        }
    }

    #[test]
    fn an_invalid_consumer_is_refused() {
        let names = ["", " ", "billing*", "a.b", "a\n", &"x".repeat(256)].map(Value::from);
        for consumer in names.into_iter().chain([Value::Null, json!(true), json!(["billing"])]) {
            for verb in [Verb::Promote, Verb::Demote] {
                assert_eq!(decode(verb, json!({ "consumer": consumer })), None, "{consumer}");
            }
        }
    }
}
