//! Protocol versions and their wire formats, without IO. `docs/design/protocol.md` has the rules for extending them.

mod capabilities;
pub mod compact;
pub mod content;
pub mod delta;
pub mod exists;
pub mod extension;
mod header;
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
mod version;

pub use capabilities::{Capabilities, METERED};
pub use header::{Header, MAX_FIELDS_LEN, UNSUPPORTED, is_unknown_request};
pub(crate) use version::Alpns;
pub use version::Version;
