//! Whether what is written arrives as what it is. An account may map subjects before a stream sees them, and nothing tells
//! that but the first message.

use rhio_core::id::LocalSeq;

use super::{Sink, SinkError};
use crate::raw::js::GetRequest;
use crate::reader::single::glance;

/// What is known of that.
#[derive(Debug, Default)]
pub(super) enum Proof {
    /// Nothing was written yet.
    #[default]
    None,
    /// A first record was sent.
    Sent { mark: u64, subject: Vec<u8> },
    /// The stream has it, and is to be asked what as.
    Stored { mark: u64, subject: Vec<u8>, local: LocalSeq },
    /// It is what it was, or nothing can tell.
    Done,
}

impl Proof {
    /// A record is sent. One that was refused, or dropped, is followed by another first one.
    pub(super) fn send(&mut self, mark: u64, subject: &[u8]) {
        if let Self::None | Self::Sent { .. } = self {
            *self = Self::Sent { mark, subject: subject.to_vec() };
        }
    }

    /// The subject that was sent first, as long as that is not proven.
    pub(super) fn subject(&self) -> &[u8] {
        match self {
            Self::Sent { subject, .. } | Self::Stored { subject, .. } => subject,
            Self::None | Self::Done => b"a subject of the subscription",
        }
    }

    /// A record was stored. Returns whether the stream is to be asked what as.
    pub(super) fn store(&mut self, stored: u64, local: LocalSeq) -> bool {
        let Self::Sent { mark, subject } = self else { return false };
        let is_first = *mark == stored;
        if is_first {
            *self = Self::Stored { mark: stored, subject: std::mem::take(subject), local };
        }
        is_first
    }
}

impl Sink {
    /// Whether more than one record may be under way. The first one goes alone: if it becomes another one, so would all.
    pub fn is_proven(&self) -> bool {
        matches!(self.proof, Proof::Done)
    }

    /// Looks at the first record that was stored, and gives its answer. Cancel-safe. `None` when there is none to look at.
    pub(super) async fn prove(&mut self) -> Option<Result<(u64, LocalSeq), SinkError>> {
        let Proof::Stored { mark, subject, local } = &self.proof else { return None };
        let (mark, local) = (*mark, *local);
        // Where it is gone already, or the stream does not tell, nothing speaks against it.
        let looking = glance(&self.client, &self.name, GetRequest { seq: local.0, filter: None });
        let found = Box::pin(looking).await.ok().flatten();
        let other = found.and_then(|found| found.subject.ok()).filter(|found| found != subject);
        let refusal = other.map(|other| self.mapped(subject, format!("'{}'", String::from_utf8_lossy(&other))));
        self.proof = Proof::Done;
        Some(refusal.map_or(Ok((mark, local)), Err))
    }

    /// A record became something else.
    pub(super) fn mapped(&self, subject: &[u8], other: String) -> SinkError {
        let subject = String::from_utf8_lossy(subject).into_owned();
        SinkError::Mapped { stream: self.name.clone(), subject, other }
    }
}
