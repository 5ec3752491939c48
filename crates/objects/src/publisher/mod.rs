//! Lists and hashes a bucket, signs its changes into a log (the catalog), and serves catalog and content to peers.

mod admission;
pub mod catalog_writer;
pub mod content_server;
pub mod exists_server;
pub(crate) mod filter;
pub mod grant;
pub mod hash_server;
pub mod hashing;
pub mod listing_server;
pub mod notifications;
pub mod ownership;
mod read_check;
pub mod redirect;
mod response_stream;
pub(crate) mod scanner;
pub mod served_log;
pub mod tags_server;
pub mod watch;
pub mod worker;
