//! Recognises streams and messages by their content.
//!
//! NATS changes a stream's `Created` time in routine operations, so that time cannot identify a stream. A message's
//! source sequence, source timestamp and digest survive restores, edits and mirrors. This module makes the decisions
//! that rest on them; the router and the simulation gather the evidence. See `docs/design/stream-identity.md`.

pub mod destination;
pub mod index;
pub mod peaks;
pub mod prefix;
pub mod source;
