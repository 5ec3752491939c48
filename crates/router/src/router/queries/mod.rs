//! The router's read-only operations: the status, lists of objects and their content, proofs that an author signed an
//! item, and reports of and waits for subscribers' signed receipts.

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
