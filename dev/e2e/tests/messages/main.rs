//! Streams between real NATS servers.

mod compat;
mod mirrors;
mod nats;
mod streams;
