//! What mirrors need of NATS, at the source and at the standby alike.
//!
//! | module | job |
//! | --- | --- |
//! | [`stream`] | describes, creates and changes a stream, with its configuration as JSON |
//! | [`reader`] | reads every message of any stream, without taking one from its consumers |
//! | [`contents`] | lists a stream's sequences and digests |
//! | [`fence`] | makes a demoted stream refuse producers |
//! | [`leaf`] | the leaf node connection, over which a mirror accepts its messages |

pub mod contents;
pub mod fence;
pub mod leaf;
pub mod reader;
pub mod stream;

/// The first nats-server release that can feed, follow and promote every kind of mirror.
pub const MINIMUM_VERSION: &str = "2.14";

pub fn is_supported(version: &str) -> bool {
    crate::connection::version::is_at_least(version, (2, 14, 0))
}
