//! Queries over local writes and another member's deltas.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;
use rhio_collections::store::Slot;
use rhio_collections::{Collection, Collections, DeltaQuery, ListQuery, Member, ReadOptions, Spec};
use rhio_crdt::{Definition, DeltaId, EntityState, Op, Resolver, Schema, SignedDelta, Write, plan};
use rhio_nats::lease::Lease;
use serde_json::{Value, json};
use testkit::{NatsOptions, NatsServer, eventually};
use tokio_util::sync::CancellationToken;

use crate::engine::{NoPeers, key};
use crate::{SOON, connect, settings};

/// Node `a` with the collections `users`, which it shares with `b`, and `teams`.
async fn node() -> (NatsServer, Arc<Collections>, Collection) {
    let server = NatsServer::start(NatsOptions::new()).await;
    let (settings, stop) = (settings(&server), CancellationToken::new());
    let client = connect(&settings).await;
    let node = Collections::start(key(1), client, settings.state, Lease::default(), Arc::new(NoPeers), stop);
    let users = Spec {
        node_name: "a".into(),
        members: vec![Member { name: "b".into(), key: Some(key(2).verifying_key().into()) }],
        schema: Some(Schema::compile(&json!({"properties": {"name": {"type": "string"}}})).unwrap()),
        resolvers: [("visits".into(), Resolver::Sum)].into(),
        ..Spec::new("users")
    };
    node.reconcile(vec![users, Spec::new("teams")]);
    let users = node.get("users").unwrap();
    eventually!(SOON, "the collection", users.ready().await);
    (server, node, users)
}

fn patch(id: &str, properties: Value, add: Value) -> Write {
    let object = |value: Value| value.as_object().cloned().unwrap_or_default();
    Write { properties: object(properties), add: object(add), ..Write::new(Op::Patch, id) }
}

async fn set(collection: &Collection, id: &str, properties: Value) {
    collection.write(patch(id, properties, Value::Null)).await.unwrap();
}

/// The delta of a node that has seen no other, and has no schema.
fn remote(collection: &Collection, seed: u8, n: u64, second: u64, write: &Write) -> (Slot, Bytes) {
    let id = DeltaId { author: key(seed).verifying_key().into(), session: 1, n };
    let definition = Definition { members: [id.author].into(), schema: None, ..(*collection.definition()).clone() };
    let delta = plan(&definition, &EntityState::default(), write, id, second * 1_000_000).unwrap().unwrap();
    (Slot::of(&delta), SignedDelta::sign(&key(seed), delta).bytes().clone())
}

async fn properties(collection: &Collection, id: &str, options: ReadOptions) -> Value {
    collection.get(id, &options).await.unwrap().map_or(Value::Null, |found| found.properties.into())
}

fn by(author: &str) -> ReadOptions {
    ReadOptions { author: Some(author.into()), ..ReadOptions::default() }
}

fn at(time: &str) -> ReadOptions {
    ReadOptions { at: Some(time.into()), ..ReadOptions::default() }
}

#[tokio::test]
async fn only_distinct_admitted_deltas_are_listed_counted_and_folded() {
    let (_server, _node, users) = node().await;
    set(&users, "ann", json!({"name": "from a"})).await;
    users.write(patch("ann", Value::Null, json!({"visits": 1}))).await.unwrap();
    let visit = Write { idempotency_key: Some("k".into()), ..patch("ann", Value::Null, json!({"visits": 10})) };
    let name = remote(&users, 2, 1, 10, &patch("ann", json!({"name": "from b"}), Value::Null));
    let first = remote(&users, 2, 2, 20, &visit);
    let other = remote(&users, 2, 6, 50, &patch("bob", json!({"name": "genuine"}), Value::Null));
    let forged = String::from_utf8_lossy(&other.1).replace("genuine", "altered");
    let mut messages = vec![
        name.clone(),
        first.clone(),
        remote(&users, 2, 3, 30, &visit),
        remote(&users, 2, 4, 40, &patch("ann", json!({"name": 5}), Value::Null)),
        remote(&users, 3, 1, 40, &patch("ann", json!({"name": "stranger"}), Value::Null)),
        (name.0.clone(), "unsigned".into()),
        (name.0.clone(), other.1.clone()),
        (other.0.clone(), forged.into()),
    ];
    messages.extend(std::iter::repeat_n(first, 40));
    messages.extend([other, name]);
    users.store().append_fetched(&messages).await.unwrap();
    users.seen().await.unwrap();

    let b = Some("b".to_owned());
    for (query, expected) in [
        (DeltaQuery::default(), 6),
        (DeltaQuery { author: b.clone(), ..DeltaQuery::default() }, 4),
        (DeltaQuery { entity: Some("ann".into()), ..DeltaQuery::default() }, 5),
        (DeltaQuery { entity: Some("ann".into()), author: b, ..DeltaQuery::default() }, 3),
        (DeltaQuery { at: Some("1970-01-01T01:00:20+01:00".into()), ..DeltaQuery::default() }, 2),
        (DeltaQuery { entity: Some("nobody".into()), ..DeltaQuery::default() }, 0),
    ] {
        assert_eq!(users.count_deltas(&query).await.unwrap(), expected, "{query:?}");
        let (mut query, mut ids) = (DeltaQuery { limit: Some(2), ..query }, Vec::new());
        loop {
            let page = users.deltas(&query).await.unwrap();
            ids.extend(page.deltas.iter().map(|delta| delta["id"].to_string()));
            let Some(next) = page.next else { break };
            query.cursor = Some(next);
        }
        assert_eq!([ids.len(), BTreeSet::from_iter(&ids).len()], [expected as usize; 2], "{query:?}");
    }
    let listed = &users.deltas(&DeltaQuery::default()).await.unwrap().deltas[3];
    assert_eq!((&listed["node"], &listed["add"]), (&json!("b"), &json!({"visits": 10})));
    assert_eq!(listed["time"], "1970-01-01T00:00:20.000000Z");

    assert_eq!(properties(&users, "ann", ReadOptions::default()).await, json!({"name": "from a", "visits": 11}));
    assert_eq!(properties(&users, "ann", by("b")).await, json!({"name": "from b", "visits": 10}));
    assert_eq!(properties(&users, "ann", by(&users.node().to_string())).await, json!({"name": "from a", "visits": 1}));
    assert_eq!(properties(&users, "ann", at("1970-01-01T00:00:19Z")).await, json!({"name": "from b"}));
    assert_eq!(properties(&users, "ann", at("1900-01-01T00:00:00Z")).await, Value::Null);
    let lossless = properties(&users, "ann", ReadOptions { lossless: true, ..ReadOptions::default() }).await;
    let names = lossless["name"]
        .as_array()
        .unwrap()
        .iter()
        .map(|entry| json!([entry["node"], entry["value"], entry["concurrent"]]));
    assert_eq!(Value::from_iter(names), json!([["b", "from b", true], ["a", "from a", true]]));

    users.write(Write::new(Op::Delete, "bob")).await.unwrap();
    let all = ListQuery::default();
    assert_eq!(users.ids(&all, &ReadOptions::default()).await.unwrap().ids, ["ann"]);
    assert_eq!(users.ids(&all, &at("2000-01-01T00:00:00Z")).await.unwrap().ids, ["ann", "bob"]);
    assert_eq!(users.list(&all, &by("b")).await.unwrap().entities[1].properties["name"], "genuine");

    for options in [by("nobody"), at("yesterday")] {
        assert_eq!(users.get("ann", &options).await.unwrap_err().status, 400);
    }
    for query in [ListQuery { cursor: Some("?".into()), ..all.clone() }, ListQuery { limit: Some(0), ..all }] {
        assert_eq!(users.ids(&query, &ReadOptions::default()).await.unwrap_err().status, 400);
    }
}

#[tokio::test]
async fn a_partly_invalid_delta_counts_in_part_in_every_view() {
    let (_server, node, users) = node().await;
    let status = || node.status().into_iter().find(|status| status.name == "users").unwrap();
    let write = patch("ann", json!({"name": 5, "city": "Rom"}), json!({"visits": 10}));
    let write = Write { idempotency_key: Some("k".into()), ..write };
    let (partial, twin) = (remote(&users, 2, 1, 10, &write), remote(&users, 2, 2, 20, &write));
    users.store().append_fetched(&[partial.clone(), partial.clone(), twin]).await.unwrap();
    users.seen().await.unwrap();
    assert_eq!(properties(&users, "ann", ReadOptions::default()).await, Value::Null);
    let author = rhio_core::id::PublicKey::from(key(2).verifying_key()).short();
    let reason = format!("message 3: delta of {author}: some of its changes break the schema; the others count");
    assert_eq!((status().entities, status().rejected, status().last_rejection), (0, 2, Some(reason)));

    users
        .store()
        .append_fetched(&[remote(&users, 2, 3, 30, &patch("ann", json!({"name": "Ann"}), Value::Null))])
        .await
        .unwrap();
    users.seen().await.unwrap();
    for options in [ReadOptions::default(), by("b")] {
        assert_eq!(properties(&users, "ann", options).await, json!({"name": "Ann", "city": "Rom", "visits": 10}));
    }
    assert_eq!(properties(&users, "ann", at("1970-01-01T00:00:29Z")).await, Value::Null);
    for query in [DeltaQuery::default(), DeltaQuery { entity: Some("ann".into()), ..DeltaQuery::default() }] {
        let listed = users.deltas(&query).await.unwrap().deltas;
        assert_eq!((users.count_deltas(&query).await.unwrap(), listed.len()), (3, 3));
        assert_eq!((&listed[0]["set"], &listed[0]["remove"]), (&json!({"city": "Rom"}), &json!([])));
    }

    // The parser's error quotes the value.
    let malformed = String::from_utf8_lossy(&partial.1).replace("10000000", "\"secret\"");
    users.store().append_fetched(&[(partial.0, malformed.into())]).await.unwrap();
    users.seen().await.unwrap();
    assert_eq!(status().last_rejection.unwrap(), "message 5: it is not a well-formed delta");
}

/// Pages through the ids. Each page is followed by a write to a listed entity and the creation of another.
async fn all_ids(collection: &Collection, prefix: &str, limit: usize) -> Vec<String> {
    let (mut query, mut ids) =
        (ListQuery { prefix: Some(prefix.into()), cursor: None, limit: Some(limit) }, Vec::new());
    loop {
        let page = collection.ids(&query, &ReadOptions::default()).await.unwrap();
        assert!(page.ids.len() <= limit);
        ids.extend(page.ids);
        let Some(next) = page.next else { return ids };
        query.cursor = Some(next);
        set(collection, &ids[0], json!({"page": ids.len()})).await;
        set(collection, &format!("new {}", ids.len()), json!({})).await;
    }
}

async fn create(collection: &Collection, ids: &[String]) {
    for ids in ids.chunks(500) {
        try_join_all(ids.iter().map(|id| collection.write(Write::new(Op::Put, id)))).await.unwrap();
    }
}

#[tokio::test]
async fn paging_returns_each_entity_once_during_writes() {
    let (server, _node, users) = node().await;
    let mut ids: Vec<_> = (0..4500).map(|n| format!("u.{n}")).collect();
    ids.extend(["u *>".into(), "uü".into(), "u".repeat(256)]);
    create(&users, &ids).await;
    users.write(Write::new(Op::Delete, ids.swap_remove(7))).await.unwrap();
    ids.sort();
    assert_eq!(all_ids(&users, "u", 1000).await, ids);
    assert_eq!(all_ids(&users, "u.449", 11).await.len(), 11);

    let more: Vec<_> = (4500..12_000).map(|n| format!("u.{n}")).collect();
    create(&users, &more).await;
    ids.extend(more);
    ids.sort();
    let mut listed = all_ids(&users, "u", 700).await;
    assert!(!listed.is_sorted(), "a large collection is listed by shard");
    listed.sort();
    assert_eq!(listed, ids);

    // A lost index gives an error or the whole page, never an empty one.
    let app = async_nats::jetstream::new(server.client().await);
    app.get_stream("RHIO_INDEX_users").await.unwrap().purge().await.unwrap();
    match users.ids(&ListQuery::default(), &ReadOptions::default()).await {
        Ok(page) => assert_eq!(page.ids.len(), 100),
        Err(error) => assert_eq!(error.status, 503),
    }
}

#[tokio::test]
async fn expansions_and_pages_are_bounded() {
    let (_server, node, users) = node().await;
    let (teams, to) = (node.get("teams").unwrap(), |target: &str| json!({"$ref": target}));
    set(&users, "ann", json!({"friends": [to("bob"), to("nobody"), to("missing/x")], "team": to("teams/red")})).await;
    set(&users, "bob", json!({"friend": to("ann")})).await;
    set(&teams, "red", json!({"rival": to("blue")})).await;
    set(&teams, "blue", json!({"lead": to("users/bob")})).await;
    let expand = ReadOptions { expand: true, ..ReadOptions::default() };
    let entity = |target: &str, properties: Value| json!({"$ref": target, "id": target.rsplit('/').next(), "properties": properties});
    let expected = json!({
        "friends": [entity("bob", json!({"friend": to("ann")})), to("nobody"), to("missing/x")],
        "team": entity("teams/red", json!({"rival": entity("blue", json!({"lead": to("users/bob")}))})),
    });
    assert_eq!(properties(&users, "ann", expand.clone()).await, expected);
    let write_back = async |id: &str, view: Value| {
        users.write(Write { op: Op::Put, ..patch(id, view, Value::Null) }).await.unwrap().delta
    };
    assert_eq!(write_back("ann", expected).await, None);

    for n in 0..10 {
        set(&users, &format!("large-{n}"), json!({"text": "x".repeat(60_000)})).await;
    }
    set(&users, "many", json!({"all": vec![to("large-0"); 1000]})).await;
    let all = properties(&users, "many", expand).await;
    assert!(all["all"][0]["id"] == "large-0" && all["all"][999] == to("large-0") && all.to_string().len() < 512 << 10);
    assert_eq!(write_back("many", all).await, None);
    let mut query = ListQuery { prefix: Some("large".into()), ..ListQuery::default() };
    let first = users.list(&query, &ReadOptions::default()).await.unwrap();
    query.cursor = first.next;
    let second = users.list(&query, &ReadOptions::default()).await.unwrap();
    assert_eq!((first.entities.len(), second.entities.len(), second.next), (8, 2, None));
}
