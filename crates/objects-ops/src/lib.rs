//! Operations on the buckets that [`rhio_objects`] replicates.
//!
//! [`import`] stores local files, and blobs that messages reference. [`verify`] compares a destination with its catalog.
//! The [`mover`] deletes originals that other nodes store. [`restore`] brings back earlier versions, and [`drill`] undoes
//! what a drill has written. [`refill`] repairs a bucket that has gone back in time.

pub mod drill;
pub mod import;
pub mod mover;
mod own_objects;
pub mod refill;
pub mod restore;
pub mod verify;
