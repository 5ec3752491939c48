//! A site's NATS: the servers' behaviour, the connections to them, and the client that processes use.

mod client;
mod cluster;
mod connection;
mod publish;
mod queue;
mod server;

pub use client::{Nats, Ticket};

pub use crate::model::clients::{Lost, QueueRequest, Request, Response, Which};
pub use crate::model::stream::Info;
