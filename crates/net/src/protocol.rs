//! The wire formats of the peer protocol, without IO. `docs/design/protocol.md` has the rules for extending them.

mod alpn;
mod capabilities;
pub mod compact;
pub mod content;
pub mod delta;
pub mod exists;
pub mod extension;
pub mod join;
pub mod mirror;
pub mod notices;
pub mod partial;
pub mod receipts;
pub mod resume;
pub mod service;
pub mod shard;
pub mod skipped;
pub mod source_stream;
pub mod sponsorship;
pub mod token;

pub(crate) use alpn::Alpns;
pub use alpn::PROTOCOL_VERSION;
pub use capabilities::{Capabilities, METERED, OUTDATED_PEER, is_optional};

/// The stream error code for an unknown request. It shares the number space of [`rhio_core::wire::CloseCode`], which
/// reads it as `Unavailable`.
pub const UNSUPPORTED: u32 = 11;
