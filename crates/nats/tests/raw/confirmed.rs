//! A confirmed publish survives the loss of its connection.

use bytes::Bytes;
use rhio_nats::client::connect::{ConnectSettings, connect};
use testkit::{NatsOptions, NatsProxy, NatsServer, PublishFault, eventually};
use tokio::time::timeout;

use super::{SOON, settings};

#[tokio::test]
async fn a_message_that_the_server_never_read_is_sent_again() {
    let mut server = NatsServer::start(NatsOptions::new().no_advertise()).await;
    let proxy = NatsProxy::to(server.port()).await;
    let client = connect(&settings(&proxy.address()), "test", ConnectSettings::default()).await.unwrap();
    let payload = Bytes::from_static(b"event");
    // An earlier round trip must not confirm a later message.
    timeout(SOON, client.publish_confirmed("events", None, payload.clone())).await.unwrap().unwrap();

    proxy.on_publish(payload.clone(), PublishFault::Blackhole);
    let event = payload.clone();
    let publish = tokio::spawn(async move { client.publish_confirmed("events", Some("id"), event).await });
    eventually!(SOON, "the message to be lost", !proxy.is_armed());
    proxy.on_publish(payload, PublishFault::Hold);
    server.kill();
    server.restart().await;

    eventually!(SOON, "the message to be sent again", !proxy.is_armed());
    assert!(!publish.is_finished());
    proxy.release();
    timeout(SOON, publish).await.unwrap().unwrap().unwrap();
}
