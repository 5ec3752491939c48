//! Signs receipts and passes them towards their log's author.
//!
//! Subscriptions post what they store on the [receipt store](super::receipt_store)'s board. An [`uplink`] signs that and sends it
//! to the author, or to a replica that forwards it, whose [`downlink`] accepts it. A stream starts with the receipts that the
//! accepting node holds of the other, so a signer needs no state of its own to correct them or to keep its versions ordered.

pub mod audit;
pub mod audit_queue;
pub mod chain;
pub mod destinations;
pub mod downlink;
pub mod exchange;
pub mod uplink;
