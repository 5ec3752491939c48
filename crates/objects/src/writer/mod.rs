//! Writes or deletes one object in the destination bucket.
//!
//! [`rhio_objects_proto::writer::bucket`] chooses the requests and decides what happens to an existing object. These
//! modules do the IO, starting from [`put`] and [`delete`].

pub(crate) mod admission;
pub mod adoption;
pub mod aside;
pub mod backup;
pub(crate) mod claims;
pub(crate) mod copy;
pub(crate) mod delete;
pub(crate) mod delta;
pub(crate) mod destination;
pub(crate) mod download;
pub(crate) mod fetcher;
pub mod inspect;
pub(crate) mod multipart;
pub mod omitted;
pub mod only_copies;
pub(crate) mod originals;
pub mod put;
pub(crate) mod resume;
mod retention;
pub mod same_bucket;
pub(crate) mod source_query;
pub(crate) mod tables;
pub mod verify;
