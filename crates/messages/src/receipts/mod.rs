//! Receipts for streams, which state the source messages that a subscriber stores.
//!
//! A subscriber keeps its [`statements`] up to date, and checks them with an [`audit`], a scan of the destination
//! stream. On the publishing node, [`wait`] finds which of the published messages the receipts do not cover yet.

pub mod audit;
mod consumption;
pub mod statements;
pub mod wait;
