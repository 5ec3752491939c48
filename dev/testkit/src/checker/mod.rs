//! Checks that every message arrived once, in order and unchanged.
//!
//! A [`Publisher`] puts messages with unique bodies into a stream, [`read_stream`] reads a stream, and [`compare`]
//! compares a source with a destination. The checker implements the header rules from the contract and shares no code
//! with rhio, so that it does not repeat rhio's mistakes.

mod compare;
mod headers;
mod publisher;
mod record;
mod report;
mod witness;

pub use compare::{Check, compare, compare_allowing, expected_of};
pub use publisher::{Publisher, Running};
pub use record::{Record, read_stream, subject_matches};
pub use report::{Findings, Report};
pub use witness::Witness;
