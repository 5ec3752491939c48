//! Lists and hashes a bucket, signs its catalog, and serves catalog and content.

pub mod catalog_writer;
pub mod content_server;
pub mod epochs;
pub mod exists_server;
pub mod filter;
pub mod grant;
pub mod hash_server;
pub mod hashing;
pub mod lanes;
pub mod listings;
pub mod metadata_rescan;
pub mod notifications;
pub mod ownership;
pub mod probe;
pub mod redirect;
pub mod scanner;
pub mod scope_marks;
pub mod served_log;
pub mod watch;
pub mod worker;
