//! The router's read-only operations: the status, lists of objects and their content, and proofs that an author signed
//! an item. [`receipts`] reports what subscribers have confirmed as stored, and [`waits`] waits until they have.
//! [`validation`] supplies the nodes' votes on whether an object's content is valid, and `nodes` resolves peers' names.

pub mod catalog;
mod mirror_receipts;
mod nodes;
pub mod objects;
pub mod proofs;
mod read;
pub mod readahead;
pub mod receipts;
pub mod status;
pub mod subscribers;
pub mod validation;
pub mod wait_rules;
pub mod waits;
