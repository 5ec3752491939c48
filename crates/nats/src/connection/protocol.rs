//! The NATS client protocol, without IO: parses what a server sends, and encodes what a client sends.

pub mod denied;
pub mod encode;
pub mod headers;
pub mod info;
pub mod parse;
pub mod reply;
