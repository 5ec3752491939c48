//! Site failover for JetStream consumers; see `docs/design/site-failover.md`.
//!
//! A standby site keeps a paused copy of each selected durable consumer of the source. [`run`] periodically translates the
//! source's ack floors into local sequences, and resets the copies to them. [`promote`] hands the copies to this site's
//! applications, and [`demote`] pauses the consumers of the site that they leave.

pub mod backlog;
mod claims;
mod config;
mod demotion;
mod destination;
pub mod locate;
mod outcome;
mod promotion;
mod round;
mod scan;
mod snapshot;
mod view;
mod worker;

pub use demotion::demote;
pub use promotion::{PromoteOptions, promote, verify_backlog};
pub use worker::run;
