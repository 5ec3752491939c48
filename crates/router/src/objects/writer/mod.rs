//! Writes or deletes one object in the destination bucket.
//!
//! [`rhio_core::objects::writer::bucket`] chooses the requests and decides what happens to an existing object. These
//! modules do the IO, starting from [`put`] and [`delete`].

pub mod admission;
pub mod adoption;
pub mod backup;
pub mod copy;
pub mod delete;
pub mod delta;
pub mod destination;
pub mod download;
pub mod fetcher;
pub mod inspect;
pub mod multipart;
pub mod omitted;
pub mod put;
pub mod resume;
mod retention;
pub mod same_bucket;
pub mod source_query;
pub mod verify;
