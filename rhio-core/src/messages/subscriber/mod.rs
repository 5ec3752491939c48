//! The subscriber's side: verifies a log, and decides what is written to the destination stream and where to resume.

#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod acknowledged;
pub mod applier;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod backfill;
pub mod burst;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod dedup;
mod found;
#[cfg(feature = "unstable")]
pub mod intent;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod original;
mod outgoing;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod overlap;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod peaks;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod readers;
pub mod resume;
#[cfg(feature = "unstable")]
pub mod start;
pub mod window;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod write_strategy;
#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod writer;

#[cfg(test)]
#[cfg(feature = "unstable")]
mod tests;
