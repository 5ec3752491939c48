//! The network between nodes: one QUIC endpoint, connections by public key, framed streams.

#![forbid(unsafe_code)]

mod accept;
pub mod advertiser;
pub mod buffers;
pub mod connection;
mod detour;
pub mod discovered;
pub mod discovery;
pub mod endpoint;
mod estimate;
mod flow;
pub mod forwarder;
pub mod gossip;
pub mod introducer;
pub mod links;
pub mod mdns;
pub mod observer;
mod pace;
pub mod place;
mod port_search;
pub mod priority;
pub mod protocol;
pub mod records;
mod registry;
pub mod relay;
pub mod relay_login;
pub mod rpc;
pub mod savings;
pub mod settings;
pub mod stream;
mod udp;
mod version_probe;
mod windows;
