//! Streams between real NATS servers.

mod nats;
mod streams;
