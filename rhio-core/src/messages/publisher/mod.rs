//! The author's side: signs a source stream's messages into a log.

#[cfg(feature = "unstable")]
#[allow(missing_docs)]
pub mod ingest;
pub mod signer;
