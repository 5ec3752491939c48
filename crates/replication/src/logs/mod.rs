//! The logs that this node stores in its JetStream state stream. A log is an author's chain of signed operations.
//!
//! [`replica`] tracks a subscription's copies of logs. [`search`] finds the operation that lists a message or object.
//! [`forks`] proves that an author has signed two versions of a log.

pub mod forks;
pub mod replica;
pub mod search;
