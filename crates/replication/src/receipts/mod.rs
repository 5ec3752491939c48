//! Receipts are a subscriber's signed statements of what it stores of an author's log.
//!
//! The [`exchange`] module signs them, and sends them to the author or to a node that forwards the author's log.
//!
//! `rhio wait` uses receipts to confirm that data is stored at other sites. Before it counts one, it checks three things:
//! - [`audit`]: the subscriber's destination still has the data. [`audit_queue`] schedules those checks there.
//! - [`chain`]: the receipt is about this log, not about another version of it from before a restore.
//! - [`destinations`]: no two of the subscribers write to the same stream or bucket, which would be only one copy.

pub mod audit;
pub mod audit_queue;
pub mod chain;
pub mod destinations;
pub mod exchange;
