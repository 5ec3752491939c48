//! Establishes what a destination stream already has before replication resumes, so that no message is written twice or
//! skipped. [`checkpoint`] finds the position to resume from, [`identity`] recognises a restored stream, [`retry`]
//! keeps what a failed attempt has learnt, and [`refusal`] delays the next one. The other modules do the IO for the core's
//! decisions on which messages are not written: those that are stored already, and those before the subscription's `start`.

pub mod checkpoint;
pub(crate) mod dedup;
pub(crate) mod early;
pub(crate) mod identity;
pub(crate) mod original;
pub(crate) mod peaks;
pub(crate) mod readers;
pub(crate) mod refusal;
pub(crate) mod retry;
pub(crate) mod start;
