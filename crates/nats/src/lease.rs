//! The lease that picks one leader among a node's replicas: the processes that run with its key for high availability.
//! [`rhio_core::lease`] has the rules.
//!
//! | module | job |
//! | --- | --- |
//! | `election` | the task that watches, acquires, renews and releases the lease |
//! | `guard` | one term, as the leader's workers see it |
//! | `store` | reads and writes the lease record in the state stream |
//! | [`fence`] | evicts the NATS connections of a leader that has stopped renewing |
//! | `hedge` | repeats a request that NATS may have dropped |
//! | `broadcast` | authenticated messages between replicas |
//! | `unleased` | finds a process that has the same key and takes no lease |

mod broadcast;
mod election;
pub mod fence;
mod guard;
mod hedge;
mod store;
mod unleased;

pub use election::{Election, ElectionRole};
pub use guard::Lease;
pub use rhio_core::lease::Record;
