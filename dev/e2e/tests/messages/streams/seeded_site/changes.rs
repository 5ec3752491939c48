//! What can happen to an ordinary item that makes it hard to move.

use super::plan::Kind;

#[derive(Debug, Clone, Copy)]
pub enum Change {
    /// Sets these fields.
    Update(&'static str),
    /// Sends this purge request.
    Purge(&'static str),
    DeleteMessage,
    /// Each site loses another pending message, so that their backlogs have the same length.
    DeleteAtBothSites,
    /// Deletes a key, and removes the delete marker, as `nats kv compact` does.
    Compact,
    Delete,
    Recreate,
    UpdateConsumer(&'static str),
    DeleteConsumer,
    RecreateConsumer,
    Nak,
}

pub struct Scenario {
    pub kind: Kind,
    /// The settings before the change.
    pub settings: &'static str,
    pub change: Change,
}

const fn scenario(kind: Kind, settings: &'static str, change: Change) -> Scenario {
    Scenario { kind, settings, change }
}

pub const SCENARIOS: &[Scenario] = &[
    scenario(Kind::Stream, r#"{"max_msgs": 4}"#, Change::Update(r#"{"max_msgs": -1}"#)),
    scenario(Kind::Stream, "{}", Change::Update(r#"{"max_msgs": 3}"#)),
    scenario(Kind::Stream, "{}", Change::Update(r#"{"subjects": ["SELF.a"], "description": "edited"}"#)),
    scenario(Kind::Stream, "{}", Change::Update(r#"{"sealed": true}"#)),
    scenario(Kind::Stream, "{}", Change::Purge("{}")),
    scenario(Kind::Stream, "{}", Change::Purge(r#"{"filter": "SELF.b"}"#)),
    scenario(Kind::Stream, "{}", Change::DeleteMessage),
    scenario(Kind::Stream, "{}", Change::DeleteAtBothSites),
    scenario(Kind::Stream, "{}", Change::Delete),
    scenario(Kind::Stream, "{}", Change::Recreate),
    scenario(Kind::Stream, "{}", Change::UpdateConsumer(r#"{"filter_subject": "SELF.b", "max_deliver": 7}"#)),
    scenario(Kind::Stream, "{}", Change::DeleteConsumer),
    scenario(Kind::Stream, "{}", Change::RecreateConsumer),
    scenario(Kind::Stream, "{}", Change::Nak),
    scenario(Kind::KvBucket, r#"{"max_age": 3600000000000}"#, Change::Update(r#"{"max_age": 0}"#)),
    scenario(Kind::KvBucket, "{}", Change::Purge("{}")),
    scenario(Kind::KvBucket, "{}", Change::Compact),
    scenario(Kind::KvBucket, "{}", Change::Recreate),
    scenario(Kind::ObjectStore, "{}", Change::Recreate),
];
