//! The messages and decisions with which a subscriber compares its destination stream with the source.

pub mod content;
pub mod matches;
pub mod wire;
