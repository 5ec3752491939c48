//! Keeps paused copies of a source's durable consumers at their translated positions, and promotes or demotes them.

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
