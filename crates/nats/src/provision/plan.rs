//! Derives a missing destination stream's configuration from that of the source stream, which its author (the
//! publishing node) has sent, and from the subscription's `create` overrides. No IO.

use rhio_core::readiness::settings::MESSAGE_HEADROOM;
use rhio_core::settings::router::CreateStream;
use rhio_core::subject::Filter;
use rhio_core::subject::capture;
use rhio_core::subject::capture::SubjectsError;
use serde_json::{Map, Value};
use thiserror::Error;

use crate::jetstream::limits::MESSAGE_OVERHEAD;
use crate::jetstream::settings::application_metadata;
use crate::jetstream::types::{DiscardPolicy, RetentionPolicy, StreamConfig};

/// The settings that are copied. Others route messages, depend on the site, or would reject rhio's writes.
const COPIED: [&str; 20] = [
    "retention",
    "storage",
    "discard",
    "discard_new_per_subject",
    "max_msgs",
    "max_bytes",
    "max_age",
    "max_msgs_per_subject",
    "max_msg_size",
    "duplicate_window",
    "compression",
    "allow_rollup_hdrs",
    "deny_delete",
    "deny_purge",
    "allow_direct",
    "allow_msg_ttl",
    "subject_delete_marker_ttl",
    "allow_atomic",
    "allow_batched",
    "allow_msg_schedules",
];

/// The settings that only the copy of a whole stream gets too, so that an application's create call fits it.
const COPIED_WHOLE: [&str; 4] = ["description", "metadata", "first_seq", "consumer_limits"];

/// The JetStream API level of NATS 2.12, which added `allow_atomic` and `allow_msg_schedules`.
const ATOMIC_LEVEL: u32 = 2;
/// The JetStream API level of NATS 2.14, which added `allow_batched`.
const FAST_INGEST_LEVEL: u32 = 4;

/// What NATS counts for a message besides its subject, headers and payload, in a file stream and in a memory stream.
const FILE_FRAMING: u64 = 30;
const MEMORY_FRAMING: u64 = 16;

#[derive(Debug, Error)]
pub enum PlanError {
    #[error("the source's configuration is invalid: {}", .0.to_string().escape_debug())]
    Invalid(#[from] serde_json::Error),
    #[error(transparent)]
    Subjects(#[from] SubjectsError),
    #[error(
        "the source has interest retention, and a new stream without consumers would discard every message; set \
         create.retention"
    )]
    Interest,
    #[error("it has several sources, so one source's {0} would discard the others' messages; set create.{0}")]
    SharedLimit(&'static str),
    #[error("{setting} needs NATS {version} or later; upgrade, or turn off create.{setting}")]
    Unsupported { setting: &'static str, version: &'static str },
}

#[derive(Debug)]
pub struct Plan<'a> {
    pub stream: &'a str,
    /// The local subjects that it must capture.
    pub filters: &'a [Filter],
    /// The source's settings, as the author sent them.
    pub source: &'a Map<String, Value>,
    /// The source's stored bytes per message.
    pub average_size: Option<u64>,
    /// How many bytes `local_subject` adds to a subject.
    pub subject_growth: u64,
    pub create: &'a CreateStream,
    /// Whether only rhio may write to it.
    pub is_exclusive: bool,
    /// Whether subscriptions to several source streams write to it.
    pub is_shared: bool,
    /// Whether it is the copy of a whole stream.
    pub is_whole: bool,
}

/// The settings that cross the link. Both ends apply this allowlist.
pub(super) fn copied(config: &Map<String, Value>) -> Map<String, Value> {
    COPIED.into_iter().filter_map(|name| Some((name.to_owned(), config.get(name)?.clone()))).collect()
}

pub(super) fn copied_whole(config: &Map<String, Value>) -> Map<String, Value> {
    let copy = |name: &str, value: &Value| if name == "metadata" { application_metadata(value) } else { value.clone() };
    COPIED_WHOLE.into_iter().filter_map(|name| Some((name.to_owned(), copy(name, config.get(name)?)))).collect()
}

impl Plan<'_> {
    /// The configuration for a server with this JetStream API level. `num_replicas` is 0 unless overridden.
    pub(super) fn config(&self, api_level: u32, inbox_prefix: &str) -> Result<StreamConfig, PlanError> {
        let mut settings = copied(self.source);
        if self.is_whole {
            settings.extend(copied_whole(self.source));
        }
        settings.insert("name".to_owned(), self.stream.into());
        settings.insert("num_replicas".to_owned(), 0.into());
        for (name, value) in &self.create.overrides {
            settings.insert((*name).to_owned(), serde_json::to_value(value)?);
        }
        let mut config: StreamConfig = serde_json::from_value(Value::Object(settings))?;
        if config.retention == RetentionPolicy::Interest && self.copies("retention") {
            return Err(PlanError::Interest);
        }
        if let Some(limit) = self.copied_limit().filter(|_| self.is_shared) {
            return Err(PlanError::SharedLimit(limit));
        }
        let subjects = match self.create.subjects.as_slice() {
            [] => capture::derive(self.stream, self.filters, inbox_prefix)?,
            explicit => explicit.to_vec(),
        };
        config.subjects = subjects.iter().map(Filter::to_string).collect();
        self.add_headroom(&mut config);
        self.reject_when_full(&mut config);
        self.resolve_conflicts(&mut config);
        self.limit_publish_features(&mut config, api_level);
        // 0 means unlimited, like -1. But for -1, `ensure_stream` sets a limit if the account requires one, and that
        // limit would discard messages.
        config.max_bytes = config.max_bytes.max(0);
        check_support(&config, api_level)?;
        Ok(config)
    }

    fn copies(&self, setting: &str) -> bool {
        !self.create.overrides.contains_key(setting)
    }

    fn source_limit(&self, setting: &str) -> Option<u64> {
        self.source.get(setting).and_then(Value::as_u64).filter(|limit| *limit > 0)
    }

    fn source_text(&self, setting: &str) -> Option<&str> {
        self.source.get(setting).and_then(Value::as_str)
    }

    /// A copied limit that applies to the whole stream, and so suits only one source.
    pub fn copied_limit(&self) -> Option<&'static str> {
        let is_copied = |limit: &&str| self.copies(limit) && self.source_limit(limit).is_some();
        ["max_msgs", "max_bytes", "max_age"].into_iter().find(is_copied)
    }

    fn add_headroom(&self, config: &mut StreamConfig) {
        if self.copies("max_msg_size") && config.max_message_size > 0 {
            config.max_message_size = config.max_message_size.saturating_add(MESSAGE_HEADROOM);
        }
        config.max_bytes = self.max_bytes_for(self.smallest_message()).unwrap_or(config.max_bytes);
    }

    /// The stored size at the source of an empty message on the shortest subject.
    fn smallest_message(&self) -> u64 {
        let framing = if self.source_text("storage") == Some("memory") { MEMORY_FRAMING } else { FILE_FRAMING };
        // A wildcard is one byte, and so is the shortest token.
        let subject = self.filters.iter().map(|filter| filter.as_str().len() as u64).min().unwrap_or_default();
        framing + subject.saturating_sub(self.subject_growth)
    }

    /// The `max_bytes` that holds a full source whose messages have this size. `None` unless that limit is copied.
    fn max_bytes_for(&self, message_size: u64) -> Option<i64> {
        let bytes = self.source_limit("max_bytes").filter(|_| self.copies("max_bytes"))?;
        let messages = bytes.div_ceil(message_size.max(1)).min(self.source_limit("max_msgs").unwrap_or(u64::MAX));
        let total = messages.saturating_mul(MESSAGE_OVERHEAD + self.subject_growth).saturating_add(bytes);
        Some(i64::try_from(total).unwrap_or(i64::MAX))
    }

    /// The `max_bytes` for messages of the source's average size. `None` unless that limit is copied.
    pub(super) fn estimated_max_bytes(&self) -> Option<i64> {
        self.max_bytes_for(self.average_size.unwrap_or(MESSAGE_OVERHEAD))
    }

    /// Sets `discard: new` if either stream is a queue. A source queue deletes what is replicated, and a destination
    /// queue holds only unprocessed messages, so an evicted message would be lost. A rejected one waits at the source.
    fn reject_when_full(&self, config: &mut StreamConfig) {
        let is_from_queue = self.source_text("retention").is_some_and(|retention| retention != "limits");
        if !is_from_queue && config.retention == RetentionPolicy::Limits {
            return;
        }
        if self.copies("discard") {
            config.discard = DiscardPolicy::New;
        }
        config.discard_new_per_subject |= self.copies("discard_new_per_subject");
    }

    /// Copied settings give way to the overrides that they contradict.
    fn resolve_conflicts(&self, config: &mut StreamConfig) {
        if self.copies("duplicate_window") && !config.max_age.is_zero() {
            config.duplicate_window = config.duplicate_window.min(config.max_age);
        }
        if self.copies("discard_new_per_subject") {
            config.discard_new_per_subject &=
                config.discard == DiscardPolicy::New && config.max_messages_per_subject > 0;
        }
        // The server's markers would be foreign writes in an exclusive stream.
        let keeps_markers = !self.copies("subject_delete_marker_ttl") || config.allow_message_ttl && !self.is_exclusive;
        config.subject_delete_marker_ttl =
            config.subject_delete_marker_ttl.filter(|ttl| keeps_markers && !ttl.is_zero());
    }

    /// Only local applications need these features, so one that this stream cannot have does not prevent replication.
    fn limit_publish_features(&self, config: &mut StreamConfig, api_level: u32) {
        config.allow_atomic_publish &= api_level >= ATOMIC_LEVEL;
        config.allow_batch_publish &= api_level >= FAST_INGEST_LEVEL || !self.copies("allow_batched");
        // NATS refuses schedules with `discard: new`, and for their sake would turn rollups and purges on.
        let suits_schedules = config.discard == DiscardPolicy::Old && config.allow_rollup && !config.deny_purge;
        config.allow_message_schedules &= api_level >= ATOMIC_LEVEL && suits_schedules && !self.is_exclusive;
    }
}

/// An older server may ignore a setting without an error.
fn check_support(config: &StreamConfig, api_level: u32) -> Result<(), PlanError> {
    let features = [
        (config.allow_message_ttl, 1, "allow_msg_ttl", "2.11"),
        (config.subject_delete_marker_ttl.is_some(), 1, "subject_delete_marker_ttl", "2.11"),
        (config.allow_batch_publish, FAST_INGEST_LEVEL, "allow_batched", "2.14"),
    ];
    match features.into_iter().find(|(is_used, level, ..)| *is_used && api_level < *level) {
        Some((.., setting, version)) => Err(PlanError::Unsupported { setting, version }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::settings::streams::StreamSetting;
    use serde_json::json;

    use super::*;

    /// Plans for NATS 2.10.
    fn planned(source: Value, overrides: &[(&'static str, StreamSetting)]) -> Result<StreamConfig, PlanError> {
        planned_for(false, source, overrides)
    }

    fn planned_for(
        is_shared: bool,
        source: Value,
        overrides: &[(&'static str, StreamSetting)],
    ) -> Result<StreamConfig, PlanError> {
        planned_at(0, is_shared, source, overrides)
    }

    fn planned_at(
        api_level: u32,
        is_shared: bool,
        source: Value,
        overrides: &[(&'static str, StreamSetting)],
    ) -> Result<StreamConfig, PlanError> {
        let mut settings = copied(json!(StreamConfig::default()).as_object().unwrap());
        settings.extend(source.as_object().unwrap().clone());
        let create = CreateStream { overrides: overrides.iter().cloned().collect(), ..CreateStream::default() };
        let filters = [Filter::parse("s.>").unwrap()];
        let plan = Plan {
            stream: "S",
            filters: &filters,
            source: &settings,
            average_size: Some(100),
            subject_growth: 0,
            create: &create,
            is_exclusive: false,
            is_shared,
            is_whole: false,
        };
        plan.config(api_level, "_INBOX")
    }

    #[test]
    fn several_sources_need_explicit_limits() {
        assert!(planned_for(true, json!({"max_msgs": -1}), &[]).is_ok());
        assert!(matches!(planned_for(true, json!({"max_msgs": 5}), &[]), Err(PlanError::SharedLimit("max_msgs"))));
        let explicit = planned_for(true, json!({"max_msgs": 5}), &[("max_msgs", StreamSetting::Number(50))]);
        assert_eq!(explicit.unwrap().max_messages, 50);
    }

    #[test]
    fn only_allowed_settings_are_copied() {
        let source = json!({"name": "X", "sealed": true, "num_replicas": 5, "sources": [{"name": "SECRET"}]});
        assert_eq!(planned(source, &[]).unwrap(), planned(json!({}), &[]).unwrap());
        assert!(matches!(planned(json!({"max_msgs": "many"}), &[]), Err(PlanError::Invalid(_))));
    }

    #[test]
    fn copied_limits_get_headroom_and_overrides_are_exact() {
        let source = json!({"max_bytes": 1000, "max_msg_size": 100, "duplicate_window": 900});
        let config = planned(source.clone(), &[]).unwrap();
        assert_eq!((config.max_bytes, config.max_message_size), (1000 + 31 * 300, 1124));
        let config = planned(source, &["max_bytes", "max_age"].map(|name| (name, StreamSetting::Number(500)))).unwrap();
        assert_eq!((config.max_bytes, config.duplicate_window.as_nanos()), (500, 500));
    }

    #[test]
    fn max_bytes_holds_the_most_messages_that_fit_the_source() {
        let max_bytes = |source| planned(source, &[]).unwrap().max_bytes;
        assert_eq!(max_bytes(json!({"max_bytes": 1900, "storage": "memory"})), 1900 + 100 * 300);
        assert_eq!(max_bytes(json!({"max_bytes": 1900, "max_msgs": 5})), 1900 + 5 * 300);
        assert_eq!(max_bytes(json!({"max_bytes": i64::MAX})), i64::MAX);
    }

    #[test]
    fn a_queue_at_either_end_rejects_when_full_unless_overridden() {
        let text = |value: &str| StreamSetting::Text(value.into());
        for (retention, overrides, rejects) in [
            ("limits", vec![], false),
            ("workqueue", vec![], true),
            ("limits", vec![("retention", text("workqueue"))], true),
            ("interest", vec![("retention", text("limits"))], true),
            ("workqueue", vec![("discard", text("old"))], false),
        ] {
            let config = planned(json!({"retention": retention, "max_msgs_per_subject": 1}), &overrides).unwrap();
            assert_eq!(config.discard == DiscardPolicy::New, rejects, "{retention} {overrides:?}");
            assert_eq!(config.discard_new_per_subject, rejects, "{retention} {overrides:?}");
        }
    }

    #[test]
    fn publish_features_are_copied_where_the_stream_can_have_them() {
        let source = json!({"allow_atomic": true, "allow_batched": true, "allow_msg_schedules": true, "allow_rollup_hdrs": true});
        for (api_level, overrides, expected) in [
            (4, vec![], [true, true, true]),
            (2, vec![], [true, false, true]),
            (1, vec![], [false, false, false]),
            (4, vec![("allow_batched", StreamSetting::Flag(false))], [true, false, true]),
            (4, vec![("discard", StreamSetting::Text("new".into()))], [true, true, false]),
            (4, vec![("allow_rollup_hdrs", StreamSetting::Flag(false))], [true, true, false]),
        ] {
            let config = planned_at(api_level, false, source.clone(), &overrides).unwrap();
            let features = [config.allow_atomic_publish, config.allow_batch_publish, config.allow_message_schedules];
            assert_eq!(features, expected, "{api_level} {overrides:?}");
        }
        let explicit = planned(source, &[("allow_batched", StreamSetting::Flag(true))]);
        assert!(matches!(explicit, Err(PlanError::Unsupported { .. })));
    }

    #[test]
    fn interest_retention_must_be_explicit() {
        let source = json!({"retention": "interest"});
        assert!(matches!(planned(source.clone(), &[]), Err(PlanError::Interest)));
        assert!(planned(source, &[("retention", StreamSetting::Text("interest".into()))]).is_ok());
    }

    #[test]
    fn a_setting_that_the_server_lacks_is_named() {
        let source = json!({"allow_msg_ttl": true, "subject_delete_marker_ttl": 1_000_000_000});
        let error = planned(source.clone(), &[]).unwrap_err().to_string();
        assert!(error.starts_with("allow_msg_ttl needs NATS 2.11"), "{error}");
        assert!(planned(source, &[("allow_msg_ttl", StreamSetting::Flag(false))]).is_ok());
    }
}
