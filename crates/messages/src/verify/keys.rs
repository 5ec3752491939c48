//! Finds the replicated KV keys that have a value here and no message at the source, as after a missed delete.
//! `rhio verify` reports them, and `rhio resync --prune` removes them. A [`Source`] queries the publishing node.

use anyhow::Result;
use rhio_core::headers::markers::is_tombstone;
use rhio_core::subject::Filter;
use rhio_messages_proto::verify::content::is_versioned;
use rhio_nats::read::ScannedMessage;

use super::source::Source;
use crate::provenance::source_position;
use crate::subscriber::superseded::literal_filter;

/// A replicated value of a key.
pub struct Revision {
    /// The local subject. It has no wildcard.
    pub key: Filter,
    pub local_seq: u64,
    pub source_seq: u64,
    source_key: String,
}

/// Whether a key's last message in the destination has this sequence.
pub async fn is_current(source: &Source<'_>, key: &Filter, seq: u64) -> Result<bool> {
    let last = source.cx.client.last_stored(&source.subscription.stream, key.as_str()).await?;
    Ok(last.is_some_and(|last| last.seq == seq))
}

impl Revision {
    /// `None` unless the message is a KV value or an object's metadata that came from `source`.
    pub fn of(source: &Source<'_>, message: &ScannedMessage) -> Option<Self> {
        let source_key = source.subscription.subjects.to_source(&message.subject)?;
        let is_value = is_versioned(&source_key) && is_versioned(&message.subject) && !is_tombstone(&message.headers);
        if !is_value || !source.owns_value(message) {
            return None;
        }
        Some(Self {
            key: literal_filter(&message.subject)?,
            local_seq: message.seq,
            source_seq: source_position(message).seq.0,
            source_key: literal_filter(&source_key)?.as_str().to_owned(),
        })
    }
}

/// The revisions whose key the source lacks. They were read before the query, so none is newer than its response.
pub async fn absent(source: &Source<'_>, revisions: Vec<Revision>) -> Result<Vec<Revision>> {
    let subjects = revisions.iter().map(|revision| revision.source_key.clone()).collect();
    let responses = source.has_keys(subjects).await?;
    let absent = revisions.into_iter().zip(responses).filter(|(_, is_present)| !is_present);
    Ok(absent.map(|(revision, _)| revision).collect())
}
