//! Receipts are a subscriber's signed statements of what it stores of an author's log.
//!
//! The [`exchange`] module signs them and sends them to the author, or to a node that forwards them, where it accepts
//! them. A stream starts with the receipts that the accepting node holds of the other, so a signer needs no state of
//! its own to correct them or to keep their versions ordered. Before `rhio wait` counts a receipt, it has the
//! subscriber check its destination ([`audit`]), and rules out another version of the log ([`chain`]) and shared
//! [`destinations`].

pub mod audit;
pub mod audit_queue;
pub mod chain;
pub mod destinations;
pub mod exchange;
