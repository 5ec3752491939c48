//! Raw connections, against real servers and a scripted mock.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

mod binary_messages;
mod confirmed;
mod faults;
mod login;
mod mock;
mod permissions;
mod reconnect;
mod speed;

use std::time::Duration;

use rhio_core::settings::nats::{Endpoint, Nats};
use rhio_nats::connection::protocol::parse::Message;
use rhio_nats::connection::raw::connect::ConnectError;
use rhio_nats::connection::raw::{Incoming, ReadHalf, WriteHalf};
use rhio_nats::connection::servers::Servers;

/// The timeout for anything that is expected to happen.
const SOON: Duration = Duration::from_secs(15);

/// Parses `host:port`.
fn endpoint(address: &str) -> Endpoint {
    let (host, port) = address.rsplit_once(':').expect("an address with a port");
    Endpoint { host: host.into(), port: port.parse().expect("a port"), ..Endpoint::default() }
}

fn settings(address: &str) -> Nats {
    Nats { endpoint: vec![endpoint(address)], ..Nats::default() }
}

async fn connect(settings: &Nats, purpose: &str) -> Result<(WriteHalf, ReadHalf), ConnectError> {
    rhio_nats::connection::raw::connect::connect(&Servers::new(settings.clone()), purpose).await
}

async fn next(reader: &mut ReadHalf) -> Incoming {
    let next = tokio::time::timeout(SOON, reader.next()).await.expect("in time");
    next.expect("the connection is open")
}

async fn message(reader: &mut ReadHalf) -> Message {
    loop {
        match next(reader).await {
            Incoming::Message(message) => return message,
            Incoming::Info(_) | Incoming::Interest(_) => {}
            other => panic!("{other:?}"),
        }
    }
}
