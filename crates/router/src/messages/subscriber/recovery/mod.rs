//! Establishes what a destination stream already has before replication resumes, so that no message is written twice or
//! skipped. [`checkpoint`] finds the position to resume from, [`identity`] recognises a restored stream, [`retry`]
//! keeps what a failed attempt has learnt, and [`refusal`] delays the next one. The other modules find the messages that
//! must not be written: those that are stored already, and those before the subscription's `start` setting.

pub mod checkpoint;
pub mod dedup;
pub mod early;
pub mod identity;
pub mod original;
pub mod other_logs;
pub mod peaks;
pub mod refusal;
pub mod retry;
pub mod start;
