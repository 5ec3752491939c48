//! Decisions about durable consumers that follow those of a source stream.

pub mod cursor;
pub mod ownership;
pub mod promotion;
pub mod roles;
pub mod tally;
