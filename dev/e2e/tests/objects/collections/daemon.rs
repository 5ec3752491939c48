//! `collections` in the daemon: configuration errors, `rhio check`, replication, reloads, status and failover.

use common::ha::{self, Fault};
use common::{SOON, counted};
use serde_json::{Value, json};
use testkit::{Rhio, eventually};

use crate::collections::sites::{Site, TOKEN, finish, sites, start, try_send};

async fn check(rhio: &Rhio, arguments: &[&str]) -> (Option<i32>, Vec<Value>) {
    let output = rhio.cli(&[&["check", "--json"], arguments].concat()).await;
    (output.status.code(), serde_json::from_slice(&output.stdout).unwrap())
}

fn named<'a>(list: &'a Value, field: &str, name: &str) -> &'a Value {
    list.as_array().unwrap().iter().find(|item| item[field] == name).unwrap_or(&Value::Null)
}

async fn wait_for_health(site: &Site, wanted: &str) -> Value {
    site.wait_for("/status", |status| status["health"]["status"] == wanted).await
}

#[tokio::test]
async fn configuration_errors_name_their_line() {
    let mut rhio = Rhio::builder("a").build();
    rhio.write_config_text(
        "collections:
  - name: _votes
  - name: users
    members: [hamburg, hamburg]
    schema:
      properties:
        age:
          type: whole
    resolve: { visits: total }
  - { name: Users, schema: '{\"type\": ' }
  - { name: remote, schema: { $ref: 'file:///schema.json' } }
subscribe:
  nats_subjects:
    - { subject: s, stream: KV_rhio_users, node: hamburg }
  s3_buckets:
    - { remote_bucket: out, local_bucket: in, node: hamburg, require: valid }
",
    );
    let (status, findings) = check(&rhio, &["--offline"]).await;
    let expected = [
        ":2: collections[0].name: ",
        ":4: collections[1].members[1]: \"hamburg\" is already listed",
        ":8: collections[1].schema.properties.age.type: is not a valid JSON Schema",
        ":9: collections[1].resolve.visits: ",
        ":10: collections[2].schema: ",
        ":10: collections[2].name: \"users\" is already the name of collections[1]",
        ":11: collections[3].schema",
        ":14: subscribe.nats_subjects[0].stream: \"KV_rhio_users\" belongs to the collection",
        ":16: subscribe.s3_buckets[0].require: needs voters",
    ];
    assert_eq!((status, findings.len()), (Some(2), expected.len()), "{findings:#?}");
    for (finding, expected) in findings.iter().zip(expected) {
        assert!(finding["detail"].as_str().unwrap().contains(expected), "{expected} in {finding}");
    }

    rhio.write_config_text("validation:\n  subject: datasets.*\n  timeout: 0s\n");
    let (status, findings) = check(&rhio, &["--offline"]).await;
    assert_eq!((status, findings.len()), (Some(2), 2), "{findings:#?}");

    rhio.write_config_text(
        "collections:
  - name: users
    schema: { properties: { visits: { type: [integer, 'null'] }, tags: { type: string }, score: { type: array } } }
    resolve: { vists: sum, tags: union, score: sum, visits: sum, unrelated: max }
",
    );
    let (status, findings) = check(&rhio, &["--offline"]).await;
    let warnings: Vec<_> = findings.iter().filter(|finding| finding["result"] == "warn").collect();
    assert_eq!((status, warnings.len()), (Some(0), 3), "{findings:#?}");
    for expected in ["vists: is not among the schema's properties", "tags: union needs an array", "score: sum needs"] {
        assert!(warnings.iter().any(|finding| finding["detail"].as_str().unwrap().contains(expected)), "{warnings:#?}");
    }

    // Helm writes large numbers with an exponent.
    let schema = "{ maxProperties: 1e+06, enum: ['1', 1, 1.5, True, yes, null] }";
    rhio.write_config_text(&format!("collections: [{{ name: users, schema: {schema} }}]\nvalidation: {{}}\n"));
    let (status, findings) = check(&rhio, &["--offline"]).await;
    assert_eq!(status, Some(0));
    assert!(findings.len() == 3 && findings.iter().all(|finding| finding["result"] == "ok"), "{findings:#?}");
    let config = rhio_config::load_from(&Default::default(), &Default::default(), rhio.folder()).unwrap().config;
    let expected = json!({"maxProperties": 1_000_000, "enum": ["1", 1, 1.5, true, "yes", null]});
    assert_eq!(config.collections[0].schema, Some(expected));
}

#[tokio::test]
async fn one_entry_starts_quietly_follows_reloads_and_reports_a_mismatch() {
    let [mut a, mut b] = sites(["a", "b"]).await;
    // By name, and by key with this node listed.
    let users = |members: Value| json!({"name": "users", "members": members, "resolve": {"visits": "sum"}});
    let (at_a, at_b) = (users(json!(["b"])), users(json!([a.rhio.public_key(), b.rhio.public_key()])));
    a.configure(json!({"collections": [at_a]}));
    b.configure(json!({"collections": [at_b]}));
    let mut both = [a, b];
    start(&mut both).await;
    let [mut a, mut b] = both;
    a.ok("PUT", "/collections/users/entities/ann", json!({"properties": {"city": "Berlin"}})).await;
    b.wait_for_entity("users", "ann", json!({"city": "Berlin"})).await;
    let status = wait_for_health(&b, "Running").await;
    assert_eq!(named(&status["subscriptions"], "label", "users@a")["stream"], "RHIO_DELTAS_users", "{status}");
    assert_eq!(status["subscriptions"].as_array().unwrap().len(), 1);
    assert!(named(&status["publications"], "label", "users@self").is_object(), "{status}");
    eventually!(SOON, "replication to deliver the delta", counted(&b, "rhio_applied_messages_total").await >= 1.0);
    eventually!(SOON, "the entity to be counted", counted(&b, "rhio_collection_entities").await == 1.0);

    // A reload adds two collections, and changes a resolver at one site.
    b.rhio.allow_event("collection_member_problem");
    a.rhio.allow_event("collection_member_problem");
    let changed = json!({"name": "users", "members": ["b"], "resolve": {"visits": "max"}});
    a.configure(json!({"collections": [changed, {"name": "notes"}], "validation": {}}));
    let status = wait_for_health(&a, "Degraded").await;
    assert_eq!(named(&status["health"]["problems"], "code", "collection-mismatch")["what"], "collection 'users'");
    assert_eq!(named(&status["collections"], "name", "users")["members"][0]["differs"], json!(["resolvers"]));
    assert!(status["health"]["ready"] == true && named(&status["collections"], "name", "_votes").is_object());
    a.ok("PUT", "/collections/notes/entities/n", json!({"properties": {}})).await;
    assert_eq!(counted(&a, "rhio_collection_member_mismatch").await, 1.0);
    let text = String::from_utf8(a.rhio.cli(&["status"]).await.stdout).unwrap();
    assert!(text.contains("Collections (3)") && text.contains("b: mismatch; differs in resolvers"), "{text}");
    let (_, findings) = check(&a.rhio, &[]).await;
    assert_eq!(named(&json!(findings), "name", "users")["result"], "warn", "{findings:#?}");

    a.configure(json!({"collections": [at_a]}));
    assert_eq!(wait_for_health(&a, "Running").await["collections"].as_array().unwrap().len(), 1);
    assert_eq!(a.send("GET", "/collections/notes/entities/n", Value::Null).await.status, 404);
    assert!(!a.rhio.has_event("router_restarting"));
    finish([a, b]).await;
}

#[tokio::test]
async fn a_blocked_collection_a_known_non_member_and_a_wrong_server_are_refused() {
    let [mut a, mut b] = sites(["a", "b"]).await;
    b.create_stream("COPY", &["rhio-deltas.users.>"]).await;
    b.subscribe("rhio-deltas.users.>", "COPY", &a);
    common::expect_restarts(&mut b);
    b.rhio.allow_event("not-published-for-us");
    a.nodes[0]["endpoints"] = json!([]);
    a.create_stream("OTHER", &["rhio-deltas.taken.>"]).await;
    a.configure(json!({"collections": [{"name": "users"}, {"name": "taken"}]}));
    let (status, findings) = check(&a.rhio, &[]).await;
    let failed: Vec<_> = findings.iter().filter(|finding| finding["result"] == "fail").collect();
    assert!(status == Some(1) && failed.len() == 1 && failed[0]["name"] == "taken", "{findings:#?}");
    assert!(failed[0]["detail"].as_str().unwrap().contains("'OTHER' already captures"), "{findings:#?}");

    // The collection and its publication wait for the delta stream.
    a.rhio.allow_events(["collection_interrupted", "stream-missing"]);
    a.start().await;
    let status = a.wait_for("/status", |status| status["health"]["ready"] == true).await;
    assert_eq!(named(&status["health"]["problems"], "code", "collection-failed")["what"], "collection 'taken'");
    a.ok("PUT", "/collections/users/entities/ann", json!({"properties": {}})).await;
    common::delete_stream(&a, "OTHER").await;
    wait_for_health(&a, "Running").await;

    // The publication is for members only.
    a.rhio.allow_event("subject_subscription_denied");
    let member = Rhio::builder("member").build().public_key();
    a.configure(json!({"collections": [{"name": "users", "members": [member]}]}));
    a.wait_for("/publications", |publications| publications[0]["sealed"]["messages"] == 1).await;
    b.start().await;
    common::waits_with(&b, "not-published-for-us", "").await;
    assert_eq!(b.stream_len("COPY").await, 0);

    // A reload does not move the collection to a server that lacks its deltas.
    a.rhio.allow_text("RHIO_DELTAS_users");
    a.rhio.rewrite_config(|config| config.nats(&b.nats));
    a.rhio.reload();
    let is_refused = |status: &Value| named(&status["health"]["problems"], "code", "config-reload-refused").is_object();
    a.wait_for("/status", is_refused).await;
    a.get("/collections/users/entities/ann").await;
    finish([a, b]).await;
}

#[tokio::test]
async fn a_member_joins_later_and_the_next_leader_takes_over() {
    let [mut a, mut b] = sites(["a", "b"]).await;
    for site in [&mut a, &mut b] {
        site.nodes.clear();
        site.rhio.allow_event("peer-not-joined");
        site.configure(json!({"collections": [{"name": "users", "members": ["a", "b"], "resolve": {"n": "sum"}}]}));
    }
    let mut a = ha::Site::new(a.cluster, 2).await;
    let (leader, ()) = tokio::join!(a.start(), b.start());
    let add = async |url: String| {
        let response = try_send(&url, "PATCH", "/collections/users/entities/x", &[], json!({"add": {"n": 1}})).await;
        response.map(|response| (response.status, response.json()["properties"]["n"].clone()))
    };
    assert_eq!(add(b.rhio.http_url()).await, Some((201, json!(1))));
    let standby = a.standby().await;
    assert_eq!(add(a.replicas[standby].http_url()).await, Some((201, json!(1))));
    // A batch is larger than any other request.
    let lines = r#"{"id": "y", "properties": {}}"#.to_owned() + &"\n".repeat(200_000) + "bad";
    let batch =
        a.replicas[standby].request("POST", "/api/v1/collections/users/batch", Some(TOKEN), &lines).await.json();
    assert_eq!((&batch["written"], &batch["errors"][0]["line"]), (&json!(1), &json!(200_001)), "{batch}");
    assert!(!a.replicas[standby].get("/metrics").await.body.contains("rhio_collection_state"));

    let token = b.rhio.cli_ok(&["invite", "--name", "a", "--endpoint", &b.rhio.endpoint()]).await;
    a.replicas[leader].cli_ok(&["join", &token, "--name", "b"]).await;
    b.wait_for_entity("users", "x", json!({"n": 2})).await;

    let (_, next) = a.fail_over(Fault::Terminate).await;
    let url = a.replicas[next].http_url();
    eventually!(SOON, "the next leader to have both writes", {
        let response = try_send(&url, "GET", "/collections/users/entities/x", &[], Value::Null).await;
        response.is_some_and(|response| response.status == 200 && response.json()["properties"]["n"] == 2)
    });
    assert_eq!(add(url).await, Some((200, json!(3))));
    b.wait_for_entity("users", "x", json!({"n": 3})).await;
    tokio::join!(a.finish(), finish([b]));
}
