//! The router's read-only operations: status, catalogs, object content, proofs, receipts and waits.

pub mod catalog;
mod nodes;
pub mod objects;
pub mod proofs;
mod read;
pub mod readahead;
pub mod receipts;
pub mod status;
pub mod validation;
pub mod waits;
