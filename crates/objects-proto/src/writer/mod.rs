//! Decides how one object is written to a destination bucket.

pub mod bucket;
pub mod delta;
