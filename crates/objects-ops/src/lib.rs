//! Operations on the buckets that [`rhio_objects`] replicates.
//!
//! [`import`] stores local files, and blobs that messages reference. [`verify`] compares a destination with its catalog.
//! The [`mover`] deletes originals that other nodes store. [`restore`] brings back earlier versions, and [`drill`] undoes
//! what a drill has written.

pub mod drill;
pub mod import;
pub mod mover;
pub mod restore;
pub mod verify;
