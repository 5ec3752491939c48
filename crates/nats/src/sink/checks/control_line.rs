//! Keeps records with long subjects within the server's `max_control_line`.
//!
//! A publish's control line holds its subject, its reply subject and two sizes. A server closes a connection whose line is
//! too long, and does not announce the limit, so lengths are probed on a pooled connection. Where the usual reply subject
//! does not fit, a shorter one is subscribed to for that record.

use std::collections::BTreeSet;

use rhio_core::headers::Stamp;
use rhio_core::jetstream::outgoing::Outgoing;

use crate::connection::raw::exchange::Exchange;
use crate::sink::destination::{Destination, MAX_CONDITION_LEN};
use crate::sink::error::SinkError;

/// Subjects up to this length are assumed to fit, because the `CONNECT` line is about as long.
pub const SHORT_SUBJECT_LEN: usize = 256;
/// Upper bound on the bytes of a usual line besides its subject and the inbox prefix.
const USUAL_OVERHEAD: usize = 64;
/// Random characters after the inbox prefix in a short reply subject.
const SHORT_REPLY_TOKEN_LEN: usize = 6;

/// The known bounds on the server's limit, in bytes.
#[derive(Debug, Default)]
pub struct ControlLines {
    longest_accepted: usize,
    shortest_rejected: Option<usize>,
    /// The reply ids that have a short reply subject.
    short_replies: BTreeSet<u64>,
}

impl ControlLines {
    /// Tests the line lengths that these records need, unless the known bounds decide them.
    pub async fn probe(
        &mut self,
        destination: &Destination,
        stamp: &Stamp,
        records: &[Outgoing],
    ) -> Result<(), SinkError> {
        for record in records {
            let subject = &record.parts.subject;
            if subject.len() > SHORT_SUBJECT_LEN
                && !self.probe_len(destination, usual_len(destination, subject)).await?
            {
                self.probe_len(destination, shortest_len(destination, stamp, record)).await?;
            }
        }
        Ok(())
    }

    /// The length of a record's shortest line, if the server is known to reject it.
    pub fn oversized(&self, destination: &Destination, stamp: &Stamp, record: &Outgoing) -> Option<usize> {
        if !self.needs_short_reply(destination, &record.parts.subject) {
            return None;
        }
        Some(shortest_len(destination, stamp, record)).filter(|len| self.is_rejected(*len))
    }

    /// The reply subject for a message with this subject and reply id.
    pub async fn reply_subject(
        &mut self,
        destination: &Destination,
        exchange: &Exchange,
        subject: &[u8],
        reply_id: u64,
    ) -> Result<String, SinkError> {
        if !self.needs_short_reply(destination, subject) {
            return Ok(exchange.reply_subject(reply_id));
        }
        let token: String = std::iter::repeat_with(fastrand::alphanumeric).take(SHORT_REPLY_TOKEN_LEN).collect();
        let reply = format!("{}.{token}", destination.client.inbox_prefix());
        Box::pin(exchange.subscribe_reply(&reply, reply_id)).await?;
        self.short_replies.insert(reply_id);
        Ok(reply)
    }

    /// Unsubscribes from a reply id's short reply subject, if it has one.
    pub fn release_reply_subject(&mut self, exchange: &Exchange, reply_id: u64) {
        if self.short_replies.remove(&reply_id) {
            exchange.unsubscribe_reply(reply_id);
        }
    }

    /// Returns whether the server accepts a line of `len` bytes.
    async fn probe_len(&mut self, destination: &Destination, len: usize) -> Result<bool, SinkError> {
        if len > self.longest_accepted && !self.is_rejected(len) {
            let pooled = Box::pin(destination.client.pool.checkout()).await?;
            if pooled.writer.accepts_control_line(len).await? {
                self.longest_accepted = len;
            } else {
                self.shortest_rejected = Some(len);
            }
        }
        Ok(!self.is_rejected(len))
    }

    fn is_rejected(&self, len: usize) -> bool {
        self.shortest_rejected.is_some_and(|rejected| len >= rejected)
    }

    fn needs_short_reply(&self, destination: &Destination, subject: &[u8]) -> bool {
        subject.len() > SHORT_SUBJECT_LEN && self.is_rejected(usual_len(destination, subject))
    }
}

/// Upper bound on the line's length with the usual reply subject.
fn usual_len(destination: &Destination, subject: &[u8]) -> usize {
    destination.publish_subject(subject).len() + destination.client.inbox_prefix().len() + USUAL_OVERHEAD
}

/// Upper bound on the line's length with a short reply subject.
fn shortest_len(destination: &Destination, stamp: &Stamp, record: &Outgoing) -> usize {
    // The headers are measured without a write condition, such as an expected sequence, and the longest one is added.
    let headers = destination.headers_len(stamp, record, None) + MAX_CONDITION_LEN;
    let total = headers + record.parts.payload.len();
    let rest = format!(" {}. {headers} {total}", destination.client.inbox_prefix());
    destination.publish_subject(&record.parts.subject).len() + SHORT_REPLY_TOKEN_LEN + rest.len()
}
