//! Confines purges, and the reads that decide them, to the subjects that are subscribed from one author.

use std::ops::ControlFlow;

use rhio_core::id::LocalSeq;
use rhio_core::subject::Filter;
use rhio_nats::client::Client;
use rhio_nats::reader::Scanned;
use rhio_nats::scan::Scan;
use rhio_nats::sink::{Remover, SinkError, can_be_asked_for};

/// Purges single subjects of one stream, within a scope.
#[derive(Clone)]
pub struct Purger {
    client: Client,
    remover: Remover,
    stream: String,
    scope: Filter,
}

/// The filter for one subject in scope. To a purge, a wildcard in the subject would stand for other subjects.
fn literal(scope: &Filter, subject: &str) -> Option<Filter> {
    Filter::parse(subject).ok().filter(|_| can_be_asked_for(subject.as_bytes()) && scope.matches(subject))
}

impl Purger {
    pub fn new(client: Client, remover: Remover, stream: String, scope: Filter) -> Self {
        Self { client, remover, stream, scope }
    }

    /// Whether it may purge this subject.
    pub fn covers(&self, subject: &str) -> bool {
        literal(&self.scope, subject).is_some()
    }

    fn within(&self, filter: &str) -> Option<Filter> {
        self.scope.intersection(&Filter::parse(filter).ok()?)
    }

    /// Removes the messages of one subject: all, or those up to and including `through`. Does nothing for a subject that it does
    /// not [cover](Self::covers).
    pub async fn purge(&self, subject: &str, through: Option<LocalSeq>) -> Result<(), SinkError> {
        let Some(subject) = literal(&self.scope, subject) else { return Ok(()) };
        self.remover.purge(&subject, through).await
    }

    /// The subjects under `filter` that it covers and that have messages; about `limit` at most.
    pub async fn subjects(&self, filter: &str, limit: usize) -> Result<Vec<String>, SinkError> {
        let Some(filter) = self.within(filter) else { return Ok(Vec::new()) };
        let mut subjects = self.client.stored_subjects(&self.stream, &filter, limit).await?;
        subjects.retain(|subject| self.covers(subject));
        Ok(subjects)
    }

    pub async fn last(&self, subject: &str) -> Result<Option<Scanned>, SinkError> {
        self.client.last_stored(&self.stream, subject).await
    }

    /// Visits the messages in scope and under `filter` from sequence number `from` on, with one request for each.
    pub async fn walk(
        &self,
        filter: &str,
        mut from: u64,
        mut visit: impl FnMut(Scanned) -> ControlFlow<()>,
    ) -> Result<(), SinkError> {
        let Some(filter) = self.within(filter) else { return Ok(()) };
        while let Some(message) = self.client.next_stored(&self.stream, &filter, from).await? {
            from = message.seq + 1;
            if visit(message).is_break() {
                break;
            }
        }
        Ok(())
    }

    /// Visits all messages in scope and under `filter`, through a consumer if the stream allows one more.
    pub async fn scan(&self, filter: &str, mut visit: impl FnMut(Scanned) -> ControlFlow<()>) -> Result<(), SinkError> {
        let Some(within) = self.within(filter) else { return Ok(()) };
        let mut scan = match Scan::named(&self.client, &self.stream, within.as_str(), 1, false).await {
            Err(error) if error.lacks_consumers() => return self.walk(filter, 1, visit).await,
            scan => scan?,
        };
        while let Some(message) = scan.next().await? {
            if visit(message).is_break() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_subjects_in_scope_are_purged() {
        let scope = Filter::parse("s.*").unwrap();
        assert!(literal(&scope, "s.x").is_some());
        for subject in ["", "s.", "s.*", "s.>", ">", "s.x.y", "t.x", "s.x y"] {
            assert_eq!(literal(&scope, subject), None, "{subject:?}");
        }
    }
}
