//! Detects an account's subject mappings, which rewrite a subject before the destination stream receives the message.
//!
//! No API reports them, so the first record of each writing connection is read back, and its subject is compared.

use rhio_core::id::LocalSeq;

use crate::sink::destination::Destination;
use crate::sink::error::SinkError;

/// The progress of the first record.
#[derive(Debug)]
pub enum MappingCheck {
    Pending,
    Sent {
        reply_id: u64,
        subject: Vec<u8>,
    },
    /// It is acknowledged, and has to be read back.
    Stored {
        reply_id: u64,
        subject: Vec<u8>,
        local: LocalSeq,
    },
    /// It was read back, or cannot be.
    Done,
}

impl MappingCheck {
    pub fn is_done(&self) -> bool {
        matches!(self, Self::Done)
    }

    /// The subject of the record being checked, for error messages.
    pub fn subject(&self) -> &[u8] {
        match self {
            Self::Sent { subject, .. } | Self::Stored { subject, .. } => subject,
            Self::Pending | Self::Done => b"a subject of the subscription",
        }
    }

    /// Until a record is stored, each one replaces its predecessor, which was rejected or dropped.
    pub fn on_sent(&mut self, reply_id: u64, subject: &[u8]) {
        if let Self::Pending | Self::Sent { .. } = self {
            *self = Self::Sent { reply_id, subject: subject.to_vec() };
        }
    }

    /// Returns whether this is the record to check. Its ack is then withheld until [`Self::read_back`] returns it.
    pub fn on_stored(&mut self, stored: u64, local: LocalSeq) -> bool {
        let Self::Sent { reply_id, subject } = self else { return false };
        let is_first = *reply_id == stored;
        if is_first {
            *self = Self::Stored { reply_id: stored, subject: std::mem::take(subject), local };
        }
        is_first
    }

    /// Compares the stored record's subject, and returns its reply id and sequence. `None` if none is waiting.
    /// Cancel-safe.
    pub async fn read_back(&mut self, destination: &Destination) -> Result<Option<(u64, LocalSeq)>, SinkError> {
        let &mut Self::Stored { reply_id, ref subject, local } = self else { return Ok(None) };
        // The check passes if the message is already gone or cannot be read.
        let stored = Box::pin(destination.message(local)).await.ok().flatten();
        let mapped = stored.and_then(|stored| stored.subject.ok()).filter(|stored| stored != subject);
        let error = mapped.map(|mapped| destination.mapped(subject, format!("'{}'", String::from_utf8_lossy(&mapped))));
        *self = Self::Done;
        error.map_or(Ok(Some((reply_id, local))), Err)
    }
}
