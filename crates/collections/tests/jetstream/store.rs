//! A collection's streams: creation, batches, fencing and refusals.

use std::time::Duration;

use async_nats::jetstream::{self, kv, stream};
use bytes::Bytes;
use rhio_collections::store::{Op, Part, Rejection, Slot, Store, view_key};
use rhio_core::headers::markers::is_tombstone;
use rhio_core::secret::Secret;
use rhio_core::settings::nats::{Credentials, Nats};
use rhio_crdt::Token;
use rhio_nats::fault::{Limit, ServerFault};
use rhio_nats::lease::Lease;
use testkit::{NatsOptions, NatsServer, eventually};
use tokio::time::{Instant, timeout};

use crate::{SOON, connect, settings};

async fn store(settings: &Nats, name: &str, lease: Lease) -> Store {
    Store::new(&connect(settings).await, &settings.state, name, lease)
}

/// Writes and reads every kind of message, and reads the bucket with an ordinary client.
async fn round_trip(store: &Store, app: &jetstream::Context) {
    let ids: Vec<_> = (0..1500).map(|n| format!("id-{n}")).collect();
    let slots: Vec<_> = ids.iter().map(|id| Slot::new(id, None)).collect();
    let ops = ids.iter().zip(&slots).flat_map(|(id, slot)| {
        let payload = Bytes::from(id.clone());
        [
            Op::Append { slot, payload: payload.clone() },
            Op::View { key: id, value: Some(payload.clone()) },
            Op::State { id, payload, expected: Some(0) },
        ]
    });
    let mut writer = store.writer().await.unwrap();
    let seqs: Vec<_> = writer.write(&ops.collect::<Vec<_>>()).await.unwrap().into_iter().map(Result::unwrap).collect();
    for ((state, id), seqs) in store.states(&ids).await.unwrap().into_iter().zip(&ids).zip(seqs.chunks(3)) {
        assert_eq!(state.map(|state| (state.seq, state.payload)), Some((seqs[2], Bytes::from(id.clone()))));
    }
    assert_eq!(store.info(Part::Deltas).await.unwrap().messages, 1500);
    assert!(store.states(&["missing"]).await.unwrap()[0].is_none());

    let key = Token::of_key(&p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into(), "key");
    let keyed = Slot::new("id-7", Some(&key));
    let results = writer
        .write(&[
            Op::State { id: "id-0", payload: "stale".into(), expected: Some(0) },
            Op::State { id: "id-1", payload: vec![0; store.max_payload() + 1].into(), expected: None },
            Op::View { key: "id-2", value: None },
            Op::Checkpoint { payload: "checkpoint".into(), expected: Some(0) },
            Op::Duplicate { seq: 9 },
            Op::Append { slot: &keyed, payload: "first".into() },
        ])
        .await
        .unwrap();
    assert!(
        matches!(results[..], [Err(Rejection::Conflict), Err(Rejection::TooLarge(_)), Ok(_), Ok(_), Ok(_), Ok(1501)]),
        "{results:?}"
    );
    let fetched = [(keyed.clone(), "second".into()), (keyed.clone(), "third".into())];
    assert_eq!(store.append_fetched(&fetched).await.unwrap(), [Ok(1502), Ok(1503)]);
    let found = store.keyed(&[Slot::new("id-8", Some(&key)), keyed.clone()]).await.unwrap();
    assert!(found[0].is_empty() && found[1].iter().all(|record| store.is_filed_under(&record.subject, &keyed)));
    assert_eq!(found[1].iter().map(|record| &record.payload).collect::<Vec<_>>(), ["first", "second", "third"]);
    assert_eq!(store.duplicates(&[8, 9]).await.unwrap(), [false, true]);
    assert_eq!(store.checkpoint().await.unwrap().unwrap().payload, "checkpoint");

    let (mut scan, mut scanned) = (store.scan(Some("id-7"), 1).await.unwrap(), Vec::new());
    while let Some(record) = scan.next().await.unwrap() {
        scanned.push(record.payload);
    }
    assert_eq!(scanned, ["id-7", "first", "second", "third"]);
    assert_eq!(store.follow(1503).await.unwrap().next().await.unwrap().payload, "third");

    let bucket = app.get_key_value("rhio_users").await.unwrap();
    assert_eq!(bucket.get("id-1").await.unwrap().unwrap(), "id-1");
    assert_eq!(bucket.entry("id-2").await.unwrap().unwrap().operation, kv::Operation::Delete);
    let views = store.views(&["id-1", "id-2"]).await.unwrap();
    let views: Vec<_> =
        views.iter().flatten().map(|record| (view_key(record).unwrap(), is_tombstone(&record.headers))).collect();
    assert_eq!(views, [("id-1", false), ("id-2", true)]);

    store.purge_index().await.unwrap();
    assert!(store.checkpoint().await.unwrap().is_none());
    app.delete_stream("RHIO_INDEX_users").await.unwrap();
    assert!(store.info(Part::Index).await.unwrap_err().is_missing());
    assert!(store.checkpoint().await.unwrap_err().is_missing());
    store.ensure().await.unwrap();
    assert!(store.checkpoint().await.unwrap().is_none());
}

#[tokio::test]
async fn the_streams_work_in_another_domain_behind_a_leaf_node() {
    let hub = NatsServer::start(NatsOptions::new().domain("hub").leaf_listener()).await;
    let leaf = NatsServer::start(NatsOptions::new().domain("leaf").leaf_remote(&hub.leaf_url())).await;
    let settings = Nats { domain: Some("hub".into()), ..settings(&leaf) };
    let store = store(&settings, "users", Lease::default()).await;
    eventually!(SOON, "the leaf connection", store.ensure().await);
    round_trip(&store, &jetstream::new(hub.client().await)).await;
}

/// A server whose user `rhio` has these permissions, in an account with these JetStream limits.
async fn restricted(options: NatsOptions, limits: &str, permissions: &str) -> (NatsServer, Nats) {
    let users =
        format!("[{{ user: app, password: app }}, {{ user: rhio, password: rhio, permissions: {{ {permissions} }} }}]");
    let config = format!("no_auth_user: app\naccounts {{ A {{ jetstream: {{ {limits} }}, users: {users} }} }}");
    let server = NatsServer::start(options.config(&config)).await;
    let credentials = Credentials::UserPassword { username: "rhio".into(), password: Secret::new("rhio".to_owned()) };
    let settings = Nats { credentials: Some(credentials), inbox_prefix: "_R".into(), ..settings(&server) };
    (server, settings)
}

#[tokio::test]
async fn the_documented_permissions_suffice_in_an_account_that_requires_max_bytes() {
    let page = include_str!("../../../../docs/reference/permissions.md");
    let section = page.split("### Collections").nth(1).unwrap();
    let documented = section.split("```text").nth(1).unwrap().split("```").next().unwrap();
    let general =
        r#""$JS.API.INFO", "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.MSG.GET.*", "$JS.API.CONSUMER.>", "_R.>""#;
    let permissions = format!("publish: {{ allow: [{general}, {documented}] }}, subscribe: {{ allow: [\"_R.>\"] }}");
    let (server, settings) =
        restricted(NatsOptions::new(), "max_file: 4GB, max_bytes_required: true", &permissions).await;
    let store = store(&settings, "users", Lease::default()).await;
    store.ensure().await.unwrap();
    round_trip(&store, &jetstream::new(server.client().await)).await;
}

#[tokio::test]
async fn refusals_name_their_cause() {
    let denied =
        r#"publish: { deny: ["$JS.API.STREAM.CREATE.RHIO_INDEX_create", "$KV.rhio_put.>", "$JS.API.DIRECT.>"] }"#;
    let (server, settings) = restricted(NatsOptions::new(), "max_file: -1", denied).await;
    let app = jetstream::new(server.client().await);
    app.create_key_value(kv::Config { bucket: "rhio_bucket".into(), ..kv::Config::default() }).await.unwrap();
    let config = |name: &str, subject: &str| stream::Config {
        name: name.into(),
        subjects: vec![subject.into()],
        ..Default::default()
    };
    for config in [
        config("RHIO_DELTAS_stream", "orders.>"),
        config("OTHER", "rhio-deltas.overlap.>"),
        stream::Config { max_age: SOON * 10, ..config("RHIO_DELTAS_aging", "rhio-deltas.aging.>") },
        stream::Config {
            max_messages: 1,
            discard: stream::DiscardPolicy::New,
            ..config("RHIO_DELTAS_put", "rhio-deltas.put.>")
        },
    ] {
        app.create_stream(config).await.unwrap();
    }
    for (name, cause) in [
        ("bucket", "KV_rhio_bucket exists, but rhio did not create it"),
        ("stream", "RHIO_DELTAS_stream exists, but rhio did not create it"),
        ("overlap", "subjects overlap"),
        ("aging", "max_age must be unlimited"),
        ("create", "$JS.API.STREAM.CREATE.RHIO_INDEX_create"),
    ] {
        let error = store(&settings, name, Lease::default()).await.ensure().await.unwrap_err();
        assert!(error.to_string().contains(cause), "{name}: {error}");
    }

    let store = store(&settings, "put", Lease::default()).await;
    store.ensure().await.unwrap();
    let (mut writer, slot) = (store.writer().await.unwrap(), Slot::new("a", None));
    let append = Op::Append { slot: &slot, payload: "delta".into() };
    let results = writer.write(&[append.clone(), append]).await.unwrap();
    let [Ok(1), Err(Rejection::Refused(full))] = &results[..] else { panic!("{results:?}") };
    assert_eq!(full.fault(), ServerFault::Full(Limit::Messages));
    assert_eq!(store.delta(1).await.unwrap().unwrap().payload, "delta", "reads need no direct get");
    let error = writer.write(&[Op::View { key: "a", value: None }]).await.unwrap_err();
    assert!(error.fault() == ServerFault::Forbidden && error.to_string().contains("$KV.rhio_put.a"), "{error}");
}

#[tokio::test]
async fn one_writer_at_a_time_writes_while_its_lease_lasts() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let lease = Lease::new(1, false, Instant::now() + SOON * 10);
    let old = store(&settings(&server), "users", lease.clone()).await;
    let new = store(&settings(&server), "users", Lease::default()).await;
    let (first, second) = tokio::join!(old.ensure(), new.ensure());
    first.and(second).unwrap();
    let checkpoint = [Op::Checkpoint { payload: "x".into(), expected: None }];
    let mut writer = old.writer().await.unwrap();
    let mut successor = std::pin::pin!(new.writer());
    assert!(timeout(Duration::from_millis(300), &mut successor).await.is_err(), "the claim is taken");
    assert_eq!(writer.write(&checkpoint).await.unwrap(), [Ok(1)]);

    lease.set_deadline(Instant::now());
    assert!(writer.write(&checkpoint).await.unwrap_err().to_string().contains("lease"));
    assert!(old.purge_index().await.is_err());
    assert!(old.append_fetched(&[(Slot::new("a", None), "x".into())]).await.is_err());
    drop(writer);
    assert_eq!(successor.await.unwrap().write(&checkpoint).await.unwrap(), [Ok(2)]);
}

#[tokio::test]
async fn messages_that_a_full_ingest_queue_drops_are_stored_once() {
    let server = NatsServer::start(NatsOptions::new().jetstream("max_buffered_msgs: 20")).await;
    let store = store(&settings(&server), "users", Lease::default()).await;
    store.ensure().await.unwrap();
    let slot = Slot::new("a", None);
    let ops = vec![Op::Append { slot: &slot, payload: "delta".into() }; 3000];
    let results = store.writer().await.unwrap().write(&ops).await.unwrap();
    let mut seqs: Vec<_> = results.into_iter().map(Result::unwrap).collect();
    seqs.sort_unstable();
    assert_eq!(seqs, Vec::from_iter(1..=3000));
    assert_eq!(store.info(Part::Deltas).await.unwrap().messages, 3000);
}
