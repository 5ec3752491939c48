//! Keeps a late request, or a second process with the node's key, from damaging a bucket.
//!
//! Each PUT and DELETE is first recorded in the [`journal`] by compare-and-set, which fails once another process has
//! written there. With high availability, [`bucket`] also refuses it once the lease has expired. A request that was in
//! flight, or got no response, can still take effect, so the keys of such requests, the [`suspects`], are rechecked.

pub mod bucket;
pub(crate) mod journal;
pub(crate) mod suspects;
