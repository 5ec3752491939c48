//! Collections over HTTP and NATS.

use std::collections::BTreeSet;
use std::time::Duration;

use async_nats::{Client, HeaderMap, RequestErrorKind};
use common::{SOON, ha};
use futures_util::future::join_all;
use futures_util::{StreamExt, stream};
use rhio_api::openapi;
use rhio_api::operations::encoded;
use serde_json::{Value, json};
use testkit::{Answer, Cluster, NatsOptions, eventually};

use crate::collections::sites::{Site, TOKEN, finish, sharing, try_send};

const USERS: &str = "/collections/users";
const NONE: Value = Value::Null;

fn users() -> Value {
    let schema = json!({"type": "object", "properties": {"age": {"type": "integer", "minimum": 0}}});
    json!({"name": "users", "members": [], "schema": schema, "resolve": {"visits": "sum", "tags": "union"}})
}

fn entity(id: &str) -> String {
    format!("{USERS}/entities/{}", encoded(id))
}

fn set(properties: Value) -> Value {
    json!({"properties": properties})
}

fn etag(response: &Answer) -> String {
    response.header("etag").unwrap_or_else(|| panic!("no ETag: {} {}", response.status, response.body)).to_owned()
}

#[track_caller]
fn assert_error(response: &Answer, status: u16, path: Option<&str>, text: &str) {
    let error = response.json();
    assert_eq!((response.status, error["path"].as_str()), (status, path), "{error}");
    assert!(error["error"].as_str().unwrap().contains(text), "{error}");
}

#[track_caller]
fn assert_schema(document: &Value, schema: &Value, instance: &Value) {
    let mut schema = schema.clone();
    schema.as_object_mut().expect("it is described").insert("components".into(), document["components"].clone());
    let validator = jsonschema::draft202012::new(&schema).unwrap();
    assert_eq!(validator.validate(instance).map_err(|error| error.to_string()), Ok(()), "{instance}");
}

/// The items of all pages.
async fn all_pages(site: &Site, query: &str, field: &str) -> Vec<Value> {
    let (mut items, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = site.get(&format!("{USERS}/{field}?limit=2&{query}{cursor}")).await;
        assert!(page[field].as_array().unwrap().len() <= 2, "{page}");
        items.extend(page[field].as_array().unwrap().iter().cloned());
        let Some(next) = page["next"].as_str() else { return items };
        cursor = format!("&cursor={next}");
    }
}

/// The status and the JSON of a reply. `None` without responders.
async fn try_request(client: &Client, subject: &str, payload: String) -> Option<(u16, Value)> {
    let request = async_nats::Request::new().payload(payload.into()).timeout(Some(SOON));
    let reply = match client.send_request(format!("rhio.collections.{subject}"), request).await {
        Err(error) if error.kind() == RequestErrorKind::NoResponders => return None,
        reply => reply.unwrap(),
    };
    let code = reply.headers.as_ref().and_then(|headers| headers.get("Nats-Service-Error-Code"));
    Some((code.map_or(200, |code| code.as_str().parse().unwrap()), serde_json::from_slice(&reply.payload).unwrap()))
}

async fn request(client: &Client, operation: &str, fields: Value) -> (u16, Value) {
    try_request(client, &format!("users.{operation}"), fields.to_string()).await.unwrap()
}

async fn wait_for_service(client: &Client, collection: &str) {
    let subject = format!("{collection}.count");
    eventually!(SOON, "the service", matches!(try_request(client, &subject, String::new()).await, Some((200, _))));
}

#[tokio::test]
async fn every_route_and_view_works_as_described() {
    let [a] = sharing(["a"], users()).await;
    let document = openapi::document();
    let described = async |method: &str, route: &str, path: &str, body: Value, status: u16| {
        let response = a.send(method, &format!("{USERS}/{path}"), body).await;
        assert_eq!(response.status, status, "{method} {path}: {}", response.body);
        let operation =
            &document["paths"][format!("/api/v1/collections/{{collection}}/{route}")][method.to_lowercase()];
        let schema = &operation["responses"][status.to_string()]["content"]["application/json"]["schema"];
        assert_schema(&document, schema, &response.json());
        for token in [None, Some("wrong")] {
            assert_eq!(a.rhio.request(method, &format!("/api/v1{USERS}/{path}"), token, "{").await.status, 401);
        }
        response
    };
    assert_eq!(a.rhio.get("/api/v1/collections").await.json()["collections"][0]["name"], "users");
    let bucket = async_nats::jetstream::new(a.client().await).get_key_value("rhio_users").await.unwrap();
    let mut watch = bucket.watch("ann").await.unwrap();
    let mut watched = async || tokio::time::timeout(SOON, watch.next()).await.unwrap().unwrap().unwrap();

    let ann = json!({"id": "ann", "properties": {"age": 30, "visits": 1, "ratio": 0.912_755_577_277_721_7}});
    let created = described("POST", "entities", "entities", ann.clone(), 201).await;
    assert_eq!(created.header("location"), Some("/api/v1/collections/users/entities/ann"));
    assert!(created.body.contains("0.9127555772777217"), "{}", created.body);
    assert_eq!(serde_json::from_slice::<Value>(&watched().await.value).unwrap(), created.json());
    described("POST", "entities", "entities", ann, 409).await;
    let change = json!({"properties": {"age": 31, "ratio": null}, "add": {"visits": 2, "tags": ["x"]}});
    let patched = described("PATCH", "entities/{id}", "entities/ann", change, 200).await;
    assert_eq!(patched.json(), json!({"id": "ann", "properties": {"age": 31, "visits": 3, "tags": ["x"]}}));
    assert_eq!(serde_json::from_slice::<Value>(&watched().await.value).unwrap(), patched.json());
    let read = described("GET", "entities/{id}", "entities/ann", NONE, 200).await;
    let unchanged = described("PUT", "entities/{id}", "entities/ann", read.json(), 200).await;
    assert_eq!((unchanged.json(), etag(&unchanged), etag(&read)), (patched.json(), etag(&patched), etag(&patched)));
    assert_eq!(a.send_with("GET", &entity("ann"), &[("if-none-match", &etag(&read))], NONE).await.status, 304);
    assert_eq!(a.send_with("GET", &entity("ann"), &[("if-match", &etag(&created))], NONE).await.status, 412);

    let lossless = described("GET", "entities/{id}", "entities/ann?view=lossless", NONE, 200).await.json();
    assert_schema(&document, &document["components"]["schemas"]["LosslessEntity"], &lossless);
    let age = &lossless["properties"]["age"][0];
    assert_eq!([&age["value"], &age["node"], &age["author"]], [&json!(31), &json!("a"), &json!(a.rhio.public_key())]);
    let deltas = described("GET", "deltas", "deltas?entity=ann", NONE, 200).await.json();
    let first = deltas["deltas"][0]["time"].as_str().unwrap();
    for at in [first.to_owned(), first.replace('Z', "+00:00")] {
        assert_eq!(a.get(&format!("{}?at={at}&author=a", entity("ann"))).await, created.json());
    }
    described("GET", "entities/{id}", "entities/ann?at=2001-01-01T00:00:00Z", NONE, 404).await;
    let by_key = format!("deltas/count?author={}", a.rhio.public_key());
    assert_eq!(described("GET", "deltas/count", &by_key, NONE, 200).await.json(), json!({"count": 2}));

    let friends = json!({"friends": [{"$ref": "users/ann"}, {"$ref": "nobody"}]});
    described("PUT", "entities/{id}", "entities/bob", set(friends), 201).await;
    let expanded = a.get(&format!("{}?expand=true", entity("bob"))).await["properties"]["friends"].take();
    assert_eq!((&expanded[0]["properties"]["age"], &expanded[1]), (&json!(31), &json!({"$ref": "nobody"})));

    let odd = ["a b", "größe 世界", ".a..b.", "*", "a.>", "50%+?#", "count"];
    for id in odd {
        let created = a.send("POST", &format!("{USERS}/entities"), json!({"id": id, "properties": {"n": id}})).await;
        let location = created.header("location").unwrap().strip_prefix("/api/v1").unwrap();
        assert_eq!(a.get(location).await, json!({"id": id, "properties": {"n": id}}));
    }
    let mut ids = all_pages(&a, "", "ids").await;
    ids.sort_by_key(Value::to_string);
    assert_eq!(json!(ids), json!(odd.into_iter().chain(["ann", "bob"]).collect::<BTreeSet<_>>()));
    assert_eq!(all_pages(&a, "prefix=a&view=lossless", "entities").await.len(), 3);
    assert_eq!(all_pages(&a, "author=a", "deltas").await.len(), 10);
    assert_eq!(described("GET", "ids", "ids?prefix=b&limit=99999", NONE, 200).await.json()["ids"], json!(["bob"]));
    described("GET", "entities", "entities?expand", NONE, 200).await;

    described("DELETE", "entities/{id}", "entities/ann", NONE, 200).await;
    assert_eq!(watched().await.operation, async_nats::jetstream::kv::Operation::Delete);
    described("DELETE", "entities/{id}", "entities/ann", NONE, 404).await;
    described("PUT", "entities/{id}", "entities/ann", set(json!({"age": -1})), 422).await;
    finish([a]).await;
}

#[tokio::test]
async fn invalid_requests_get_clear_errors_and_store_nothing() {
    let [a] = sharing(["a"], users()).await;
    let (x, entities) = (entity("x"), format!("{USERS}/entities"));
    let nested = |depth| (0..depth).fold(json!(1), |inner, _| json!([inner]));
    for (method, path, body, status, pointer, text) in [
        ("PUT", &x, set(json!({"age": "old"})), 422, Some("/properties/age"), "integer"),
        ("PATCH", &x, json!({"add": {"age": 1}}), 422, Some("/add/age"), "sum"),
        ("PATCH", &x, json!({"age": 1}), 400, Some("/age"), "unknown field 'age'"),
        ("PATCH", &x, json!({"if_match": "1"}), 400, Some("/if_match"), "unknown field"),
        ("PATCH", &x, json!({"properties": []}), 400, Some("/properties"), "an object"),
        ("PATCH", &x, json!([]), 400, None, "JSON object"),
        ("PUT", &x, NONE, 400, Some("/properties"), "required"),
        ("PUT", &x, json!({"id": "y", "properties": {}}), 400, Some("/id"), "differs"),
        ("PUT", &x, set(json!({"big": "x".repeat(65_536)})), 413, None, "65536"),
        ("PUT", &x, set(json!({"big": "x".repeat(1 << 20)})), 413, None, "65536"),
        ("PUT", &x, set(json!({"deep": nested(40)})), 422, Some("/properties/deep"), "32"),
        ("PUT", &x, set(json!({"deep": nested(200)})), 422, None, "32"),
        ("PUT", &format!("{x}/y"), set(json!({})), 422, Some("/id"), "`/`"),
        ("PUT", &format!("{x}%FF"), set(json!({})), 400, None, "UTF-8"),
        ("PUT", &format!("{x}?view=lossless"), set(json!({})), 400, None, "unknown parameter 'view'"),
        ("POST", &entities, json!({"id": "x".repeat(257)}), 422, Some("/id"), "256"),
        ("POST", &entities, json!({"id": 1}), 400, Some("/id"), "a string"),
        ("PUT", &"/collections/_votes/entities/x".to_owned(), set(json!({})), 404, None, "no collection"),
        ("GET", &"/collections/other/ids".to_owned(), NONE, 404, None, "no collection is named 'other'"),
    ] {
        assert_error(&a.send(method, path, body).await, status, pointer, text);
    }
    for (query, text) in [
        ("entities/x?veiw=lossless", "expected view"),
        ("entities/x?view=all", "'lossless'"),
        ("entities/x?at=yesterday", "RFC 3339"),
        ("entities/x?author=nobody", "neither a member"),
        ("entities?expand=maybe", "true or false"),
        ("ids?limit=-1", "limit"),
        ("ids?limit=0", "limit"),
        ("ids?prefix=a&prefix=b", "twice"),
        ("deltas?cursor=!", "cursor"),
        ("deltas/count?limit=1", "unknown parameter"),
    ] {
        let response = a.send("GET", &format!("{USERS}/{query}"), NONE).await;
        assert!(response.status == 400 && response.body.contains(text), "{query}: {}", response.body);
    }
    let broken = a.rhio.request("PUT", &format!("/api/v1{x}"), Some(TOKEN), "{").await;
    assert_error(&broken, 400, None, "not valid JSON");
    assert_eq!(broken.header("connection"), None);
    assert_eq!(a.get(&format!("{USERS}/deltas/count")).await["count"], 0);

    // The largest entity, with the longest id, can be written back.
    let largest = entity(&"\"".repeat(256));
    a.ok("PUT", &largest, set(json!({"p": "x".repeat(65_536 - r#"{"p":""}"#.len())}))).await;
    a.ok("PUT", &largest, a.get(&largest).await).await;
    finish([a]).await;
}

/// Conditional and idempotent writes, then hundreds at once. The entity's id is the replica's role.
async fn check_concurrent_writes(url: &str, id: &str) {
    let send = async |method, path: &str, headers: &[(&str, &str)], body| {
        try_send(url, method, path, headers, body).await.unwrap()
    };
    let path = entity(id);
    let race = async |condition: (&str, &str)| {
        let headers = [condition];
        let writes = (0..8).map(|n| send("PUT", &path, &headers, set(json!({"writer": n, "by": condition.0}))));
        let (won, lost): (Vec<_>, Vec<_>) = join_all(writes).await.into_iter().partition(|one| one.status < 300);
        assert!(won.len() == 1 && lost.iter().all(|one| one.status == 412), "{won:?} {lost:?}");
        let read = send("GET", &path, &[], NONE).await;
        assert_eq!((read.json(), etag(&read)), (won[0].json(), etag(&won[0])));
        etag(&read)
    };
    let version = race(("if-none-match", "*")).await;
    let version = race(("if-match", &version)).await;

    let (add, keyed) = (json!({"add": {"visits": 1}}), [("idempotency-key", "1"), ("if-match", &version)]);
    for retry in join_all((0..4).map(|_| send("PATCH", &path, &keyed, add.clone()))).await {
        assert_eq!((retry.status, &retry.json()["properties"]["visits"]), (200, &json!(1)), "{}", retry.body);
    }
    assert_error(&send("PATCH", &path, &keyed, json!({"add": {"visits": 2}})).await, 422, None, "idempotency key");
    let (entities, keyed) = (format!("{USERS}/entities"), [("idempotency-key", id)]);
    let [one, two] = [(); 2].map(|()| send("POST", &entities, &keyed, set(json!({}))));
    let (one, two, other) = (one.await, two.await, send("POST", &entities, &[], set(json!({}))).await);
    assert_eq!((one.status, two.status, one.json()), (201, 201, two.json()));
    assert_ne!(one.json()["id"], other.json()["id"]);
    let generated = entity(one.json()["id"].as_str().unwrap());
    for _ in 0..2 {
        assert_eq!(send("DELETE", &generated, &[("idempotency-key", "2")], NONE).await.json()["deleted"], true);
    }

    let client = reqwest::Client::builder().timeout(SOON).no_proxy().tls_certs_only([]).build().unwrap();
    // A standby refuses a request that has waited too long for its turn. The total shows that it had no effect.
    let write = async |_| {
        eventually!(SOON, "a turn", {
            let request = client.patch(format!("{url}/api/v1{path}")).bearer_auth(TOKEN).body(add.to_string());
            let response = request.send().await.unwrap();
            let status = response.status();
            let body = response.text().await.unwrap();
            let is_busy = status == 503 && body.contains("too many requests are waiting for the leader");
            assert!(is_busy || status == 200, "{status}: {body}");
            !is_busy
        });
    };
    let (_, status) = tokio::join!(join_all((0..300).map(write)), send("GET", "/status", &[], NONE));
    assert_eq!(status.json()["role"], id);
    assert_eq!(send("GET", &path, &[], NONE).await.json()["properties"]["visits"], 301);
}

#[tokio::test]
async fn concurrent_writes_are_exact_on_the_leader_and_a_standby() {
    let mut cluster = Cluster::new("a").await;
    cluster.rhio.config.extra = format!("api: {{ token: {TOKEN} }}\ncollections: [{}]\n", users());
    let mut site = ha::Site::new(cluster, 2).await;
    site.start().await;
    let (leader, standby) = (&site.replicas[site.leader().await], &site.replicas[site.standby().await]);
    let ids = format!("/api/v1{USERS}/ids");
    eventually!(SOON, "the collection", standby.request("GET", &ids, Some(TOKEN), "").await.status == 200);
    assert_eq!(standby.get(&ids).await.status, 401);
    check_concurrent_writes(&leader.http_url(), "active").await;
    check_concurrent_writes(&standby.http_url(), "standby").await;
    let largest = set(json!({"p": "x".repeat(65_528)})).to_string();
    assert_eq!(standby.request("PUT", &format!("/api/v1{}", entity("big")), Some(TOKEN), &largest).await.status, 201);
    site.finish().await;
}

#[tokio::test]
async fn nats_serves_the_configured_and_permitted_collections() {
    let server = NatsOptions::new().max_payload(100 * 1024).config(
        r#"no_auth_user: app
        authorization { users: [{ user: app, password: app }, { user: rhio, password: rhio, permissions: {
          subscribe: { deny: ["rhio.collections.secret.*"] } } }] }"#,
    );
    let mut a = Cluster::with("a", server, |rhio| rhio).await;
    a.rhio.config.nats_lines.push_str("  credentials: { username: rhio, password: rhio }\n");
    a.rhio.allow_event("config_empty");
    a.start().await;
    let client = a.client().await;
    assert_eq!(try_request(&client, "users.ids", String::new()).await, None);
    let configure = |a: &mut Cluster, collections: Value| {
        a.rhio.rewrite_config(|config| config.extra = format!("collections: {collections}"));
        a.rhio.reload();
    };
    configure(&mut a, json!([users(), {"name": "secret", "members": []}]));
    wait_for_service(&client, "users").await;
    a.rhio.wait_for_event("nats_commands_denied", SOON).await;
    let denied = async |a: &Cluster| a.rhio.get("/api/v1/status").await.json()["denied_subjects"].take();
    eventually!(SOON, "the denied subject", denied(&a).await == json!(["rhio.collections.secret.*"]));

    let mut headers = HeaderMap::new();
    headers.insert("X-Rhio-PublicKey", a.rhio.public_key());
    let replicated = r#"{"id": "replicated"}"#.into();
    client.publish_with_headers("rhio.collections.users.create", headers, replicated).await.unwrap();
    let (_, ann) = request(&client, "create", json!({"id": "ann", "properties": {"age": 1}})).await;
    assert_eq!(request(&client, "get", json!({"id": "ann"})).await, (200, ann.clone()));
    assert_eq!(request(&client, "put", ann.clone()).await, (200, ann.clone()));
    let add = json!({"id": "ann", "add": {"visits": 1}, "if_match": ann["version"], "idempotency_key": "k"});
    for _ in 0..2 {
        assert_eq!(request(&client, "patch", add.clone()).await.1["properties"], json!({"age": 1, "visits": 1}));
    }
    let lossless = request(&client, "list", json!({"view": "lossless", "limit": 5})).await.1;
    assert_eq!(lossless["entities"][0]["properties"]["visits"][0]["op"], "add");
    assert_eq!(request(&client, "ids", json!({})).await.1, json!({"ids": ["ann"], "next": null}));
    assert_eq!(request(&client, "deltas", json!({"entity": "ann"})).await.1["deltas"].as_array().unwrap().len(), 2);
    for (operation, fields, status, path) in [
        ("patch", json!({"id": "ann", "if_match": ann["version"]}), 412, None),
        ("patch", json!({"id": "ann", "if_none_match": "*"}), 412, None),
        ("patch", json!({"id": "ann", "properties": {"age": -1}}), 422, Some("/properties/age")),
        ("patch", json!({"id": "ann", "properties": {"p": "x".repeat(90_000)}}), 413, None),
        ("get", json!({"id": "ann", "add": {}}), 400, Some("/add")),
        ("get", json!({}), 400, Some("/id")),
        ("get", json!({"id": "replicated"}), 404, None),
        ("drop", json!({}), 404, None),
    ] {
        let (code, error) = request(&client, operation, fields).await;
        assert_eq!((code, error["path"].as_str(), error["error"].is_string()), (status, path, true), "{error}");
    }

    // Together, these exceed `max_payload`.
    for id in ["big-1", "big-2"] {
        assert_eq!(request(&client, "put", json!({"id": id, "properties": {"p": "x".repeat(60_000)}})).await.0, 200);
    }
    let page = request(&client, "list", json!({"prefix": "big"})).await.1;
    let rest = request(&client, "list", json!({"prefix": "big", "cursor": page["next"]})).await.1;
    assert_eq!([&page, &rest].map(|page| page["entities"].as_array().unwrap().len()), [1, 1]);
    let wide: Value = (0..1000).map(|n| (format!("p{n}"), n)).collect();
    assert_eq!(request(&client, "put", json!({"id": "wide", "properties": wide})).await.0, 200);
    let (code, error) = request(&client, "get", json!({"id": "wide", "view": "lossless"})).await;
    assert!(code == 413 && error["error"].to_string().contains("max_payload"), "{code}");

    // More than run at once, so some wait.
    let writes =
        (0..1500).map(|n| request(&client, "patch", json!({"id": format!("n{}", n % 3), "add": {"visits": 1}})));
    let codes: BTreeSet<_> = stream::iter(writes).buffer_unordered(1500).map(|(code, _)| code).collect().await;
    assert_eq!(codes, BTreeSet::from([200]));
    assert_eq!(request(&client, "get", json!({"id": "n1"})).await.1["properties"]["visits"], 500);
    assert_eq!(request(&client, "delete", json!({"id": "n1"})).await.1, json!({"id": "n1", "deleted": true}));
    assert_eq!(request(&client, "count", json!({"entity": "n1"})).await.1, json!({"count": 501}));

    configure(&mut a, json!([]));
    eventually!(SOON, "no denied subject", denied(&a).await == json!([]));
    eventually!(SOON, "no responders", {
        // A request that crosses the unsubscribe gets no reply.
        let probe = async_nats::Request::new().timeout(Some(Duration::from_millis(500)));
        let reply = client.send_request("rhio.collections.users.ids", probe).await;
        reply.is_err_and(|error| error.kind() == RequestErrorKind::NoResponders)
    });
    let info = client.request("$SRV.INFO.rhio", "".into()).await.unwrap();
    assert!(!String::from_utf8_lossy(&info.payload).contains("rhio.collections"));
    assert!(!a.rhio.has_text("ermissions Violation"));
    a.rhio.finish().await;
}

#[tokio::test]
async fn an_integer_that_would_be_rounded_is_refused() {
    let [a] = sharing(["a"], users()).await;
    let client = a.client().await;
    wait_for_service(&client, "users").await;
    let url = format!("/api/v1{}", entity("x"));
    for (fields, path) in [
        (r#""properties": {"sim": 89490200001234567891}"#, "/properties/sim"),
        (r#""properties": {"a": "\\", "\ud83d\ude00/\"": [{}, [1, 2], -9223372036854775809]}"#, "/properties/😀~1\"/2"),
        (r#""add": {"visits": 18446744073709551616}"#, "/add/visits"),
    ] {
        let body = format!(r#"{{"id": "x", {fields}}}"#);
        assert_error(&a.rhio.request("PATCH", &url, Some(TOKEN), &body).await, 422, Some(path), "as a string");
        let (status, error) = try_request(&client, "users.create", body).await.unwrap();
        assert_eq!((status, error["path"].as_str()), (422, Some(path)));
    }
    let exact = r#"{"id": "x", "properties": {"89490200001234567891": ["\"89490200001234567891", 18446744073709551615,
        -9223372036854775808, 100000000000000000000, 18446744073709552000, 89490200001234567891.0, 0.89490200001234567891]}}"#;
    let response = a.rhio.request("PUT", &url, Some(TOKEN), exact).await;
    assert_eq!((response.status, response.json()), (201, serde_json::from_str(exact).unwrap()));
    finish([a]).await;
}
