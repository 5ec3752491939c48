//! Publishing, listening and verifying against a real `nats-server`: the library, the program, and the program in a
//! terminal.

#![forbid(unsafe_code)]
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "a test fails by a panic")]

mod arguments;
mod faults;
mod import;
mod library;
mod output;
mod program;
mod reexports;
mod reference;
mod terminal;

use async_nats::Client;
use rhio_client::{Identity, Inspection, Message, Nats, Publisher, Report, Verdict};
use serde_json::json;
use testkit::{NatsOptions, NatsServer, create_stream};

/// A server with a stream `S` for `s.>`.
async fn server() -> (NatsServer, Client) {
    let server = NatsServer::start(NatsOptions::new()).await;
    let client = server.client().await;
    create_stream(&client, "S", &["s.>"], json!({})).await.unwrap();
    (server, client)
}

fn settings(server: &NatsServer) -> Nats {
    rhio_client::nats(&server.address()).unwrap()
}

/// A key that is loaded from an existing file, so that it does not count as new.
fn key(folder: &tempfile::TempDir) -> Identity {
    let path = folder.path().join("key.txt");
    rhio_client::key(&path).unwrap();
    rhio_client::key(&path).unwrap()
}

async fn publish(publisher: &Publisher, subject: &str, payload: &str) -> u64 {
    publisher.publish(Message::new(subject, payload.to_owned())).await.unwrap().number
}

/// The verdicts on a stream's messages, and their report.
async fn inspect(server: &NatsServer, stream: &str) -> (Vec<Verdict>, Report) {
    let mut inspection = Inspection::open(settings(server), stream, ">").await.unwrap();
    let mut verdicts = Vec::new();
    while let Some((_, message)) = inspection.next().await.unwrap() {
        verdicts.push(message.verdict);
    }
    (verdicts, inspection.report)
}
