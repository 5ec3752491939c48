//! The logs in the state stream: a subscription's replicas, the search for an item, fork proofs, and the first release's
//! format.

pub mod forks;
pub mod format1;
pub mod replica;
pub mod search;
