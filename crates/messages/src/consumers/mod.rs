//! Site failover for JetStream consumers; see `docs/design/site-failover.md`.
//!
//! A standby site keeps a paused copy of each selected durable consumer of the source stream. A message has another
//! sequence at each site, so [`run`] periodically translates each source consumer's ack floor into a local sequence,
//! and moves the copy there. In a failover, a [`Demotion`] pauses the consumers at the old site, and a [`Promotion`] resumes
//! the copies at the new one.

pub mod backlog;
mod batch;
mod claims;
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

pub use batch::Batch;
pub use demotion::Demotion;
pub use promotion::{PromoteOptions, Promotion, verify_backlog};
pub use worker::run;
