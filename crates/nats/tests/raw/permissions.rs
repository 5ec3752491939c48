//! Tests of a user's publish permissions.

use rhio_nats::client::connect::{ConnectSettings, connect};
use rhio_nats::client::permissions::{Permission, denied};
use testkit::{NatsOptions, NatsServer};

use super::settings;

#[tokio::test]
async fn a_server_that_does_not_respond_proves_no_permission() {
    let mut server = NatsServer::start(NatsOptions::new()).await;
    let settings = settings(&server.address());
    let client = connect(&settings, "test", ConnectSettings::default()).await.unwrap();
    let wanted = Permission::of_node(&settings, None);
    assert!(denied(&client, &wanted).await.unwrap().is_empty());

    server.pause();
    let outcome = denied(&client, &wanted[..1]).await;
    server.resume();
    assert!(outcome.is_err(), "{outcome:?}");
}

#[tokio::test]
async fn a_user_who_may_not_publish_to_its_inbox_gets_a_verdict_for_each_subject() {
    let users = r#"no_auth_user: app
        authorization { users: [{ user: app, password: app, permissions: { publish: ["$JS.API.>"] } }] }"#;
    let server = NatsServer::start(NatsOptions::new().config(users)).await;
    let settings = settings(&server.address());
    let client = connect(&settings, "test", ConnectSettings::default()).await.unwrap();
    let wanted = Permission::of_node(&settings, None);
    let names: Vec<_> = denied(&client, &wanted).await.unwrap().iter().map(|it| it.name.clone()).collect();
    assert_eq!(names, [format!("{}.>", settings.inbox_prefix)]);
}
