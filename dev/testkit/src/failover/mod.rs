//! A seeded test of site failover: the script of steps, and the oracle that judges them.
//!
//! A driver implements [`Sites`]. `dev/sim/tests/simulation/failover` has one around the core's decisions, and
//! `dev/e2e/tests/messages/nats/clusters/seeded_failover.rs` one around real clusters. The oracle sees no state of either.

mod allowances;
mod oracle;
mod run;
mod script;
mod sites;

pub use oracle::Tally;
pub use run::Run;
pub use sites::{
    Active, CONSUMERS, Command, Consumer, Hold, Id, Moved, Problem, Site, Sites, Status, Verb, selects, subject,
};
