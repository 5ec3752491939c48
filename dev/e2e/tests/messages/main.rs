//! Streams between real NATS servers.

mod mirrors;
mod nats;
mod streams;
