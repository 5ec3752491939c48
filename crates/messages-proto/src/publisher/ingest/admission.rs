//! Decides whether a message of the source stream is signed, passed over or rejected.

use rhio_core::headers::{Stamp, TtlPolicy};
use rhio_core::log::manifest::MAX_RECORDS;
use rhio_core::log::record::{CanonicalRecord, Position, RecordError};
use rhio_core::signed::{Inadmissible, Signatures};
use thiserror::Error;

/// A message's classification, including any evidence that had to be read from the stream.
#[derive(Debug)]
pub enum MessageClass {
    /// An application's message.
    Record {
        record: CanonicalRecord,
        /// It carries an application's signature, which may be wrong.
        is_signed: bool,
    },
    /// Not this node's to publish: a replicated message, a schedule, or a value that a failback has replaced.
    Foreign,
    /// An application's message with the headers of a replicated one.
    CopiedHeaders,
    /// It has no canonical form.
    Malformed(RecordError),
}

/// Why an application's message is not replicated.
#[derive(Debug, Error)]
pub enum Rejection {
    #[error(transparent)]
    Malformed(RecordError),
    #[error(transparent)]
    Signature(#[from] Inadmissible),
    #[error(
        "it has an X-Rhio-PublicKey header that rhio did not add; applications must remove X-Rhio-* headers before \
         republishing a received message"
    )]
    CopiedHeaders,
    #[error("it exceeds the NATS header size limit once rhio's headers are added; republish it with smaller headers")]
    HeaderLimit,
    #[error("it was delivered after later messages were signed; it stays in the queue, so republish it")]
    Skipped,
}

impl MessageClass {
    /// The record to sign; `None` for a message that is passed over. `stamp` is as long as the headers that subscribers add.
    pub(super) fn admit(
        self,
        position: Position,
        signatures: Signatures,
        stamp: &Stamp,
    ) -> Result<Option<CanonicalRecord>, Rejection> {
        match self {
            Self::Foreign => Ok(None),
            Self::CopiedHeaders => Err(Rejection::CopiedHeaders),
            Self::Malformed(error) => Err(Rejection::Malformed(error)),
            Self::Record { record, is_signed } => {
                signatures.admit(&record, is_signed)?;
                // No subscriber could store it, and a queue would lose it.
                let fits = stamp.fits(record.headers(), MAX_RECORDS - 1, position, TtlPolicy::None);
                if fits { Ok(Some(record)) } else { Err(Rejection::HeaderLimit) }
            }
        }
    }
}
