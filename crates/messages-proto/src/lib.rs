//! The rules by which JetStream messages are replicated, without IO, clock or randomness.

#![forbid(unsafe_code)]

pub mod barrier;
pub mod consumers;
pub mod identity;
pub mod publisher;
pub mod queue;
pub mod subscriber;
pub mod verify;
