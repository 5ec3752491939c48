//! Keeps a process that has lost the leader lease from damaging a bucket.
//!
//! With high availability, several processes of one node compete for that lease. [`bucket`] refuses every PUT and
//! DELETE once it has expired. That check relies on the clock, so each request is also recorded in the [`journal`] by
//! compare-and-set, which fails once a new leader has written there. A request that was in flight at a takeover can
//! still take effect, so the new leader rechecks the keys of such requests, the [`suspects`].

pub mod bucket;
pub(crate) mod journal;
pub(crate) mod suspects;
