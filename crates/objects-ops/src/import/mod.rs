//! Stores local files, uploads, and the blobs that messages reference, in a bucket.

pub(crate) mod blob_download;
pub mod blob_worker;
pub mod file;
mod origin_probe;
pub mod put;
pub(crate) mod source;
mod target;
pub(crate) mod upload;
