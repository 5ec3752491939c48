//! Replicates whole streams into JetStream mirrors, which keep the source's sequences and timestamps.
//!
//! The [`publisher`] reads a stream for each subscriber, and signs what it finds. The [`subscriber`] verifies that, and
//! pushes it to the local mirror through the [`origin`], which rhio plays for the server. Neither stores a position: it is
//! the mirror's last sequence. [`moves`] swaps the two sites. `docs/design/mirrors.md` describes the whole mechanism.

pub mod context;
mod error;
mod freshness;
pub mod mirror;
pub mod moves;
mod open_ports;
pub mod origin;
pub mod publication;
pub mod publisher;
mod queries;
pub mod roles;
mod settings;
pub mod subscriber;
pub mod verify;
mod wire;

pub use context::Context;
pub use mirror::Mirror;
pub use publication::{Backlog, Publication};
