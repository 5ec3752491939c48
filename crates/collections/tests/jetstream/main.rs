//! Collections on real NATS servers, without the daemon.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod engine;
mod query;
mod store;

use std::time::Duration;

use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_nats::client::Client;
use rhio_nats::client::connect::ConnectSettings;
use testkit::NatsServer;

const SOON: Duration = Duration::from_secs(30);

fn settings(server: &NatsServer) -> Nats {
    let endpoint = Endpoint { host: "127.0.0.1".into(), port: server.port(), ..Endpoint::default() };
    Nats { endpoint: vec![endpoint], ..Nats::default() }
}

async fn connect(settings: &Nats) -> Client {
    rhio_nats::client::connect::connect(settings, "test", ConnectSettings::default()).await.unwrap()
}
