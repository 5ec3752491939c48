//! Carries HTTP over NATS, from a standby or the CLI (the caller) to the leader.
//!
//! | module | job |
//! | --- | --- |
//! | [`wire`] | the messages, their subjects and their encryption; no IO |
//! | [`tickets`] | the leader's replay protection; no IO |
//! | [`flow`] | sequence numbers, the window and the idle timeout; no IO |
//! | [`link`] | a byte stream over two subjects |
//! | [`call`] | the caller's side of one request |
//!
//! The caller probes until the leader responds with a ticket, and opens a link with it. Once the leader has accepted the link,
//! one HTTP/1.1 exchange runs over it. So while the leader is unreachable, nothing has been sent that could run later.

pub mod call;
pub mod flow;
pub mod link;
pub mod tickets;
pub mod wire;
