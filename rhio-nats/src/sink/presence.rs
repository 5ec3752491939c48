//! What the local stream holds of an author's messages, and whether anything may still be on its way there.

use std::collections::BTreeSet;
use std::time::Duration;

use rhio_core::apply::FoundRecords;
use rhio_core::headers::{self, read_source};
use rhio_core::id::LocalSeq;
use rhio_core::record::Position;
use rhio_core::subject::Filter;
use rhio_core::wire::Floor;
use tokio::time::Instant;

use super::super::raw::exchange::AskError;
use super::super::raw::js::{GetRequest, Single, is_nobody};
use super::super::reader::first_after;
use super::super::reader::single::glance;
use super::super::scan::{Scan, look_at};
use super::{Presence, Sink, SinkError};

/// How long an earlier connection may take to end.
const CLAIM: Duration = Duration::from_secs(5);
/// How long one question after it may take; nobody answers.
const ASK: Duration = Duration::from_millis(50);
/// How long it may take that messages to oneself come back.
const ECHO: Duration = Duration::from_millis(500);
/// When a connection that is still there may be one that nobody reads any more.
const SUSPICIOUS: Duration = Duration::from_secs(1);
/// Bytes that are sent then to whoever reads, at once and in all. A server gives up a connection that takes nothing for ten
/// seconds, and buffers on the way take some megabytes; left alone, it is missed after minutes.
const FLOOD: (usize, usize) = (1 << 20, 8 << 20);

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
    /// Makes sure that no earlier connection can write the same messages any more, and claims them for this one. Returns
    /// whether there was an earlier connection.
    ///
    /// # Errors
    /// When there still is one, or NATS does not answer.
    pub async fn claim(&mut self, what: &str) -> Result<bool, SinkError> {
        let waited = self.outlive(what).await?;
        // Sent before anything else on this connection, so it is known before anything else arrives.
        let subject = self.claimed(what);
        self.exchange.occupy(&subject).await?;
        Ok(waited)
    }

    /// What a connection listens to that writes this.
    fn claimed(&self, what: &str) -> String {
        let hash = blake3::hash(what.as_bytes()).to_hex();
        format!("{}.rhio-writes.{}", self.client.pool.settings().inbox_prefix, &hash[..32])
    }

    /// Waits until nothing more comes from a connection that has claimed this. Returns whether there was one. What a
    /// process sent before it was killed may wait in a socket for as long as the server stands still. The server reads
    /// a connection to its end before it drops what the connection listens to, so when nobody listens to the claim,
    /// everything has been read.
    ///
    /// A connection that went silent without being closed, as when a firewall forgets it, would keep listening until the
    /// server misses it. It is sent more than it can take, so that the server closes it soon.
    ///
    /// # Errors
    /// When there still is one, or NATS does not answer.
    pub async fn outlive(&mut self, what: &str) -> Result<bool, SinkError> {
        let subject = self.claimed(what);
        let begun = Instant::now();
        let (mut waited, mut flood) = (false, FLOOD.1);
        let max = usize::try_from(self.exchange.writer.info().max_payload).unwrap_or(FLOOD.0).min(FLOOD.0);
        loop {
            let len = if begun.elapsed() > SUSPICIOUS { max.min(flood) } else { 0 };
            flood -= len;
            if !self.is_heard(&subject, len).await? {
                return Ok(waited);
            }
            waited = true;
            // Whoever listens to everything, as `nats sub '>'` does, keeps the server from saying that nobody does. The same
            // goes for a server that is far away, and says it too late.
            if self.is_heard(&self.claimed("nothing"), 0).await? && self.exchange.is_vacant(&subject, ECHO).await? {
                return Ok(waited);
            }
            if begun.elapsed() > CLAIM {
                return Err(SinkError::Occupied(self.name.clone()));
            }
            tokio::time::sleep(ASK / 5).await;
        }
    }

    /// Sends so many bytes to a subject. `false` when the server says that nobody listens.
    async fn is_heard(&mut self, subject: &str, len: usize) -> Result<bool, SinkError> {
        match self.exchange.ask(subject, vec![0; len].into(), ASK).await {
            Ok(answer) => Ok(!is_nobody(&answer)),
            Err(AskError::TimedOut(_)) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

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
        // What the stream forgot at its end is told by one request.
        if self.last().await? < local {
            return Ok(Presence::Lost);
        }
        if let Some(message) = look_at(&self.client, &self.stream, local.0).await? {
            let ours = mark(&message.headers).is_some_and(|(of, position)| {
                of == life.as_bytes() && position.seq <= through.seq && position.time <= through.time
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
            Ok(most) if most > 0 => found.keeping(most),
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
