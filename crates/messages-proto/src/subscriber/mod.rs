//! The subscriber's side: verifies a log, and decides what is written to the destination stream and where to resume.

pub mod acknowledged;
pub mod applier;
pub mod backfill;
pub mod burst;
pub mod dedup;
mod found;
pub mod intent;
pub mod original;
pub mod peaks;
pub mod readers;
pub mod resume;
pub mod window;
pub mod write_strategy;
pub mod writer;

#[cfg(test)]
mod tests;
