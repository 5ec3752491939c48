//! A generated site and its history, as data.

use serde_json::Value;

/// The last token of a stream's subjects, the keys of a KV bucket, and the names in an object store.
pub const KEYS: [&str; 3] = ["a", "b", "c"];

#[derive(Debug)]
pub struct Plan {
    pub items: Vec<Item>,
    pub events: Vec<Event>,
    pub outage: Outage,
    pub standby: Standby,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Standby {
    Copies,
    Mirrors,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Kind {
    Stream,
    KvBucket,
    ObjectStore,
}

/// The standby catches up after each phase.
#[derive(Debug, Clone, Copy, PartialEq, PartialOrd)]
pub enum Phase {
    Setup,
    Online,
    Outage,
}

pub const PHASES: [Phase; 3] = [Phase::Setup, Phase::Online, Phase::Outage];

/// The state of the standby's rhio during [`Phase::Outage`].
#[derive(Debug, Clone, Copy)]
pub enum Outage {
    None,
    Stopped,
    Paused,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Class {
    /// It must move.
    Ordinary,
    /// From this phase on, its settings or its history allow a refusal.
    UnusualFrom(Phase),
}

impl Class {
    pub fn is_ordinary_after(self, phase: Phase) -> bool {
        !matches!(self, Self::UnusualFrom(first) if first <= phase)
    }
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fate {
    Used,
    /// The history deletes it.
    Deleted,
    /// A refusal has named it, and the operator has excluded or deleted it.
    Refused,
}

/// A stream, KV bucket or object store.
#[derive(Debug)]
pub struct Item {
    /// A word that occurs only in this item's name and subjects.
    pub id: String,
    pub kind: Kind,
    pub class: Class,
    pub fate: Fate,
    /// What the application declares at the end of the history.
    pub config: Value,
    pub consumers: Vec<Consumer>,
    /// The index of the item into which NATS copies this one's messages.
    pub feeds: Option<usize>,
}

impl Item {
    pub fn stream(&self) -> &str {
        self.config["name"].as_str().unwrap()
    }

    pub fn has_subjects(&self) -> bool {
        self.config["subjects"].as_array().is_some_and(|subjects| !subjects.is_empty())
    }

    pub fn used_consumers(&self) -> impl Iterator<Item = &Consumer> {
        self.consumers.iter().filter(|consumer| consumer.fate == Fate::Used)
    }
}

/// A durable consumer.
#[derive(Debug)]
pub struct Consumer {
    pub name: String,
    pub class: Class,
    pub fate: Fate,
    pub config: Value,
}

#[derive(Debug)]
pub struct Event {
    pub phase: Phase,
    /// An index into [`Plan::items`].
    pub item: usize,
    pub step: Step,
}

#[derive(Debug)]
pub enum Step {
    Create(Value),
    Update(Value),
    Delete,
    /// The body of the purge request.
    Purge(Value),
    DeleteSecondLastMessage,
    /// The only step that happens at the standby.
    DeleteLastMessageOfCopy,
    Write {
        key: &'static str,
        number: u64,
    },
    DeleteKey(&'static str),
    PurgeKey(&'static str),
    DeclareConsumer(Value),
    DeleteConsumer(String),
    Consume {
        consumer: String,
        count: usize,
    },
    /// Rejects the consumer's next message, which then awaits its redelivery.
    Nak(String),
}

impl Plan {
    /// The stream that must receive what is written to this item, unless the application has given it up.
    pub fn fed_by(&self, item: &Item) -> Option<&Item> {
        item.feeds.map(|index| &self.items[index]).filter(|fed| fed.fate == Fate::Used)
    }

    /// An item's settings and history, for a failure message.
    pub fn describe(&self, item: usize) -> String {
        let describe = |event: &Event| match &event.step {
            Step::Create(config) => format!("create {config}"),
            Step::Update(config) => format!("update {config}"),
            Step::Purge(request) => format!("purge {request}"),
            Step::DeclareConsumer(config) => format!("consumer {config}"),
            Step::Write { key, number } => format!("{key}={number}"),
            Step::Consume { consumer, count } => format!("{consumer} takes {count}"),
            other => format!("{other:?}"),
        };
        let line = |phase: Phase| {
            let events = self.events.iter().filter(|event| event.item == item && event.phase == phase);
            format!("  {phase:?}: {}", events.map(describe).collect::<Vec<_>>().join("; "))
        };
        PHASES.map(line).join("\n")
    }
}
