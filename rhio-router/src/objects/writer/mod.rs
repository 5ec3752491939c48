//! Downloads one object with verification, and writes it to the destination bucket with a PUT or a multipart upload.

pub mod adopt;
pub mod download;
pub mod error;
pub mod fetcher;
pub mod multipart;
pub mod multipart_checkpoint;
pub mod put;
pub mod verify;
