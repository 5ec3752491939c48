//! What the local stream holds of an author's messages.

use std::collections::BTreeSet;

use rhio_core::id::LocalSeq;
use rhio_core::log::record::Position;
use rhio_core::messages::headers::{self, read_source};
use rhio_core::messages::subscriber::applier::FoundRecords;
use rhio_core::subject::Filter;
use rhio_core::wire::Floor;

use super::super::leader;
use super::super::raw::js::{GetRequest, Single};
use super::super::reader::first_after;
use super::super::reader::single::glance;
use super::super::scan::{Scan, look_at};
use super::{Presence, Sink, SinkError};

/// Records that the local stream holds under other subjects than their own: see [`Sink::renamed`].
#[derive(Debug, Default)]
pub struct Renamed(BTreeSet<(u64, u64)>);

impl Renamed {
    /// Whether the record from this place of the author's stream is one of them.
    pub fn has(&self, position: Position) -> bool {
        self.0.contains(&(position.seq.0, position.time))
    }
}

impl Sink {
    /// Whether the stream still has, at `local`, a record from this life of the author's stream that is not behind
    /// `through`, as a commit says that was stored at `committed`, in nanoseconds since the Unix epoch.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn holds(
        &self,
        local: LocalSeq,
        life: &str,
        through: Position,
        committed: u64,
    ) -> Result<Presence, SinkError> {
        if local.0 == 0 {
            return Ok(Presence::Held);
        }
        if self.last().await? < local && self.confirmed_last().await? < local {
            return Ok(Presence::Lost);
        }
        if let Some(message) = look_at(&self.client, &self.stream, local.0).await? {
            let ours = mark(&message.headers).is_some_and(|(of, position)| {
                of == life.as_bytes() && self.capabilities.confirms((position, message.time), (through, committed))
            });
            return Ok(if ours { Presence::Held } else { Presence::Lost });
        }
        // Consumed, expired or deleted since is no sign that the stream forgot. But if it gave the number again, whatever
        // was stored since the commit has numbers that the commit had seen.
        if self.is_queue() {
            return Ok(Presence::Held);
        }
        let later = first_after(&self.client, &self.stream, committed).await?;
        Ok(if later.is_some_and(|seq| seq <= local.0) { Presence::Lost } else { Presence::Held })
    }

    async fn confirmed_last(&self) -> Result<LocalSeq, SinkError> {
        Box::pin(leader::confirmed_last(&self.stream)).await.map(LocalSeq).map_err(|error| self.failed(error))
    }

    /// The records from this life of the author's stream behind `after`, in the local stream's order, but for those that
    /// these floors hold; and where the author's stream had the first of them.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn find(
        &self,
        filters: (&Filter, &Filter),
        life: &str,
        after: LocalSeq,
        floors: &[Floor],
    ) -> Result<(FoundRecords, Option<Position>), SinkError> {
        let (mut found, mut first) = (FoundRecords::default(), None);
        if self.last().await? <= after {
            return Ok((found, first));
        }
        let (asked, covered) = filters;
        if self.is_queue() {
            return self.find_one_by_one(filters, life, after, floors).await;
        }
        let mut scan = match Scan::open(&self.client, &self.stream, asked.as_str(), after.0 + 1, true).await {
            Err(error) if error.lacks_consumers() => return self.find_one_by_one(filters, life, after, floors).await,
            scan => scan?,
        };
        while let Some(message) = scan.next().await? {
            if let Some((of, position)) = mark(&message.headers)
                && of == life.as_bytes()
                && covered.matches(&message.subject)
                && !floors.iter().any(|floor| floor.holds(position, &message.subject))
            {
                found.push_stored(&message.subject, &message.headers, position, LocalSeq(message.seq));
                first = first.or(Some(position));
            }
        }
        Ok((self.keeping(found), first))
    }

    /// The records from this life of the author's stream behind `after` whose subjects the stream does not capture: it got a
    /// `subject_transform` while they were written. They stand among the `found` ones of [`Sink::find`], or right behind `after`.
    /// Nothing is known of streams that can't be read through, or that take messages from others.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn renamed(&self, life: &str, after: LocalSeq, found: usize) -> Result<Renamed, SinkError> {
        let (mut renamed, end) = (Renamed::default(), self.end_when_opened().0);
        let is_all_found = end.saturating_sub(after.0) <= found as u64;
        if is_all_found || self.capabilities.is_queue || self.stream.cached_info().config.sources.is_some() {
            return Ok(renamed);
        }
        let mut scan = match Scan::open(&self.client, &self.stream, ">", after.0 + 1, true).await {
            Err(error) if error.lacks_consumers() => return Ok(renamed),
            scan => scan?,
        };
        while let Some(message) = scan.next().await? {
            if let Some((of, position)) = mark(&message.headers)
                && of == life.as_bytes()
                && !self.subjects.iter().any(|filter| filter.matches(&message.subject))
            {
                renamed.0.insert((position.seq.0, position.time));
            }
            // What others have written meanwhile may be much, and is not read at every start.
            let is_others = found == 0 && renamed.0.is_empty();
            if is_others || message.seq >= end || renamed.0.len() >= FoundRecords::MAX {
                break;
            }
        }
        Ok(renamed)
    }

    /// With what the stream's limit for each subject tells of messages that are not there.
    fn keeping(&self, found: FoundRecords) -> FoundRecords {
        match usize::try_from(self.stream.cached_info().config.max_messages_per_subject) {
            Ok(most) if most > 0 => found.with_subject_limit(most),
            _ => found,
        }
    }

    /// A work queue refuses consumers that take nothing, and any stream may have as many as it allows.
    async fn find_one_by_one(
        &self,
        (asked, covered): (&Filter, &Filter),
        life: &str,
        after: LocalSeq,
        floors: &[Floor],
    ) -> Result<(FoundRecords, Option<Position>), SinkError> {
        let is_held = |position, message: &Single| {
            let subject = message.subject.as_ref();
            subject.is_ok_and(|subject| floors.iter().any(|floor| floor.holds(position, subject)))
        };
        let (mut found, mut first, mut next) = (FoundRecords::default(), None, after.next());
        loop {
            let question = GetRequest { seq: next.0, filter: Some(asked.as_str()) };
            let Some(message) = glance(&self.client, &self.name, question).await? else {
                return Ok((self.keeping(found), first));
            };
            if let Some((of, position)) = mark(&message.headers)
                && of == life.as_bytes()
                && !is_held(position, &message)
                && self.is_covered(covered, &message).await?
            {
                let subject = message.subject.as_deref().unwrap_or_default();
                found.push_stored(subject, &message.headers, position, LocalSeq(message.seq));
                first = first.or(Some(position));
            }
            next = LocalSeq(message.seq).next();
        }
    }

    /// Whether a message has a subject under a filter. One that is no text is not told, but the server can compare it.
    async fn is_covered(&self, filter: &Filter, message: &Single) -> Result<bool, SinkError> {
        if let Ok(subject) = &message.subject {
            return Ok(filter.matches(subject));
        }
        let question = GetRequest { seq: message.seq, filter: Some(filter.as_str()) };
        let first = glance(&self.client, &self.name, question).await?;
        Ok(first.is_some_and(|first| first.seq == message.seq))
    }
}

/// Where the author's stream had a message: the life of that stream, and the place.
fn mark(block: &[u8]) -> Option<(&[u8], Position)> {
    headers::get(block, headers::SOURCE).and_then(read_source)
}
