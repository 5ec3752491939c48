//! Serves the subscribers of the streams that this node publishes for mirrors.

pub mod answers;
pub mod session;
mod source;
mod window;
