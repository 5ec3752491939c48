//! Purges subjects of a destination stream, to replicate deletes in KV buckets and object stores.
//!
//! A peer's messages decide what is purged. So every purge, and every read that decides one, is confined to the
//! subjects that are subscribed from that peer.

use std::ops::ControlFlow;

use rhio_core::id::LocalSeq;
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::read::ScannedMessage;
use rhio_nats::read::range::{BinarySubjects, Range, RangeReader};
use rhio_nats::sink::{Remover, SinkError, is_queryable};

#[derive(Clone)]
pub struct Purger {
    client: Client,
    remover: Remover,
    stream: String,
    scope: Filter,
}

/// The filter for one subject in scope. To a purge, a wildcard in the subject would stand for other subjects.
fn literal_filter(scope: &Filter, subject: &str) -> Option<Filter> {
    Filter::parse(subject).ok().filter(|_| is_queryable(subject.as_bytes()) && scope.matches(subject))
}

impl Purger {
    pub fn new(client: Client, remover: Remover, stream: String, scope: Filter) -> Self {
        Self { client, remover, stream, scope }
    }

    /// Whether it may purge this subject.
    pub fn covers(&self, subject: &str) -> bool {
        literal_filter(&self.scope, subject).is_some()
    }

    fn within(&self, filter: &str) -> Option<Filter> {
        self.scope.intersection(&Filter::parse(filter).ok()?)
    }

    /// Removes the messages of one subject: all, or those up to and including `through`. Does nothing for a subject that it does
    /// not [cover](Self::covers).
    pub async fn purge(&self, subject: &str, through: Option<LocalSeq>) -> Result<(), SinkError> {
        let Some(subject) = literal_filter(&self.scope, subject) else { return Ok(()) };
        self.remover.purge(&subject, through).await
    }

    /// The subjects under `filter` that it covers and that have messages; about `limit` at most.
    pub async fn subjects(&self, filter: &str, limit: usize) -> Result<Vec<String>, SinkError> {
        let Some(filter) = self.within(filter) else { return Ok(Vec::new()) };
        let mut subjects = self.client.stored_subjects(&self.stream, &filter, limit).await?;
        subjects.retain(|subject| self.covers(subject));
        Ok(subjects)
    }

    pub async fn last(&self, subject: &str) -> Result<Option<ScannedMessage>, SinkError> {
        self.client.last_stored(&self.stream, subject).await
    }

    /// Visits the messages in scope and under `filter` from sequence `from` on, with one request for each.
    pub async fn walk(
        &self,
        filter: &str,
        from: u64,
        visit: impl FnMut(ScannedMessage) -> ControlFlow<()>,
    ) -> Result<(), SinkError> {
        let Some(range) = self.range(filter, from) else { return Ok(()) };
        visit_all(RangeReader::singly(&self.client, &self.stream, range), visit).await
    }

    /// Visits all messages in scope and under `filter`, through a consumer if the stream allows one more.
    pub async fn scan(
        &self,
        filter: &str,
        visit: impl FnMut(ScannedMessage) -> ControlFlow<()>,
    ) -> Result<(), SinkError> {
        let Some(range) = self.range(filter, 1) else { return Ok(()) };
        visit_all(RangeReader::named(&self.client, &self.stream, range).await?, visit).await
    }

    fn range(&self, filter: &str, from: u64) -> Option<Range> {
        // `Empty`: a message that is read singly, and whose subject is not UTF-8, is visited with an empty subject.
        Some(Range::new(self.within(filter)?.as_str(), from..=u64::MAX, BinarySubjects::Empty))
    }
}

async fn visit_all(
    mut reader: RangeReader,
    mut visit: impl FnMut(ScannedMessage) -> ControlFlow<()>,
) -> Result<(), SinkError> {
    while let Some(message) = reader.next().await?
        && visit(message).is_continue()
    {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_subjects_in_scope_are_purged() {
        let scope = Filter::parse("s.*").unwrap();
        assert!(literal_filter(&scope, "s.x").is_some());
        for subject in ["", "s.", "s.*", "s.>", ">", "s.x.y", "t.x", "s.x y"] {
            assert_eq!(literal_filter(&scope, subject), None, "{subject:?}");
        }
    }
}
