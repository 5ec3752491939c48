//! Compares the configurations of two streams. A setting that rhio does not know must be equal.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::settings::streams::CreateStream;
use crate::subject::Filter;

/// What a copy's `max_msg_size` has for rhio's headers, and for escaped ones.
pub const MESSAGE_HEADROOM: i32 = 1024;
const MAX_SETTINGS: usize = 128;
const MAX_WORD_LEN: usize = 64;
/// The most differences in one message.
const MAX_SHOWN: usize = 3;

/// The settings that decide which messages a stream keeps.
const RETENTION_LIMITS: [&str; 5] = ["max_age", "max_bytes", "max_msgs", "max_msgs_per_subject", "allow_msg_ttl"];
/// The settings of a stream that accepts no replicated messages.
const READ_ONLY: [&str; 2] = ["sealed", "allow_msg_counter"];
/// The settings that change what a write does, so that even a destination of the operator's design needs them.
const WRITE_EFFECTS: [&str; 4] = ["sealed", "allow_msg_counter", "no_ack", "republish"];
/// The settings that a destination does not take from a source of which it gets only some subjects.
const OF_WHOLE_STREAM: [&str; 10] = [
    "description",
    "metadata",
    "first_seq",
    "max_consumers",
    "consumer_limits",
    "persist_mode",
    "mirror",
    "mirror_direct",
    "sources",
    "subject_transform",
];
/// The settings that rhio adapts to an overridden one.
const DEPENDENTS: [(&str, &[&str]); 7] = [
    ("max_age", &["duplicate_window"]),
    ("retention", &["discard", "discard_new_per_subject", "allow_msg_schedules"]),
    ("discard", &["discard_new_per_subject", "allow_msg_schedules"]),
    ("max_msgs_per_subject", &["discard_new_per_subject"]),
    ("allow_msg_ttl", &["subject_delete_marker_ttl"]),
    ("allow_rollup_hdrs", &["allow_msg_schedules"]),
    ("deny_purge", &["allow_msg_schedules"]),
];

#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Setting {
    /// A count, bytes or nanoseconds.
    Number(i64),
    /// `true`, or a policy.
    Word(String),
    /// Stands for free text or a nested value, which can be large.
    Digest(u64),
}

/// A stream's configuration, without its name, its subjects, its defaults and what depends on the site.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamSettings {
    pub values: BTreeMap<String, Setting>,
    /// The settings that the operator has chosen for this site.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    overridden: BTreeSet<String>,
}

/// Whether a setting's name or value is safe in messages.
pub fn is_word(text: &str) -> bool {
    (1..=MAX_WORD_LEN).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Whether the operator has chosen which messages a created stream keeps.
pub fn overrides_retention(create: &CreateStream) -> bool {
    RETENTION_LIMITS.iter().any(|name| create.overrides.contains_key(name))
}

impl StreamSettings {
    pub fn new(values: BTreeMap<String, Setting>) -> Self {
        Self { values, overridden: BTreeSet::new() }
    }

    pub fn is_valid(&self) -> bool {
        let is_safe = |value: &Setting| !matches!(value, Setting::Word(word) if !is_word(word));
        self.values.len().max(self.overridden.len()) <= MAX_SETTINGS
            && self.values.iter().all(|(name, value)| is_word(name) && is_safe(value))
            && self.overridden.iter().all(|name| is_word(name))
    }

    pub fn mark_overridden(&mut self, create: &CreateStream) {
        let dependents = DEPENDENTS.iter().filter(|(name, _)| create.overrides.contains_key(name));
        let names = create.overrides.keys().chain(dependents.flat_map(|(_, dependents)| *dependents));
        self.overridden.extend(names.map(|name| (*name).to_owned()));
    }

    /// Removes what a reader of some of the stream's subjects need not know.
    pub fn restrict_to_subjects(&mut self) {
        // NATS turns deduplication off in a stream that it fills itself.
        if self.has("mirror") || self.has("sources") {
            self.overridden.insert("duplicate_window".to_owned());
        }
        self.values.retain(|name, _| !OF_WHOLE_STREAM.contains(&name.as_str()));
    }

    pub fn is_read_only(&self) -> bool {
        READ_ONLY.iter().any(|name| self.has(name))
    }

    /// Whether the operator has chosen which messages the stream keeps.
    pub fn has_own_retention(&self) -> bool {
        RETENTION_LIMITS.iter().any(|name| self.overridden.contains(*name))
    }

    pub fn has(&self, name: &str) -> bool {
        self.values.contains_key(name)
    }

    /// `None` is unlimited.
    pub fn limit(&self, name: &str) -> Option<u64> {
        match self.values.get(name)? {
            Setting::Number(number) => u64::try_from(*number).ok(),
            Setting::Word(_) | Setting::Digest(_) => None,
        }
    }
}

/// Which of two streams rhio has created from the other, and so given room for its headers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyAt {
    Here,
    Source,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Coverage {
    WholeStream,
    /// Some subjects, in a destination that takes its settings from the source.
    CreatedForSubjects,
    /// Some subjects, in a destination of the operator's design.
    Subjects,
}

pub struct Comparison<'a> {
    pub source: &'a StreamSettings,
    pub local: &'a StreamSettings,
    pub copy_at: CopyAt,
    pub coverage: Coverage,
}

impl Comparison<'_> {
    pub fn differences(&self) -> Differences {
        let names: BTreeSet<&String> = self.source.values.keys().chain(self.local.values.keys()).collect();
        let mut all = Vec::new();
        for name in names.into_iter().filter(|name| self.is_compared(name) && !self.is_allowance(name)) {
            let source = self.source.values.get(name).cloned();
            let local = self.local.values.get(name).cloned();
            if source != local {
                all.push(Difference::Setting { name: name.clone(), source, local });
            }
        }
        // Sealing changes other settings too.
        all.sort_by_key(|difference| !difference.is_one_of(&WRITE_EFFECTS));
        Differences(all)
    }

    fn is_compared(&self, name: &str) -> bool {
        let is_covered = match self.coverage {
            Coverage::WholeStream => true,
            Coverage::CreatedForSubjects => !OF_WHOLE_STREAM.contains(&name),
            Coverage::Subjects => WRITE_EFFECTS.contains(&name),
        };
        is_covered && !self.source.overridden.contains(name) && !self.local.overridden.contains(name)
    }

    /// Whether two limits differ only by the room for rhio's headers.
    fn is_allowance(&self, name: &str) -> bool {
        let Some((source, local)) = self.source.limit(name).zip(self.local.limit(name)) else { return false };
        let is_copy_larger = match self.copy_at {
            CopyAt::Here => local >= source,
            CopyAt::Source => source >= local,
            CopyAt::Unknown => true,
        };
        is_copy_larger
            && match name {
                "max_bytes" => true,
                "max_msg_size" => source.abs_diff(local) == u64::from(MESSAGE_HEADROOM.unsigned_abs()),
                _ => false,
            }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Difference {
    Setting { name: String, source: Option<Setting>, local: Option<Setting> },
    Subjects,
}

impl Difference {
    fn is_one_of(&self, names: &[&str]) -> bool {
        matches!(self, Self::Setting { name, .. } if names.contains(&name.as_str()))
    }
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self::Setting { name, source, local } = self else { return f.write_str("its subjects differ") };
        let is_duration = matches!(name.as_str(), "max_age" | "duplicate_window" | "subject_delete_marker_ttl");
        let show = |value: &Option<Setting>| match value {
            None => "unset".to_owned(),
            Some(Setting::Number(nanos)) if is_duration => format!("{:?}", Duration::from_nanos(nanos.unsigned_abs())),
            Some(Setting::Number(number)) => number.to_string(),
            Some(Setting::Word(word)) => word.clone(),
            Some(Setting::Digest(_)) => "set".to_owned(),
        };
        if show(source) == show(local) {
            return write!(f, "{name} differs");
        }
        write!(f, "{name} is {} at the source and {} here", show(source), show(local))
    }
}

/// Displays as a message with a remedy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences(Vec<Difference>);

impl Differences {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Their order counts, as it does for an application's create call.
    pub fn compare_subjects(&mut self, source: &[Filter], local: &[Filter]) {
        self.0.extend((source != local).then_some(Difference::Subjects));
    }
}

impl fmt::Display for Differences {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown: Vec<String> = self.0.iter().take(MAX_SHOWN).map(Difference::to_string).collect();
        f.write_str(&shown.join(", "))?;
        if self.0.len() > MAX_SHOWN {
            write!(f, " (and {} more)", self.0.len() - MAX_SHOWN)?;
        }
        let has = |names: &[&str]| self.0.iter().any(|difference| difference.is_one_of(names));
        f.write_str(if has(&READ_ONLY) {
            "; a copy cannot be sealed or a counter, so add the stream to 'exclude'"
        } else if has(&["republish"]) {
            "; if a stream captures the republished subjects, add this one to 'exclude', because its copy would repeat \
             them; otherwise edit the stream here to match"
        } else {
            "; edit the stream here to match, override the setting in 'create', or add the stream to 'exclude'"
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::streams::StreamSetting;

    fn settings(values: &[(&str, i64)]) -> StreamSettings {
        StreamSettings::new(values.iter().map(|(name, value)| ((*name).to_owned(), Setting::Number(*value))).collect())
    }

    fn differ(source: &StreamSettings, local: &StreamSettings, copy_at: CopyAt) -> bool {
        !Comparison { source, local, copy_at, coverage: Coverage::WholeStream }.differences().is_empty()
    }

    #[test]
    fn an_unknown_setting_must_be_equal() {
        assert!(differ(&settings(&[("later", 1)]), &settings(&[]), CopyAt::Here));
        assert!(!differ(&settings(&[("later", 1)]), &settings(&[("later", 1)]), CopyAt::Here));
    }

    #[test]
    fn only_the_copy_has_room_for_headers() {
        let original = settings(&[("max_bytes", 100), ("max_msg_size", 10)]);
        let copy = settings(&[("max_bytes", 900), ("max_msg_size", 1034)]);
        assert!(!differ(&original, &copy, CopyAt::Here) && !differ(&copy, &original, CopyAt::Source));
        assert!(differ(&copy, &original, CopyAt::Here));
        assert!(differ(&settings(&[("max_bytes", 100), ("max_msg_size", 20)]), &copy, CopyAt::Here));
        assert!(differ(&settings(&[("max_msg_size", 10)]), &copy, CopyAt::Here));
    }

    #[test]
    fn an_override_at_either_site_covers_the_settings_that_follow_from_it() {
        let original = settings(&[("duplicate_window", 120)]);
        let mut copy = settings(&[("max_age", 60), ("duplicate_window", 60)]);
        assert!(differ(&original, &copy, CopyAt::Here));
        let overrides = [("max_age", StreamSetting::Number(60))].into();
        copy.mark_overridden(&CreateStream { overrides, ..CreateStream::default() });
        assert!(!differ(&original, &copy, CopyAt::Here) && !differ(&copy, &original, CopyAt::Source));
    }
}
