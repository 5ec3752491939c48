//! Formats and decisions of mirrors: local JetStream mirrors whose origin is rhio, and which therefore have the
//! sequences and timestamps of a peer's stream. `docs/design/mirrors.md` describes the whole mechanism.

pub mod capacity;
pub mod content;
pub mod feed;
pub mod history;
pub mod names;
pub mod removals;
pub mod span;
mod state;

pub use state::StreamState;
