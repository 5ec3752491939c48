//! Serves the operations of [`rhio_api`].
//!
//! | module | job |
//! | --- | --- |
//! | [`http`] | the routes, their limits, the S3 gateway, and forwarding from a standby to the leader |
//! | [`nats`] | the NATS service |
//! | `tunnel` | carries HTTP over NATS, from a standby or the CLI to the leader |
//! | [`command`], `collections`, [`votes`] | decode and run requests, for every transport |
//! | `access`, `class` | the token check and the request classes, which HTTP and the tunnel share |

pub mod access;
pub mod class;
mod collections;
pub mod command;
pub mod http;
pub mod nats;
pub mod options;
pub mod request;
pub mod tunnel;
pub mod votes;
