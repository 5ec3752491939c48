//! Infrastructure for rhio's tests and demo: real `nats-server`, SeaweedFS and other S3 server processes, real rhio
//! processes, and a checker that compares what one cluster published with what another one holds.
//!
//! Everything listens on 127.0.0.1, keeps its data in a temporary folder, and is cleaned up on drop, also when a test
//! panics or the test process is killed. Methods panic with a descriptive message. Those that other programs need have
//! a fallible `try_` variant.

#![forbid(unsafe_code)]

pub mod checker;
mod chromium;
mod cluster;
mod eventually;
pub mod failover;
mod gate;
pub mod gateway;
mod generated;
mod iroh_relay;
mod link;
pub mod login;
mod nats;
mod nats_proxy;
mod objects;
mod ports;
mod process;
mod rhio;
pub mod sensors;
mod three;
mod tinyproxy;
pub mod wan;
mod weed;

pub use chromium::{Chromium, Look, Page, find_chromium};
pub use cluster::{Cluster, create_stream, link};
pub use eventually::{Poll, Verdict, until_drained};
pub use gate::Gate;
pub use generated::check_generated;
pub use iroh_relay::IrohRelay;
pub use link::LossyLink;
pub use nats::{NatsOptions, NatsServer, StoreCopy, find_nats_server};
pub use nats_proxy::{AckFault, NatsProxy, PublishFault};
pub use objects::ObjectServer;
pub use ports::PortLease;
pub use process::{Ended, remove_inherited_proxies};
pub use rhio::{
    Answer, LogEvent, LogLine, Node, Publish, PublishBucket, Rhio, RhioBuilder, RhioConfig, S3Section, Subscribe,
    SubscribeBucket, built_rhio, find_rhio,
};
pub use tinyproxy::Tinyproxy;
pub use weed::{ACCESS_KEY as S3_ACCESS_KEY, Bucket, Headers, SECRET_KEY as S3_SECRET_KEY, WeedServer, find_weed};
