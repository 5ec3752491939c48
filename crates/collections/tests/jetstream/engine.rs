//! The worker: writes, foreign deltas, redefinitions, and recovery from every kind of loss.

use std::sync::Arc;
use std::time::Duration;

use async_nats::jetstream::{self, kv, stream};
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use p2panda_core::SigningKey;
use rhio_collections::store::Slot;
use rhio_collections::sync::{PeerError, Peers, Replication};
use rhio_collections::{
    Change, Collection, CollectionStatus, Collections, DeltaQuery, Error, ListQuery, Member, Spec, State, Written,
};
use rhio_core::id::PublicKey;
use rhio_crdt::{Definition, DeltaId, EntityState, Op, Resolver, Schema, SignedDelta, Write, plan};
use rhio_nats::lease::Lease;
use serde_json::{Value, json};
use testkit::{NatsOptions, NatsServer, eventually};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::{SOON, connect, settings};

const DELTAS: &str = "RHIO_DELTAS_c";
const INDEX: &str = "RHIO_INDEX_c";
const VIEW: &str = "KV_rhio_c";

pub struct NoPeers;

impl Peers for NoPeers {
    fn is_connected(&self, _: &PublicKey) -> bool {
        false
    }

    fn replication(&self, _: &str, _: &PublicKey) -> Replication {
        Replication::Waiting
    }

    fn request(&self, _: PublicKey, _: Bytes) -> BoxFuture<'_, Result<Bytes, PeerError>> {
        Box::pin(async { Err(PeerError::NotConnected) })
    }
}

pub fn key(seed: u8) -> SigningKey {
    SigningKey::from_bytes(&[seed; 32])
}

fn member(seed: u8) -> Member {
    Member { name: format!("node{seed}"), key: Some(key(seed).verifying_key().into()) }
}

/// Node 1's collection with node 2, where `n` is a counter.
fn spec() -> Spec {
    Spec { members: vec![member(2)], resolvers: [("n".into(), Resolver::Sum)].into(), ..Spec::new("c") }
}

/// The same without a member to recover from, so that a loss of deltas holds no request.
fn alone() -> Spec {
    Spec { members: Vec::new(), former_members: vec![member(2)], ..spec() }
}

fn patch(id: &str, properties: Value) -> Write {
    Write { properties: properties.as_object().unwrap().clone(), ..Write::new(Op::Patch, id) }
}

fn add(id: &str, amount: i64) -> Write {
    Write { add: json!({ "n": amount }).as_object().unwrap().clone(), ..Write::new(Op::Patch, id) }
}

fn keyed(write: Write, key: impl ToString) -> Write {
    Write { idempotency_key: Some(key.to_string()), ..write }
}

/// The delta of a node that knows nothing of the entity.
fn delta(seed: u8, n: u64, write: &Write) -> SignedDelta {
    let author = member(seed).key.unwrap();
    let definition =
        Definition { name: "c".into(), members: [author].into(), schema: None, resolvers: spec().resolvers };
    let delta = plan(&definition, &EntityState::default(), write, DeltaId { author, session: 7, n }, n).unwrap();
    SignedDelta::sign(&key(seed), delta.unwrap())
}

struct Node {
    collections: Arc<Collections>,
    collection: Collection,
    lease: Lease,
    js: jetstream::Context,
}

impl Node {
    async fn start(server: &NatsServer, spec: Spec) -> Self {
        let settings = settings(server);
        let lease = Lease::new(1, false, Instant::now() + Duration::from_secs(3600));
        let (client, stop) = (connect(&settings).await, CancellationToken::new());
        let collections = Collections::start(key(1), client, settings.state, lease.clone(), Arc::new(NoPeers), stop);
        collections.reconcile(vec![spec]);
        let collection = collections.get("c").unwrap();
        let node = Self { collections, collection, lease, js: jetstream::new(server.client().await) };
        eventually!(SOON, "the collection is ready", node.collection.ready().await.map_err(|_| node.status()));
        node
    }

    /// Stops without a last checkpoint.
    async fn crash(self) {
        self.lease.set_deadline(Instant::now());
        self.collections.shutdown().await;
    }

    fn status(&self) -> CollectionStatus {
        self.collections.status().pop().unwrap()
    }

    /// Retries as a client would, so that a slow machine fails no test.
    async fn write(&self, write: Write) -> Written {
        let attempt = async || match self.collection.write(write.clone()).await {
            Err(error) if error.status == 503 && !error.maybe_applied => Err(error),
            result => Ok(result.unwrap()),
        };
        eventually!(SOON, "the write is accepted", attempt().await)
    }

    async fn get(&self, id: &str) -> Value {
        let state = eventually!(SOON, "the entity is read", self.collection.state(id).await);
        json!(state.resolved(&self.collection.definition()))
    }

    async fn fetched(&self, deltas: &[SignedDelta]) {
        let deltas: Vec<_> = deltas.iter().map(|signed| (Slot::of(signed.delta()), signed.bytes().clone())).collect();
        assert!(self.collection.store().append_fetched(&deltas).await.unwrap().iter().all(Result::is_ok));
        self.collection.seen().await.unwrap();
    }

    async fn publish(&self, subject: &str, payload: Bytes) {
        self.js.publish(subject.to_owned(), payload).await.unwrap().await.unwrap();
    }

    async fn stream(&self, name: &str) -> stream::Stream {
        self.js.get_stream(name).await.unwrap()
    }

    async fn kv(&self) -> kv::Store {
        eventually!(SOON, "the bucket exists", self.js.get_key_value("rhio_c").await)
    }

    /// The properties in the KV bucket.
    async fn shown(&self, id: &str) -> Value {
        let value = self.kv().await.get(id).await.ok().flatten();
        value.map_or(Value::Null, |value| {
            serde_json::from_slice::<Value>(&value).map_or(json!("junk"), |entity| entity["properties"].clone())
        })
    }

    /// Waits until reads and the KV bucket both give these properties.
    async fn expect(&self, id: &str, properties: Value) {
        eventually!(SOON, format!("{id} is {properties}"), {
            let found = (self.get(id).await, self.shown(id).await);
            if found.0 == properties && found.1 == properties { Ok(()) } else { Err((found, self.status())) }
        });
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_writes_and_retries_apply_once_across_a_crash() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, spec()).await;
    let mut changes = node.collection.changes();

    // More keys than a state lists, each sent twice at once.
    let written = join_all((0..100).map(|i| node.write(keyed(add("a", 1), i / 2)))).await;
    assert!(written.chunks(2).all(|pair| pair[0].delta == pair[1].delta));
    assert_eq!(node.shown("a").await, json!({ "n": 50 }));
    eventually!(SOON, "a change", changes.recv().await == Ok(Change::Entity("a".into())));

    let version = node.collection.state("a").await.unwrap().etag(&node.collection.definition());
    let guarded = |i| keyed(Write { if_match: Some(version.clone()), ..patch("a", json!({ "by": i })) }, 100 + i);
    let results = join_all((0..8).map(|i| node.collection.write(guarded(i)))).await;
    let winner = results.iter().position(Result::is_ok).unwrap();
    assert_eq!(results.iter().filter(|result| result.as_ref().is_err_and(|error| error.status == 412)).count(), 7);
    let (_, reset) = tokio::join!(node.write(add("b", 5)), node.write(patch("b", json!({ "n": 1 }))));
    assert_eq!(json!(reset.entity), json!({ "n": 1 }));
    assert_eq!(node.write(patch("b", json!({ "n": 1 }))).await.delta, None);
    node.write(Write::new(Op::Delete, "b")).await;
    assert_eq!(node.shown("b").await, Value::Null);
    node.crash().await;

    let node = Node::start(&server, spec()).await;
    assert_eq!(node.write(guarded(winner)).await.delta, results[winner].as_ref().unwrap().delta);
    for i in [0, 49] {
        assert_eq!(node.write(keyed(add("a", 1), i)).await.delta, written[i * 2].delta);
        assert_eq!(node.collection.write(keyed(add("a", 2), i)).await.unwrap_err().status, 422);
    }
    // A recovered delta answers a retry, and its twin adds nothing.
    let recovered = delta(1, 1, &keyed(add("a", 10), "lost"));
    node.fetched(std::slice::from_ref(&recovered)).await;
    node.fetched(&[delta(1, 2, &keyed(add("a", 10), "lost"))]).await;
    assert_eq!(node.write(keyed(add("a", 10), "lost")).await.delta, Some(recovered.delta().id));
    node.expect("a", json!({ "n": 60, "by": winner })).await;
    let status = node.status();
    assert_eq!((status.entities, status.deltas, status.rebuilds, status.view_repairs), (1, 56, 0, 0));

    node.collections.reconcile(vec![]);
    eventually!(SOON, "it stops", node.collection.state("a").await.is_err());
    assert!(node.collections.get("c").is_none());
    assert_eq!(node.shown("a").await["n"], 60);
}

#[tokio::test]
async fn rejected_deltas_block_nothing_and_a_redefinition_does_the_least_work() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let schema = Schema::compile(&json!({ "properties": { "age": { "type": "integer" } } })).unwrap();
    let mut spec = Spec { schema: Some(schema), ..spec() };
    let node = Node::start(&server, spec.clone()).await;
    node.write(patch("a", json!({ "size": 1 }))).await;
    node.write(patch("quiet", json!({ "size": 1 }))).await;

    let (valid, stranger) = (delta(2, 1, &add("a", 1)), delta(3, 1, &add("a", 10)));
    let invalid = delta(2, 2, &patch("a", json!({ "age": "old" })));
    node.publish("rhio-deltas.c.x._.w", "junk".into()).await;
    node.publish("rhio-deltas.c.x._.w", valid.bytes().clone()).await;
    let conflict = delta(2, 3, &patch("a", json!({ "size": 9 })));
    node.fetched(&[stranger.clone(), invalid.clone(), valid.clone(), valid, conflict]).await;
    node.expect("a", json!({ "n": 1, "size": 1 })).await;
    let (status, seen) = (node.status(), node.collection.seen().await.unwrap());
    assert_eq!((status.rejected, status.deltas), (4, 4));
    assert!(status.last_rejection.unwrap().ends_with("it breaks the schema"));
    assert!(seen.contains(&stranger.delta().id) && seen.contains(&invalid.delta().id));

    let redefine = async |spec: &Spec, properties, rebuilds| {
        node.collections.reconcile(vec![spec.clone()]);
        node.expect("a", properties).await;
        assert_eq!(node.status().rebuilds, rebuilds);
    };
    spec.members.push(member(4));
    spec.resolvers.insert("size".into(), Resolver::Max);
    redefine(&spec, json!({ "n": 1, "size": 9 }), 0).await;
    spec.former_members.push(member(3));
    redefine(&spec, json!({ "n": 11, "size": 9 }), 1).await;
    spec.schema = None;
    redefine(&spec, json!({ "n": 11, "size": 9, "age": "old" }), 2).await;
    spec.former_members.clear();
    redefine(&spec, json!({ "n": 1, "size": 9, "age": "old" }), 3).await;
    assert_eq!(node.kv().await.entry("quiet").await.unwrap().unwrap().revision, 2);
    node.collections.shutdown().await;

    spec.members[0].key = None;
    let node = Node::start(&server, spec).await;
    assert_eq!((node.get("a").await["n"].clone(), node.status().rebuilds), (json!(1), 0));
    assert_eq!(node.collection.members()[1], member(2));
}

#[tokio::test]
async fn deleted_and_purged_streams_heal_before_the_next_write() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, alone()).await;
    for (round, name) in [INDEX, VIEW, DELTAS].into_iter().cycle().take(6).enumerate() {
        let (id, other) = (format!("e{round}"), format!("other{round}"));
        node.write(add(&id, 1)).await;
        node.write(add(&other, 1)).await;
        if round % 2 == 0 {
            node.collection.applied().await.unwrap();
        }
        if round < 3 {
            node.js.delete_stream(name).await.unwrap();
        } else {
            node.stream(name).await.purge().await.unwrap();
        }
        let (sum, survivor) = if name == DELTAS { (1, Value::Null) } else { (2, json!({ "n": 1 })) };
        assert_eq!(json!(node.write(add(&id, 1)).await.entity), json!({ "n": sum }), "round {round}");
        node.expect(&id, json!({ "n": sum })).await;
        node.expect(&other, survivor).await;
    }
    assert_eq!(node.collection.seen().await.unwrap().len(), 1);
}

#[tokio::test]
async fn single_messages_that_others_remove_or_write_are_repaired() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let mut node = Node::start(&server, alone()).await;
    for id in ["a", "b", "c", "d"] {
        node.write(add(id, 1)).await;
    }
    let kv = node.kv().await;
    kv.put("a", "junk".into()).await.unwrap();
    kv.delete("b").await.unwrap();
    kv.put("foreign", "junk".into()).await.unwrap();
    node.write(add("d", 1)).await;
    for (id, properties) in [("a", json!({ "n": 1 })), ("b", json!({ "n": 1 })), ("foreign", Value::Null)] {
        node.expect(id, properties).await;
    }
    eventually!(SOON, "three repairs", node.status().view_repairs == 3);

    node.collections.shutdown().await;
    node.stream(VIEW).await.purge().filter("$KV.rhio_c.c").await.unwrap();
    node = Node::start(&server, alone()).await;
    assert_eq!((node.shown("c").await, node.status().rebuilds), (json!({ "n": 1 }), 0));

    // The restart empties the cache.
    node.collections.shutdown().await;
    node = Node::start(&server, alone()).await;
    let index = node.stream(INDEX).await;
    index.delete_message(index.cached_info().state.first_sequence).await.unwrap();
    for (id, sum) in [("a", 2), ("b", 2), ("c", 2), ("d", 3)] {
        assert_eq!(json!(node.write(add(id, 1)).await.entity), json!({ "n": sum }));
    }
    node.stream(DELTAS).await.delete_message(1).await.unwrap();
    assert_eq!(json!(node.write(add("a", 1)).await.entity), json!({ "n": 2 }));
    assert_eq!(node.status().rebuilds, 2);
}

#[tokio::test]
async fn a_power_cut_may_take_the_tail_of_any_stream() {
    let cut = async |name: &str, is_running: bool| {
        let mut server = NatsServer::start(NatsOptions::new()).await;
        let mut node = Node::start(&server, alone()).await;
        node.write(add("a", 1)).await;
        node.collection.applied().await.unwrap();
        server.stop().await;
        let copy = server.snapshot_store();
        server.restart().await;
        node.write(keyed(add("a", 10), "k")).await;
        node.write(add("b", 1)).await;
        node.collection.applied().await.unwrap();
        if !is_running {
            node.collections.shutdown().await;
        }
        server.stop().await;
        server.restore_stream(&copy, name);
        server.restart().await;
        if !is_running {
            // Replication refills the lost sequences first.
            let js = jetstream::new(server.client().await);
            for n in 1..=3 {
                let signed = delta(2, n, &add("z", 1));
                let subject = format!("rhio-deltas.c.{}._.w", rhio_crdt::entity_token("z"));
                js.publish(subject, signed.bytes().clone()).await.unwrap().await.unwrap();
            }
            node = Node::start(&server, alone()).await;
            node.expect("z", json!({ "n": 3 })).await;
        }
        assert_eq!(json!(node.write(keyed(add("a", 10), "k")).await.entity), json!({ "n": 11 }), "{name}");
        node.expect("a", json!({ "n": 11 })).await;
        node.expect("b", if name == DELTAS { Value::Null } else { json!({ "n": 1 }) }).await;
        assert_eq!(node.status().writes, 3 * u64::from(is_running) + u64::from(name == DELTAS));
    };
    join_all([(DELTAS, true), (DELTAS, false), (INDEX, true), (VIEW, true)].map(|(name, runs)| cut(name, runs))).await;
}

#[tokio::test]
async fn a_flush_that_stopped_before_its_checkpoint_counts_nothing_twice() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, spec()).await;
    let checkpoint = async || {
        node.collection.applied().await.unwrap();
        let record = node.collection.store().checkpoint().await.unwrap().unwrap();
        let end = record.payload.iter().position(|byte| *byte == b'\n').unwrap();
        let header: Value = serde_json::from_slice(&record.payload[..end]).unwrap();
        (header, record.payload.slice(end..), record.subject)
    };
    node.write(add("a", 1)).await;
    let (mut old, seen, subject) = checkpoint().await;
    node.write(add("a", 1)).await;
    node.write(add("b", 1)).await;
    let (new, ..) = checkpoint().await;
    node.collections.shutdown().await;
    old["horizon"] = json!({ "anchor": new["anchor"], "entities": 2 });
    node.publish(str::from_utf8(&subject).unwrap(), [old.to_string().as_bytes(), &seen].concat().into()).await;

    let node = Node::start(&server, spec()).await;
    assert_eq!((node.get("a").await, node.get("b").await), (json!({ "n": 2 }), json!({ "n": 1 })));
    let status = node.status();
    assert_eq!((status.entities, status.deltas, status.rebuilds, status.view_repairs), (2, 3, 0, 0));
}

#[tokio::test]
async fn a_failed_append_leaves_no_trace_and_says_what_happened() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, spec()).await;
    node.write(add("a", 1)).await;
    let config = node.stream(DELTAS).await.cached_info().config.clone();

    node.js.update_stream(stream::Config { max_messages: 2, ..config.clone() }).await.unwrap();
    let results = join_all([10, 100, 1000].map(|amount| node.collection.write(add("a", amount)))).await;
    assert_eq!(json!(results[0].as_ref().unwrap().entity), json!({ "n": 11 }));
    for error in results[1..].iter().map(|result| result.as_ref().unwrap_err()) {
        assert_eq!((error.status, error.maybe_applied), (503, false), "{error}");
    }

    node.js.update_stream(stream::Config { subjects: vec!["elsewhere".into()], ..config.clone() }).await.unwrap();
    let error = node.collection.write(add("a", 5)).await.unwrap_err();
    assert_eq!((error.status, error.maybe_applied), (503, true), "{error}");
    eventually!(SOON, "the failure shows", node.status().state == State::Failed);
    assert!(node.status().error.unwrap().message.contains(DELTAS));
    node.js.update_stream(config).await.unwrap();
    assert_eq!(json!(node.write(add("a", 1)).await.entity), json!({ "n": 12 }));
    assert_eq!(node.status().error, None);
}

#[tokio::test]
async fn states_survive_eviction_and_may_exceed_max_payload() {
    let server = NatsServer::start(NatsOptions::new().max_payload(64 << 10)).await;
    let node = Node::start(&server, spec()).await;
    let text = "x".repeat(50_000);
    node.write(patch("big", json!({ "own": text }))).await;
    node.fetched(&[delta(2, 1, &patch("big", json!({ "other": text }))), delta(2, 2, &add("big", 1))]).await;
    let placeholder = node.kv().await.get("big").await.unwrap().unwrap();
    assert_eq!(serde_json::from_slice::<Value>(&placeholder).unwrap(), json!({ "id": "big", "oversized": true }));

    // More than the cache holds.
    join_all((0..200).map(|i| node.write(patch(&format!("e{i}"), json!({ "text": text, "i": i }))))).await;
    for i in 0..200 {
        assert_eq!(node.get(&format!("e{i}")).await["i"], i);
    }
    assert_eq!(node.get("big").await, json!({ "own": text, "other": text, "n": 1 }));
    node.write(patch("big", json!({ "other": null }))).await;
    node.expect("big", json!({ "own": text, "n": 1 })).await;
    assert_eq!((node.status().entities, node.status().rebuilds), (201, 0));
}

#[tokio::test]
async fn a_backlog_is_folded_and_a_crash_during_its_rebuild_loses_nothing() {
    const COUNT: u64 = 2000;
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, spec()).await;
    // Large enough for checkpoints in the middle of the rebuild.
    let padded =
        |n: u64| Write { add: add("", 1).add, ..patch(&format!("e{}", n % 1000), json!({ "t": "x".repeat(2000) })) };
    let deltas: Vec<_> = (1..=COUNT).map(|n| delta(2, n, &padded(n))).collect();
    let deltas: Vec<_> = deltas.iter().map(|signed| (Slot::of(signed.delta()), signed.bytes().clone())).collect();
    node.collection.store().append_fetched(&deltas).await.unwrap();
    assert_eq!(node.write(add("e0", 1)).await.entity.unwrap()["n"], 3);

    let mut spec = spec();
    spec.schema = Some(Schema::compile(&json!({ "type": "object" })).unwrap());
    node.collections.reconcile(vec![spec.clone()]);
    let is_midway = |status: CollectionStatus| status.rebuilds == 1 && (1200..COUNT).contains(&status.deltas);
    let is_done = |status: CollectionStatus| status.rebuilds == 1 && status.state == State::Ready;
    while !is_midway(node.status()) && !is_done(node.status()) {
        tokio::task::yield_now().await;
    }
    node.crash().await;
    let node = Node::start(&server, spec).await;
    assert_eq!((node.get("e0").await["n"].clone(), node.get("e1").await["n"].clone()), (json!(3), json!(2)));
    let status = node.status();
    assert_eq!((status.entities, status.deltas, status.rebuilds, status.view_repairs), (1000, COUNT + 1, 0, 0));
}

#[tokio::test]
async fn changes_that_a_full_index_or_bucket_refuses_survive_eviction_and_a_crash() {
    const ENTITIES: u64 = 130;
    for name in [INDEX, VIEW] {
        let server = NatsServer::start(NatsOptions::new()).await;
        let node = Node::start(&server, spec()).await;
        let config = node.stream(name).await.cached_info().config.clone();
        node.js.update_stream(stream::Config { max_messages: 4, ..config.clone() }).await.unwrap();
        // More than both generations of the cache hold, and a duplicate.
        let large = json!({ "text": "x".repeat(55_000) });
        let mut deltas: Vec<_> = (1..ENTITIES).map(|n| delta(2, n, &patch(&n.to_string(), large.clone()))).collect();
        deltas.extend([(); 2].map(|()| delta(2, ENTITIES, &add("sum", 5))));
        for batch in deltas.chunks(16) {
            node.fetched(batch).await;
        }
        let assert_complete = async |node: &Node| {
            let all = ListQuery { limit: Some(1000), ..ListQuery::default() };
            assert_eq!(node.collection.ids(&all, &Default::default()).await.unwrap().ids.len() as u64, ENTITIES);
            let of_sum = DeltaQuery { entity: Some("sum".into()), ..DeltaQuery::default() };
            assert_eq!(node.collection.count_deltas(&of_sum).await.unwrap(), 1);
            assert_eq!(node.get("sum").await, json!({ "n": 5 }));
            assert_eq!((node.status().entities, node.status().rebuilds), (ENTITIES, 0));
        };
        assert_complete(&node).await;
        node.crash().await;

        let node = Node::start(&server, spec()).await;
        assert_complete(&node).await;
        assert!(node.status().full.unwrap().contains(name));
        let error = node.collection.write(add("sum", 1)).await.unwrap_err();
        assert_eq!((error.status, error.maybe_applied), (503, false), "{error}");
        node.js.update_stream(config).await.unwrap();
        eventually!(SOON, "the flush succeeds", node.status().full.is_none());
        assert_eq!(node.stream(VIEW).await.cached_info().state.messages, ENTITIES);
        node.crash().await;
        assert_complete(&Node::start(&server, spec()).await).await;
    }
}

/// Adds 1 to each of this many new entities, with the idempotency key `k`.
fn import(count: u64) -> impl Iterator<Item = (u64, Result<Write, Error>)> {
    (0..count).map(|n| (n, Ok(keyed(add(&format!("e{n}"), 1), "k"))))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn overlapping_batches_reach_the_bucket_before_their_replies_and_count_no_twin() {
    const COUNT: u64 = 6000;
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, spec()).await;
    let mut batch = node.collection.batch(import(COUNT));
    while let Some((n, written)) = batch.next().await {
        written.unwrap();
        if n % 250 != 0 {
            continue;
        }
        assert_eq!(node.shown(&format!("e{n}")).await, json!({ "n": 1 }));
        // After a streak of own deltas, twins arrive for writes at every stage of the pipeline.
        if (2000..5000).contains(&n) {
            let twin = |n| delta(1, n, &keyed(add(&format!("e{n}"), 1), "k"));
            let twins = [n + 1, n + 302, n + 603, n + 904].map(twin);
            let twins = twins.map(|signed| (Slot::of(signed.delta()), signed.bytes().clone()));
            node.collection.store().append_fetched(&twins).await.unwrap();
        }
    }
    let seen = node.collection.seen().await.unwrap();
    assert_eq!(seen.ranges().filter(|(_, session, _)| *session != 7).count(), 1, "a repeated plan skips no id");
    node.crash().await;

    let node = Node::start(&server, spec()).await;
    let states = node.collection.states((0..COUNT).map(|n| format!("e{n}")).collect()).await.unwrap();
    for state in states {
        assert_eq!(json!(state.resolved(&node.collection.definition())), json!({ "n": 1 }), "{}", state.id());
    }
    let status = node.status();
    assert_eq!((status.entities, status.rebuilds, status.view_repairs), (COUNT, 0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_deltas_of_others_arrive_after_a_streak_of_own_ones() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, spec()).await;
    let mut batch = node.collection.batch(import(3000));
    while let Some((_, written)) = batch.next().await {
        written.unwrap();
    }
    let other = delta(2, 1, &add("e0", 10));
    node.collection.store().append_fetched(&[(Slot::of(other.delta()), other.bytes().clone())]).await.unwrap();
    node.expect("e0", json!({ "n": 11 })).await;
    let status = node.status();
    assert_eq!((status.deltas, status.rebuilds, status.view_repairs), (3001, 0, 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stream_that_fills_during_overlapping_batches_loses_no_acknowledged_write() {
    const COUNT: u64 = 8000;
    for name in [INDEX, VIEW, DELTAS] {
        let server = NatsServer::start(NatsOptions::new()).await;
        let node = Node::start(&server, spec()).await;
        let config = node.stream(name).await.cached_info().config.clone();
        node.js.update_stream(stream::Config { max_messages: 1500, ..config.clone() }).await.unwrap();
        let mut acknowledged = Vec::new();
        let mut batch = node.collection.batch(import(COUNT));
        while let Some((n, written)) = batch.next().await {
            match written {
                Ok(_) => acknowledged.push(format!("e{n}")),
                Err(error) => assert_eq!((error.status, error.maybe_applied), (503, false), "{name}: {error}"),
            }
        }
        let count = acknowledged.len() as u64;
        assert!((1500..COUNT).contains(&count), "{name}: {count}");
        node.js.update_stream(config).await.unwrap();
        eventually!(SOON, "there is space", node.status().full.is_none());
        node.collection.applied().await.unwrap();
        assert_eq!(node.stream(VIEW).await.cached_info().state.messages, count, "{name}");
        node.crash().await;

        let node = Node::start(&server, spec()).await;
        assert!(node.collection.states(acknowledged).await.unwrap().iter().all(|state| state.exists()), "{name}");
        let status = node.status();
        assert_eq!((status.entities, status.deltas, status.rebuilds), (count, count, 0), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_foreign_write_to_the_index_leaves_no_outcome_unknown() {
    let server = NatsServer::start(NatsOptions::new()).await;
    let node = Node::start(&server, spec()).await;
    let foreign = node.stream(INDEX).await.cached_info().config.subjects[0].replace(['*', '>'], "foreign");
    let mut acknowledged = 0;
    let mut batch = node.collection.batch(import(12_000));
    while let Some((n, written)) = batch.next().await {
        match written {
            Ok(_) if n % 250 == 0 => assert_eq!(node.shown(&format!("e{n}")).await, json!({ "n": 1 })),
            Ok(_) => {}
            Err(ref error) => assert!(!error.maybe_applied, "{error}"),
        }
        acknowledged += u64::from(written.is_ok());
        if n % 2000 == 1000 {
            node.js.publish(foreign.clone(), "x".into()).await.unwrap().await.unwrap();
        }
    }
    eventually!(SOON, "a rebuilt index", {
        let status = node.status();
        status.rebuilds > 0 && status.state == State::Ready && status.entities == acknowledged
    });
}
