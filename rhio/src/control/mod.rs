//! What operators and apps ask of a running node.
//!
//! [`checks`] looks at what the node needs; [`overview`] puts that together with what the tasks say of themselves, as
//! the types of [`model`]; [`http`] and [`service`] hand it out, [`exposition`] as metrics. [`ask`] gets it from a
//! running node, [`render`] makes text of it, and [`show`] is `rhio status`.
//!
//! A command is a [`request`] on every transport. The CLI ([`operate`]) sends it with [`remote`]; [`http`] and [`service`]
//! pass it to [`command`], which runs it.
//!
//! `collections` is the same kind of layer for reads and writes of collections.
//!
//! A standby's [`http`] sends API requests through `tunnel` to the leader, where [`forward`] serves them. The CLI's
//! [`transport`] uses HTTP or that tunnel.

mod access;
pub mod ask;
pub mod checks;
pub mod class;
pub(crate) mod collection_status;
mod collections;
pub mod command;
pub mod conditions;
pub mod describe;
pub mod exposition;
pub mod forward;
pub mod health;
pub mod history;
pub mod http;
pub mod model;
pub mod operate;
mod original_health;
mod original_metrics;
pub mod output;
pub mod overview;
pub mod progress;
pub mod receipts;
pub(crate) mod redundancy;
pub mod remote;
pub mod render;
pub mod request;
pub mod role;
pub mod running;
mod s3_retries;
pub mod service;
pub mod show;
mod standby;
pub mod times;
pub mod transport;
mod tunnel;
pub mod votes;
