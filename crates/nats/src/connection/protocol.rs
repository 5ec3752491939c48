//! The NATS client and leaf node protocols, without IO: parses what a server sends, and encodes what a client sends.

pub mod denied;
pub mod encode;
pub mod headers;
pub mod info;
pub mod parse;
pub mod reply;

/// The protocols share their framing, keepalives and errors. They differ in messages and subscriptions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    #[default]
    Client,
    /// That between a server and its leaf nodes.
    Leaf,
}
