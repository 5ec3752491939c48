//! Compares a new status with the stored one: timestamps, how soon to write it, and its Event.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::api::{Condition, ConditionStatus, EntryStatus, ReplicationStatus, ServiceStatus, State, Summary};
use crate::plan::Problem;

/// The condition that `kubectl wait` uses.
pub const READY: &str = "Ready";

/// Least time between writes that change only the lag.
const LAG_INTERVAL: Duration = Duration::from_secs(10);
/// Least time between writes that only reword a message. A persistent error can read differently on each retry.
const MESSAGE_INTERVAL: Duration = Duration::from_secs(300);

/// A condition without its timestamps.
pub(super) fn condition(kind: &str, holds: Option<bool>, why: &Problem, generation: i64) -> Condition {
    Condition {
        kind: kind.into(),
        status: match holds {
            Some(true) => ConditionStatus::True,
            Some(false) => ConditionStatus::False,
            None => ConditionStatus::Unknown,
        },
        reason: Some(why.reason.clone()),
        message: Some(why.message.clone()),
        observed_generation: Some(generation),
        last_transition_time: None,
        last_update_time: None,
    }
}

/// The status of any kind.
pub trait Status: Clone + Default + PartialEq + Serialize + DeserializeOwned {
    /// The common fields.
    fn summary(&self) -> &Summary;
    /// The common fields, the entries, and any further message.
    fn parts(&mut self) -> (&mut Summary, Vec<&mut EntryStatus>, Option<&mut String>);
}

impl Status for ReplicationStatus {
    fn summary(&self) -> &Summary {
        &self.summary
    }

    fn parts(&mut self) -> (&mut Summary, Vec<&mut EntryStatus>, Option<&mut String>) {
        (&mut self.summary, self.subjects.iter_mut().chain(&mut self.buckets).flatten().collect(), None)
    }
}

impl Status for ServiceStatus {
    fn summary(&self) -> &Summary {
        &self.summary
    }

    fn parts(&mut self) -> (&mut Summary, Vec<&mut EntryStatus>, Option<&mut String>) {
        let Some(health) = &mut self.status else { return (&mut self.summary, Vec::new(), None) };
        let lists = [&mut health.streams, &mut health.stores].into_iter();
        let entries = lists.flat_map(|lists| lists.published.iter_mut().chain(&mut lists.subscribed));
        (&mut self.summary, entries.collect(), health.msg.as_mut())
    }
}

/// Sets the timestamps of `new`. What has not changed keeps those of `old`, so an idle status stays equal.
pub fn stamp<S: Status>(mut new: S, old: &S, now: Timestamp) -> S {
    let mut old = old.clone();
    let (old_summary, old_entries, _) = old.parts();
    let (summary, entries, _) = new.parts();
    let time = Some(now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string());
    for condition in &mut summary.conditions {
        let before = old_summary.condition(&condition.kind).filter(|before| before.status == condition.status);
        condition.last_transition_time = before.and_then(|before| before.last_transition_time.clone()).or(time.clone());
        condition.last_update_time = before.and_then(|before| before.last_update_time.clone());
        if before != Some(condition) {
            condition.last_update_time.clone_from(&time);
        }
    }
    let mut times = HashMap::new();
    for entry in old_entries {
        let time = entry.last_check_time.take();
        times.insert(&*entry, time);
    }
    for entry in entries {
        entry.last_check_time = times.get(&*entry).copied().flatten().or(Some(now.as_millisecond()));
    }
    new
}

/// How long after the last write `new` may be written; `None` if it equals `old`.
pub fn write_interval<S: Status>(new: &S, old: &S) -> Option<Duration> {
    let essentials = |status: &S| {
        let mut status = status.clone();
        let (summary, entries, message) = status.parts();
        summary.lag = None;
        for condition in &mut summary.conditions {
            (condition.message, condition.last_update_time) = (None, None);
        }
        for entry in entries {
            (entry.last_error, entry.last_check_time) = (None, None);
        }
        message.into_iter().for_each(String::clear);
        status
    };
    if new == old {
        None
    } else if essentials(new) != essentials(old) {
        Some(Duration::ZERO)
    } else if new.summary().lag != old.summary().lag {
        Some(LAG_INTERVAL)
    } else if matches!(new.summary().state, Some(State::Invalid | State::Pending)) {
        // Here the message guides someone who is fixing a Secret or waiting for a pod.
        Some(LAG_INTERVAL)
    } else {
        Some(MESSAGE_INTERVAL)
    }
}

/// An Event about a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Notice {
    /// A Warning, or else Normal.
    pub is_warning: bool,
    /// Its reason and note.
    pub why: Problem,
}

/// A Warning for each new problem, and a Normal Event when a resource has recovered.
pub fn notice(new: &Summary, old: &Summary) -> Option<Notice> {
    let is_bad = |summary: &Summary| matches!(summary.state, Some(State::Invalid | State::Waiting | State::Degraded));
    let ready = new.condition(READY)?;
    let is_same = old.condition(READY).is_some_and(|before| before.reason == ready.reason)
        && old.observed_generation == new.observed_generation;
    let has_recovered = is_bad(old) && ready.status == ConditionStatus::True;
    let why = Problem::new(ready.reason.clone()?, ready.message.clone()?);
    (!is_same && (is_bad(new) || has_recovered)).then(|| Notice { is_warning: is_bad(new), why })
}
