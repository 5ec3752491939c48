//! Long subjects. A message's subject stands in one line with the subject for its answer and two sizes, and a server ends a
//! connection whose line is longer than its `max_control_line`. It does not say what that is, so lengths are tried on another
//! connection. Where the usual subject for answers has no room, a brief one is taken.

use std::collections::BTreeSet;

use rhio_core::messages::headers::Stamp;
use rhio_core::messages::subscriber::applier::Outgoing;

use super::{MAX_CONDITION, Sink, SinkError};

/// A subject of up to so many bytes is taken to fit: a login is about as long.
pub(super) const SHORT: usize = 256;
/// Bytes of a usual line beside its subject and the prefix of inboxes, at most.
const USUAL: usize = 64;
/// Letters and digits behind that prefix in a brief subject for one answer.
const BRIEF: usize = 6;

/// What is known of the lines that the server takes, in bytes.
#[derive(Debug, Default)]
pub(super) struct Lines {
    longest_taken: usize,
    shortest_refused: Option<usize>,
    /// Marks that have a brief subject.
    brief: BTreeSet<u64>,
}

impl Sink {
    /// Finds out whether the server takes the lines of these records. To be done before they are judged or sent.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn try_lines(&mut self, stamp: &Stamp, records: &[Outgoing]) -> Result<(), SinkError> {
        for record in records {
            let subject = &record.parts.subject;
            if subject.len() > SHORT && !self.takes_line(self.usual_line(subject)).await? {
                self.takes_line(self.brief_line(stamp, record)).await?;
            }
        }
        Ok(())
    }

    /// How many bytes the shortest line for a record has, if the server does not take that.
    pub fn long_line(&self, stamp: &Stamp, record: &Outgoing) -> Option<usize> {
        if !self.is_tight(&record.parts.subject) {
            return None;
        }
        Some(self.brief_line(stamp, record)).filter(|len| self.refuses_line(*len))
    }

    /// Where the answer with this mark is to come to, for a message with this subject.
    pub(super) async fn reply(&mut self, subject: &[u8], mark: u64) -> Result<String, SinkError> {
        if !self.is_tight(subject) {
            return Ok(self.exchange.answer_subject(mark));
        }
        let unique: String = std::iter::repeat_with(fastrand::alphanumeric).take(BRIEF).collect();
        let reply = format!("{}.{unique}", self.client.pool.settings().inbox_prefix);
        Box::pin(self.exchange.expect_answer(&reply, mark)).await?;
        self.lines.brief.insert(mark);
        Ok(reply)
    }

    /// No more answers with this mark are needed.
    pub(super) fn end_reply(&mut self, mark: u64) {
        if self.lines.brief.remove(&mark) {
            self.exchange.forget_answer(mark);
        }
    }

    async fn takes_line(&mut self, len: usize) -> Result<bool, SinkError> {
        if len > self.lines.longest_taken && !self.refuses_line(len) {
            let mut lent = Box::pin(self.client.pool.lend()).await?;
            if lent.exchange()?.writer.takes_line(len).await? {
                self.lines.longest_taken = len;
            } else {
                self.lines.shortest_refused = Some(len);
            }
        }
        Ok(!self.refuses_line(len))
    }

    fn refuses_line(&self, len: usize) -> bool {
        self.lines.shortest_refused.is_some_and(|refused| len >= refused)
    }

    /// Whether the usual subject for answers may have no room beside this one.
    fn is_tight(&self, subject: &[u8]) -> bool {
        subject.len() > SHORT && self.refuses_line(self.usual_line(subject))
    }

    fn usual_line(&self, subject: &[u8]) -> usize {
        self.wire(subject).len() + self.client.pool.settings().inbox_prefix.len() + USUAL
    }

    fn brief_line(&self, stamp: &Stamp, record: &Outgoing) -> usize {
        let mut block = Vec::new();
        stamp.put(&mut block, &record.parts.headers, record.index, record.position, self.lifetimes());
        let headers = block.len() + MAX_CONDITION;
        let (prefix, all) = (&self.client.pool.settings().inbox_prefix, headers + record.parts.payload.len());
        self.wire(&record.parts.subject).len() + BRIEF + format!(" {prefix}. {headers} {all}").len()
    }
}
