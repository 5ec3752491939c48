//! The commands of `rhio` and `rhio-client` that use a node's API. Not a stable API.

mod arguments;
mod collection;
mod console;
mod entity;
mod erase;
mod export;
mod get;
mod groups;
mod health;
mod import;
mod ls;
mod put;
mod votes;

pub use arguments::{ANY_DURATION, POSITIVE_DURATION, duration, path, redact_error};
pub use collection::Collection;
pub use get::Get;
pub use groups::{Groups, grouped};
pub use ls::Ls;
pub use put::Put;
pub use votes::{Vote, Votes};
