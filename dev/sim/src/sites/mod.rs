//! Discovery and fan-out among up to a thousand sites: `make bench ARGS="--only sites"`.
//!
//! Every site runs the daemon's address book, advertisement and introduction tables, redirect policy and source selection.
//! The connection table, the timers and the links around them are modelled. Nothing fails. `docs/design/scale.md` has the
//! results and the assumptions.

mod connections;
mod fleet;
mod gossip;
mod limits;
mod objects;
mod run;
mod streams;
#[cfg(test)]
mod tests;
mod topology;

pub use gossip::Traffic;
pub use objects::{OBJECT_SIZE, ObjectOutcome, spread_object};
pub use run::{Outcome, Replication, run};
pub use topology::{Detail, Topology};
