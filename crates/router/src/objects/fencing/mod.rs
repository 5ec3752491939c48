//! Keeps a process that has lost the leader lease from damaging a bucket.
//!
//! [`bucket`] refuses every mutation once the lease has expired. That relies on the clock, so the [`journal`] also
//! records each mutation by compare-and-set before it is sent. A request that was in flight at a takeover can still
//! take effect; those keys are [`suspects`], which the next leader rechecks.

pub mod bucket;
pub mod journal;
pub mod suspects;
