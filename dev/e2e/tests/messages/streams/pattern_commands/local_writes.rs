//! What a copy captures at the standby site, while both sites publish with `*`.

use async_nats::jetstream::kv;
use common::{SOON, finish, publish, start, texts, wait_for_records};
use futures_util::StreamExt;
use testkit::{NatsOptions, eventually};

use super::{CONSUMERS, add_app, context, expect_soon, sites, wait_for_state};

const WITHHELD: &str = "copy-writes-withheld";

#[tokio::test]
async fn the_requests_of_a_local_service_stay_at_their_site_until_a_promotion() {
    let (mut a, mut b) = sites(1, CONSUMERS, NatsOptions::new()).await;
    for site in [&mut a, &mut b] {
        site.rhio.rewrite_config(|config| config.access = None);
    }
    b.rhio.allow_event(WITHHELD);
    add_app(&context(&a).await, 0).await;
    let client = b.client().await;
    let mut service = client.subscribe("login").await.unwrap();
    start(&mut a, &mut b).await;
    a.create_stream("LOGINS", &["login"]).await;
    let at_a =
        context(&a).await.create_key_value(kv::Config { bucket: "k".into(), ..Default::default() }).await.unwrap();
    wait_for_state(&b, "active", 3).await;
    wait_for_state(&a, "active", 3).await;

    client.publish("login", "password".into()).await.unwrap();
    assert_eq!(service.next().await.unwrap().payload, "password");
    for _before_and_after_a_restart in 0..2 {
        let is_withheld = async || b.rhio.get("/health").await.json().to_string().contains(WITHHELD);
        eventually!(SOON, "the request's fate", is_withheld().await || a.stream_len("LOGINS").await > 0);
        assert_eq!(a.stream_len("LOGINS").await, 0, "the request has left its site");
        b.rhio.restart().await;
    }
    // A KV bucket captures only what is meant for it.
    context(&b).await.get_key_value("k").await.unwrap().put("key", "value".into()).await.unwrap();
    eventually!(SOON, "the key", at_a.get("key").await.unwrap().is_some());
    assert_eq!(a.stream_len("LOGINS").await, 0);

    // The waiting message blocks neither a move nor its cancellation.
    publish(&a, "login", &[], "replicated").await;
    wait_for_records(&b, "LOGINS", 2).await;
    expect_soon(&a, "demote --all", 0, "demoted").await;
    expect_soon(&a, "promote --all", 0, "promoted").await;
    expect_soon(&b, "promote --all --dry-run", 0, "").await;
    assert_eq!(a.stream_len("LOGINS").await, 1);

    expect_soon(&a, "demote --all", 0, "demoted").await;
    expect_soon(&b, "promote --all", 0, "promoted").await;
    wait_for_records(&a, "LOGINS", 2).await;
    publish(&b, "login", &[], "later").await;
    assert_eq!(texts(&wait_for_records(&a, "LOGINS", 3).await), ["replicated", "password", "later"]);
    finish(a, b).await;
}
