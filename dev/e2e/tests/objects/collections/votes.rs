//! Validation votes, the validator, and subscriptions with `require: valid`.

use std::sync::Arc;

use common::SOON;
use common::buckets::{self, ask, put, wait_for_object};
use futures_util::StreamExt;
use parking_lot::Mutex;
use serde_json::{Value, json};
use testkit::eventually;

use crate::collections::sites::{Site, finish, sites, start};

const SUBJECT: &str = "datasets.validate";

fn hash(content: &str) -> String {
    blake3::hash(content.as_bytes()).to_hex().to_string()
}

fn votes_path(content: &str) -> String {
    format!("/votes/{}", hash(content))
}

/// Three voters. `a` publishes `out`, `b` stores only what is valid, and `c` stores everything. They do not run yet.
async fn voters(mut validation: Value) -> [Site; 3] {
    let [mut a, mut b, mut c] = sites(["a", "b", "c"]).await;
    tokio::join!(a.create_bucket("out"), b.create_bucket("inbox"), c.create_bucket("inbox"));
    a.publish_bucket("out");
    b.subscribe_bucket("out", "inbox", &a);
    b.rhio.config.subscribe_bucket_options.push((0, "require: valid".into()));
    c.subscribe_bucket("out", "inbox", &a);
    validation["voters"] = json!(["a", "b", "c"]);
    let mut all = [a, b, c];
    all.iter_mut().for_each(|site| site.configure(json!({"validation": validation})));
    all
}

async fn vote(site: &Site, content: &str, verdict: &str) -> Value {
    site.ok("PUT", &votes_path(content), json!({"verdict": verdict, "reason": "by hand"})).await
}

/// Waits for a verdict with exactly these votes, such as `a valid`.
async fn wait_for_votes(site: &Site, content: &str, verdict: &str, expected: &[&str]) -> Value {
    let text = |vote: &Value| format!("{} {}", vote["node"].as_str().unwrap(), vote["verdict"].as_str().unwrap());
    let is_expected = |votes: &Value| {
        let mut found: Vec<_> = votes["votes"].as_array().unwrap().iter().map(text).collect();
        found.sort();
        votes["verdict"] == verdict && found == expected
    };
    site.wait_for(&votes_path(content), is_expected).await
}

/// Waits until the subscription holds back the given numbers of objects, and lists one with this code.
async fn wait_until_held(site: &Site, undecided: u64, invalid: u64, code: &str) {
    let is_held = |status: &Value| {
        let subscription = status["subscriptions"].as_array().unwrap().iter().find(|one| one["bucket"] == "inbox");
        subscription.is_some_and(|one| {
            one["held_back"] == json!({"undecided": undecided, "invalid": invalid})
                && one["obstacles"].as_array().unwrap().iter().any(|obstacle| obstacle["code"] == code)
        })
    };
    site.wait_for("/status", is_held).await;
}

async fn catalog_verdict(site: &Site) -> Value {
    site.get("/catalog?node=a&bucket=out").await["objects"][0]["verdict"].clone()
}

#[tokio::test]
async fn a_majority_releases_held_objects() {
    let mut all = voters(json!({})).await;
    start(&mut all).await;
    let [mut a, mut b, mut c] = all;
    put(&a, "out", "data", "first").await;
    wait_for_object(&c, "inbox", "data", b"first").await;
    wait_until_held(&b, 1, 0, "awaiting-verdict").await;

    let votes = vote(&a, "first", "valid").await;
    assert_eq!((&votes["hash"], &votes["voters"]), (&json!(hash("first")), &json!(3)));
    let own = &votes["votes"][0];
    assert_eq!((&own["author"], &own["reason"]), (&json!(a.rhio.public_key()), &json!("by hand")));
    wait_for_votes(&b, "first", "undecided", &["a valid"]).await;
    assert_eq!(catalog_verdict(&b).await, "undecided");

    // The deciding vote is cast while the subscriber is down.
    b.rhio.kill();
    assert_eq!(buckets::get(&b, "inbox", "data").await, None);
    ask(&c, "rhio.vote", &json!({"hash": hash("first"), "verdict": "valid"}).to_string()).await.unwrap();
    b.start().await;
    wait_for_object(&b, "inbox", "data", b"first").await;
    let votes = wait_for_votes(&b, "first", "valid", &["a valid", "c valid"]).await;
    let by_nats = ask(&b, &format!("rhio.node.{}.votes", b.rhio.public_key()), &hash("first")).await.unwrap();
    assert_eq!(serde_json::from_str::<Value>(&by_nats).unwrap(), votes);
    assert_eq!(catalog_verdict(&b).await, "valid");

    // New content under the key needs its own verdict, across a restart too.
    put(&a, "out", "data", "second").await;
    wait_until_held(&b, 1, 0, "awaiting-verdict").await;
    tokio::join!(vote(&a, "second", "invalid"), vote(&c, "second", "invalid"), vote(&b, "second", "valid"));
    wait_until_held(&b, 0, 1, "object-invalid").await;
    b.rhio.terminate().await;
    b.start().await;
    wait_until_held(&b, 0, 1, "object-invalid").await;
    assert_eq!(catalog_verdict(&b).await, "invalid");
    assert_eq!(buckets::get(&b, "inbox", "data").await.unwrap(), b"first");
    vote(&c, "second", "valid").await;
    wait_for_object(&b, "inbox", "data", b"second").await;
    wait_for_votes(&a, "second", "valid", &["a invalid", "b valid", "c valid"]).await;

    let (path, valid) = (votes_path("second"), json!({"verdict": "valid"}));
    assert_eq!(a.rhio.get(&format!("/api/v1{path}")).await.status, 200);
    assert_eq!(a.rhio.request("PUT", &format!("/api/v1{path}"), None, &valid.to_string()).await.status, 401);
    assert_eq!(a.send("PUT", "/votes/abc", valid.clone()).await.status, 400);
    let long = json!({"verdict": "valid", "reason": "x".repeat(1025)});
    for body in [json!({}), json!({"verdict": "undecided"}), json!({"verdict": "valid", "node": "b"}), long] {
        assert_eq!(a.send("PUT", &path, body.clone()).await.status, 400, "{body}");
    }
    assert_eq!(ask(&a, "rhio.vote", &hash("second")).await.unwrap_err().0, 400);
    let entity = format!("/collections/_votes/entities/{}", hash("second"));
    assert!(a.send("DELETE", &entity, Value::Null).await.status >= 400);

    // A voter that has not joined yet counts: two of four are no majority.
    a.rhio.allow_event("peer-not-joined");
    [&mut a, &mut b, &mut c].into_iter().for_each(|site| site.rhio.allow_event("collection_member_problem"));
    a.configure(json!({"validation": {"voters": ["b", "c", "later"]}}));
    let votes = wait_for_votes(&a, "second", "undecided", &["a invalid", "b valid", "c valid"]).await;
    assert_eq!(votes["voters"], 4);

    finish([b, c]).await;
    a.configure(json!({}));
    eventually!(SOON, "votes to be off", a.send("GET", &path, Value::Null).await.status == 409);
    assert_eq!(catalog_verdict(&a).await, Value::Null);
    finish([a]).await;
}

#[tokio::test]
async fn a_held_object_is_read_only_to_vote_on_it() {
    let mut all = voters(json!({})).await;
    start(&mut all).await;
    let [a, b, c] = all;
    put(&a, "out", "data", "first").await;
    let by_hash = format!("/content/{}", hash("first"));
    for (undecided, invalid, code) in [(1, 0, "awaiting-verdict"), (0, 1, "object-invalid")] {
        wait_until_held(&b, undecided, invalid, code).await;
        let got = b.rhio.cli(&["get", "a/out/data", "-o", "copy"]).await;
        assert!(String::from_utf8_lossy(&got.stderr).contains("held back"), "{got:?}");
        assert!(!got.status.success() && !b.rhio.folder().join("copy").exists(), "{got:?}");
        for path in ["/content/a/out/data", &by_hash] {
            assert_eq!(b.send("GET", path, Value::Null).await.status, 403, "{path}");
        }
        assert_eq!(b.send("GET", &format!("{by_hash}?unvalidated=true"), Value::Null).await.body, "first");
        tokio::join!(vote(&a, "first", "invalid"), vote(&c, "first", "invalid"));
    }
    tokio::join!(vote(&a, "first", "valid"), vote(&c, "first", "valid"));
    eventually!(SOON, "the content", b.send("GET", &by_hash, Value::Null).await.body == "first");
    finish([a, b, c]).await;
}

/// A site's validator, which records its requests.
struct Validator {
    client: async_nats::Client,
    requests: Arc<Mutex<Vec<(Value, async_nats::Subject)>>>,
}

impl Validator {
    /// `reply` gets the object's key. With `None` there is no reply.
    async fn start(site: &Site, reply: fn(&str) -> Option<&'static str>) -> Self {
        let (client, requests) = (site.client().await, Arc::<Mutex<Vec<_>>>::default());
        let mut messages = client.subscribe(SUBJECT).await.unwrap();
        client.flush().await.unwrap();
        let validator = Self { client: client.clone(), requests: Arc::clone(&requests) };
        tokio::spawn(async move {
            while let Some(message) = messages.next().await {
                let (request, inbox) =
                    (serde_json::from_slice::<Value>(&message.payload).unwrap(), message.reply.unwrap());
                let reply = reply(request["key"].as_str().unwrap());
                requests.lock().push((request, inbox.clone()));
                if let Some(reply) = reply {
                    client.publish(inbox, reply.into()).await.unwrap();
                }
            }
        });
        validator
    }

    fn requests(&self, key: &str) -> Vec<(Value, async_nats::Subject)> {
        self.requests.lock().iter().filter(|(request, _)| request["key"] == key).cloned().collect()
    }

    async fn wait_for(&self, key: &str, count: usize) -> (Value, async_nats::Subject) {
        eventually!(SOON, format!("request {count} for '{key}'"), self.requests(key).len() >= count);
        self.requests(key).swap_remove(count - 1)
    }
}

async fn wait_for_failure(site: &Site, text: &str) {
    let is_shown = |status: &Value| {
        let problems = status["health"]["problems"].as_array().unwrap();
        problems.iter().any(|problem| problem["code"] == "validator-failed")
            && status["validation"]["error"].as_str().is_some_and(|error| error.contains(text))
    };
    assert_eq!(site.wait_for("/status", is_shown).await["health"]["status"], "Degraded");
}

async fn wait_until_idle(site: &Site) {
    let is_idle = |status: &Value| status["validation"]["pending"] == 0 && status["validation"]["error"].is_null();
    site.wait_for("/status", is_idle).await;
}

#[tokio::test]
async fn validators_vote_once_and_their_failures_are_no_votes() {
    let mut all = voters(json!({"subject": SUBJECT, "timeout": "2m"})).await;
    all.iter_mut().for_each(|site| site.rhio.allow_event("validator_failed"));
    put(&all[0], "out", "good", "good").await;
    start(&mut all[..2]).await;
    let [mut a, b, mut c] = all;
    wait_for_failure(&a, "cannot reach a validator").await;
    wait_for_votes(&a, "good", "undecided", &[]).await;

    let at_a = Validator::start(&a, |key| match key {
        "garbled" => Some("perhaps"),
        "slow" | "silent" => None,
        "bad" => Some("invalid no header"),
        _ => Some(r#"{"verdict": "valid"}"#),
    })
    .await;
    let at_b = Validator::start(&b, |key| match key {
        "bad" => Some(r#"{"valid": false, "reason": "row 3"}"#),
        _ => Some("valid"),
    })
    .await;
    for key in ["garbled", "slow"] {
        put(&a, "out", key, key).await;
    }
    let ((_, slow), _) = tokio::join!(at_a.wait_for("slow", 1), at_a.wait_for("garbled", 2));
    wait_for_failure(&a, "'out/garbled'").await;

    // Neither of them blocks other objects.
    put(&a, "out", "bad", "bad").await;
    wait_for_object(&b, "inbox", "good", b"good").await;
    let votes = wait_for_votes(&a, "bad", "invalid", &["a invalid", "b invalid"]).await;
    assert_eq!((&votes["votes"][0]["reason"], &votes["votes"][1]["reason"]), (&json!("no header"), &json!("row 3")));
    wait_for_votes(&a, "garbled", "undecided", &["b valid"]).await;
    let mut expected = json!({
        "hash": hash("bad"), "node": "a", "author": a.rhio.public_key(), "bucket": "out", "key": "bad", "size": 3,
        "content_type": null, "local": false, "local_bucket": null, "local_key": null,
        "path": format!("/api/v1/content/{}?unvalidated=true", hash("bad")),
    });
    assert_eq!(at_b.wait_for("bad", 1).await.0, expected);
    assert_eq!(b.send("GET", &format!("/content/{}?unvalidated=true", hash("bad")), Value::Null).await.body, "bad");
    (expected["local"], expected["local_bucket"], expected["local_key"]) = (json!(true), json!("out"), json!("bad"));
    assert_eq!(at_a.wait_for("bad", 1).await.0, expected);

    // A manual vote settles a failing object, and outranks a reply that arrives later.
    tokio::join!(vote(&a, "garbled", "valid"), vote(&a, "slow", "invalid"));
    at_a.client.publish(slow, "valid".into()).await.unwrap();
    wait_until_idle(&a).await;
    wait_for_votes(&a, "slow", "undecided", &["a invalid", "b valid"]).await;

    // A subscriber that stores everything validates objects that are, or become, undecided.
    c.start().await;
    for key in ["good", "bad", "garbled"] {
        c.wait_for(&votes_path(key), |votes| votes["verdict"] != "undecided").await;
    }
    wait_for_object(&c, "inbox", "slow", b"slow").await;
    c.wait_for("/status", |status| status["validation"]["pending"] == 1).await;
    let at_c = Validator::start(&c, |_| Some("valid")).await;
    wait_for_object(&b, "inbox", "slow", b"slow").await;
    assert_eq!(at_c.wait_for("slow", 1).await.0["local_bucket"], "inbox");
    wait_until_idle(&c).await;
    assert!(at_c.requests("good").is_empty() && at_c.requests("bad").is_empty());
    vote(&b, "bad", "valid").await;
    wait_for_object(&b, "inbox", "bad", b"bad").await;

    // After a restart, only the new object is validated. A timeout is no vote.
    a.rhio.kill();
    a.configure(json!({"validation": {"voters": ["b", "c"], "subject": SUBJECT, "timeout": "1s"}}));
    put(&a, "out", "silent", "silent").await;
    a.start().await;
    at_a.wait_for("silent", 2).await;
    wait_for_failure(&a, "did not reply").await;
    wait_for_votes(&a, "silent", "valid", &["b valid", "c valid"]).await;
    assert_eq!(["good", "bad", "slow"].map(|key| at_a.requests(key).len()), [1; 3]);
    finish([a, b, c]).await;
}
