//! The decisions that acknowledge, skip or overwrite data. They do no IO and read no clock, so that the router and the
//! simulation run the same code.

#![forbid(unsafe_code)]

pub mod backfill;
pub mod bucket;
pub mod churn;
pub mod delta;
pub mod keys;
pub mod lease;
pub mod listing;
pub mod original;
pub mod overlap;
pub mod polling;
pub mod publisher;
pub mod queue;
pub mod receipts;
pub mod shard;
pub mod slots;
pub mod sources;
pub mod start;
pub mod stream;
