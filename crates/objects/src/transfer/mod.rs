//! Moves an object's content: a verified [`download`] from peers, and a [`multipart`] upload to a bucket.
//!
//! Replication, reads on demand, backups and imports (of local files, uploads, and blobs that messages reference) share
//! these loops. The caller picks the peers and sends each part.

pub mod checkpoint;
pub mod content_stream;
pub mod download;
pub mod error;
pub mod multipart;
