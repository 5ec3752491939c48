//! *Receipts* for streams: a subscriber's signed statements of which source messages it stores.
//!
//! A subscriber keeps its [`statements`] up to date, and checks them with an [`audit`] of the destination. The publishing
//! node's [`wait`] compares the receipts with the sequences that are listed in its signed logs.

pub mod audit;
mod consumption;
pub mod statements;
pub mod wait;
