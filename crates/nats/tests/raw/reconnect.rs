//! The reconnecting connection during outages.

use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use rhio_nats::client::RequestError;
use rhio_nats::client::connect::{ConnectSettings, connect};
use testkit::{NatsOptions, NatsProxy, NatsServer, PublishFault, eventually};
use tokio::time::timeout;

use super::{SOON, settings};

#[tokio::test]
async fn messages_wait_through_an_outage_but_an_abandoned_request_is_not_sent() {
    let mut server = NatsServer::start(NatsOptions::new().no_advertise()).await;
    let proxy = NatsProxy::to(server.port()).await;
    let client = connect(&settings(&proxy.address()), "test", ConnectSettings::default()).await.unwrap();
    assert_eq!(client.request("nobody", Bytes::new(), SOON).await, Err(RequestError::NoResponders));
    server.kill();
    eventually!(SOON, "the outage to be noticed", !client.is_connected());

    // The proxy holds the first message and those behind it, until the observer has subscribed.
    proxy.on_publish(Bytes::from_static(b"first"), PublishFault::Hold);
    client.publish("s.first", Bytes::from_static(b"first")).await.unwrap();
    let abandoned = client.request("s.abandoned", Bytes::new(), Duration::from_millis(10)).await;
    assert_eq!(abandoned, Err(RequestError::TimedOut));
    client.publish("s.last", Bytes::new()).await.unwrap();
    server.restart().await;
    let observer = server.client().await;
    let mut seen = observer.subscribe("s.*").await.unwrap();
    observer.request("nobody", Bytes::new()).await.expect_err("no responders");
    eventually!(SOON, "the first message to be sent", !proxy.is_armed());
    proxy.release();

    for subject in ["s.first", "s.last"] {
        assert_eq!(timeout(SOON, seen.next()).await.unwrap().unwrap().subject.as_str(), subject);
    }
    assert_eq!(client.request("nobody", Bytes::new(), SOON).await, Err(RequestError::NoResponders));
    assert_eq!(client.connects(), 2);
}

#[tokio::test]
async fn a_frozen_server_counts_as_an_outage() {
    let mut server = NatsServer::start(NatsOptions::new()).await;
    let client = connect(&settings(&server.address()), "test", ConnectSettings::default()).await.unwrap();
    server.pause();
    eventually!(SOON, "the silence to be noticed", !client.is_connected());
    server.resume();
    assert_eq!(client.request("nobody", Bytes::new(), SOON).await, Err(RequestError::NoResponders));
}

#[tokio::test]
async fn an_invalid_message_fails_at_once_and_keeps_the_connection() {
    let server = NatsServer::start(NatsOptions::new().max_payload(1024)).await;
    let client = connect(&settings(&server.address()), "test", ConnectSettings::default()).await.unwrap();
    assert!(client.publish("a b", Bytes::new()).await.is_err());
    let too_large = client.request("nobody", vec![0; 1025].into(), SOON).await;
    assert!(matches!(&too_large, Err(RequestError::Failed(text)) if text.contains("max_payload")), "{too_large:?}");
    assert_eq!(client.request("nobody", vec![0; 1024].into(), SOON).await, Err(RequestError::NoResponders));
    assert_eq!(client.connects(), 1);
}
