//! The author's side: signs a source stream's messages into a log.

pub mod ingest;
pub mod signer;
