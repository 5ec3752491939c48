//! Stores local files, uploads, and the blobs that messages reference, in a bucket.

pub(crate) mod blob_download;
pub mod blob_worker;
pub mod file;
mod origin_probe;
pub mod put;
mod source;
mod target;
mod upload;
