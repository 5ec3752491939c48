//! Decides how one object is written to a destination bucket.

#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod bucket;
#[cfg(feature = "unstable")]
pub mod delta;
pub mod ownership;
