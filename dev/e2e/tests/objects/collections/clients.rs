//! `rhio collection`, `rhio vote` and `rhio votes`, and the library below them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::http::Request;
use common::SOON;
use rhio_client::collections::{Client, DeltaOp, Error, Op, Patch, Properties, Query, Verdict};
use rhio_client::datasets::{self, Body, HttpTransport, Sending, Transport};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use testkit::eventually;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use crate::collections::sites::{Site, TOKEN, finish, sharing, sites, start};

pub fn users() -> Value {
    let schema = json!({"type": "object", "properties": {"name": {"type": "string"}}});
    json!({"name": "users", "schema": schema, "resolve": {"visits": "counter", "tags": "union"}})
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct User {
    name: String,
    #[serde(default)]
    visits: u64,
    #[serde(default)]
    tags: BTreeSet<String>,
}

/// Loses responses of a real node, after the node has served the request.
struct Lossy {
    http: HttpTransport,
    losses: AtomicUsize,
}

impl Transport for Lossy {
    fn send(&self, request: Request<Body>) -> Sending<'_> {
        Box::pin(async {
            let response = self.http.send(request).await?;
            match self.losses.try_update(Ordering::SeqCst, Ordering::SeqCst, |left| left.checked_sub(1)) {
                Ok(_) => Err(io::Error::other("reset")),
                Err(_) => Ok(response),
            }
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_applies_each_write_once_although_responses_are_lost() {
    let [a] = sharing(["a"], users()).await;
    let http = HttpTransport::new(&a.rhio.http_url(), Some(TOKEN)).unwrap();
    let lossy = Arc::new(Lossy { http, losses: 0.into() });
    let lose = |count| lossy.losses.store(count, Ordering::SeqCst);
    let client = Client::new(lossy.clone());
    let (users, untyped) = (client.collection::<User>("users"), client.collection::<Properties>("users"));
    let (ada, visit) = (User { name: "Ada".into(), ..User::default() }, Patch::new().add("visits", 1));
    assert_eq!(client.collections().await.unwrap()[0].name, "users");

    // Without its key, each of these retries would be applied twice or fail.
    lose(1);
    let created = users.create(None, &ada).await.unwrap();
    let id = &created.id;
    lose(2);
    let patched = users.patch(id, &visit.clone().add("tags", ["x"])).if_match(&created.version).await.unwrap();
    assert_eq!(patched.properties, User { visits: 1, tags: ["x".into()].into(), ..ada.clone() });
    assert_eq!(users.get(id).await.unwrap(), patched);
    assert_eq!(users.ids(Query::new()).collect().await.unwrap(), std::slice::from_ref(id));

    // The retries run out, and the caller completes the write with the key in the error.
    lose(usize::MAX);
    let impatient = client.clone().with_timeout(Duration::from_millis(200)).collection::<User>("users");
    let error = impatient.patch(id, &visit).await.unwrap_err();
    let Error::Unconfirmed { idempotency_key, .. } = error else { panic!("{error:?}") };
    lose(0);
    let counted = users.patch(id, &visit).idempotency_key(&idempotency_key).await.unwrap();
    assert_eq!(counted.properties.visits, 2);

    let deltas = users.deltas(Query::new().entity(id)).collect().await.unwrap();
    assert_eq!((deltas.len(), users.count_deltas(&Query::new().author("a")).await.unwrap()), (3, 3));
    assert_eq!(users.get_with(id, &Query::new().at(&deltas[0].time)).await.unwrap().properties, ada);
    let name = &users.get_lossless(id, &Query::new()).await.unwrap().properties["name"][0];
    assert_eq!((&name.value, name.op, &name.delta), (&json!("Ada"), Op::Set, &deltas[0].id));

    assert!(matches!(users.put(id, &ada).if_match(&created.version).await, Err(Error::VersionMismatch(_))));
    assert!(matches!(users.create(Some(id), &ada).await, Err(Error::Conflict(_))));
    assert!(matches!(users.delete("..").await, Err(Error::Request(datasets::Error::Invalid(_)))));
    let invalid = users.patch(id, &Patch::new().set("name", 5)).await.unwrap_err();
    assert!(invalid.status() == Some(422) && invalid.path().is_some_and(|path| path.ends_with("/name")), "{invalid:?}");
    lose(1);
    users.delete(id).if_match(&counted.version).await.unwrap();
    assert!(matches!(users.get(id).await, Err(Error::NotFound(_))));
    assert!(matches!(users.patch(id, &visit).idempotency_key(idempotency_key).await, Err(Error::Deleted(_))));

    // A listing continues past an entity of another type, and from its cursor.
    let odd = "3 ü?#%+";
    users.put("1", &ada).await.unwrap();
    untyped.put("2", &Properties::new()).await.unwrap();
    users.put(odd, &ada).await.unwrap();
    let (mut cursor, mut seen) = (None, BTreeSet::new());
    for _ in 0..2 {
        let mut query = Query::new().limit(2);
        query.cursor = cursor;
        let mut listing = users.list(query);
        while let Some(item) = listing.next().await.transpose() {
            seen.insert(match item {
                Ok(user) => (user.id, true),
                Err(Error::Decode { id, .. }) => (id, false),
                Err(error) => panic!("{error}"),
            });
        }
        cursor = listing.cursor().map(str::to_owned);
    }
    assert_eq!((seen, cursor), ([("1".into(), true), ("2".into(), false), (odd.into(), true)].into(), None));
    assert_eq!(users.ids(Query::new().prefix("3 ü")).collect().await.unwrap(), [odd]);
    finish([a]).await;
}

/// Starts a command with the site's configuration.
pub fn spawn(site: &Site, arguments: &[&str]) -> Child {
    let mut command = Command::new(testkit::find_rhio().unwrap());
    command.env_clear().env("AWS_EC2_METADATA_DISABLED", "true").kill_on_drop(true);
    command.arg("-c").arg(site.rhio.config_path()).arg("-k").arg(site.rhio.key_path()).args(arguments);
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
}

/// Runs a command with the site's configuration. No output may contain terminal control characters.
pub async fn run(site: &Site, arguments: &[&str], input: &str) -> Output {
    let mut child = spawn(site, arguments);
    child.stdin.take().unwrap().write_all(input.as_bytes()).await.unwrap();
    let output = tokio::time::timeout(2 * SOON, child.wait_with_output()).await.unwrap().unwrap();
    for printed in [&output.stdout, &output.stderr] {
        assert!(!text(printed).contains(['\x1b', '\u{9b}', '\u{202e}']), "{arguments:?}: {output:?}");
    }
    output
}

pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim_end().to_owned()
}

pub async fn piped(site: &Site, line: &str, input: &str) -> String {
    let output = run(site, &line.split(' ').collect::<Vec<_>>(), input).await;
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stdout)
}

pub async fn ok(site: &Site, line: &str) -> String {
    piped(site, line, "").await
}

pub async fn json_of(site: &Site, line: &str) -> Value {
    serde_json::from_str(&ok(site, line).await).unwrap()
}

pub async fn fails(site: &Site, line: &str, status: i32) -> Value {
    let output = run(site, &line.split(' ').chain(["--json"]).collect::<Vec<_>>(), "").await;
    assert_eq!(output.status.code(), Some(status), "{line}: {output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_commands_write_read_and_vote_and_escape_what_a_peer_wrote() {
    const HOSTILE: &str = "\x1b[2J\u{9b}\u{202e}";
    let mut pair = sites(["a", "b"]).await;
    let mut collection = users();
    collection["members"] = json!(["a", "b"]);
    pair[0].create_bucket("out").await;
    pair[0].publish_bucket("out");
    for (site, other) in pair.iter_mut().zip(["b", "a"]) {
        site.configure(json!({"collections": [collection], "validation": {"voters": [other]}}));
    }
    start(&mut pair).await;
    let [a, b] = pair;

    assert!(ok(&a, "collection list").await.starts_with("users  "));
    assert_eq!(ok(&a, r#"collection create users --id ada {"name":"Ada"}"#).await, "ada");
    // The second attempt goes through the tunnel.
    let patch =
        "collection patch users ada --set zip=\"1\" --add visits=2 --add tags=x --add tags=y --idempotency-key k";
    let (first, again) = (json_of(&a, patch).await, json_of(&a, &format!("{patch} --nats")).await);
    assert_eq!(first["properties"], json!({"name": "Ada", "zip": "1", "visits": 2, "tags": ["x", "y"]}));
    assert_eq!(first, again);
    let put = format!("collection put users ada --set zip=null --if-match {}", first["version"].as_str().unwrap());
    piped(&a, &format!("{put} -"), &ok(&a, "collection get users ada").await).await;
    let ada = json!({"name": "Ada", "visits": 2, "tags": ["x", "y"]});
    b.wait_for_entity("users", "ada", ada.clone()).await;
    fails(&a, &put, 1).await;
    fails(&a, "collection put users ada", 2).await;
    let invalid = fails(&a, "collection patch users ada --set name=5", 1).await;
    assert!(invalid["path"].as_str().unwrap().ends_with("/name"), "{invalid}");

    let written = json!({"friend": {"$ref": "ada"}, HOSTILE: HOSTILE});
    piped(&b, "collection put users eve\u{202e}", &written.to_string()).await;
    a.wait_for_entity("users", "eve%E2%80%AE", written).await;
    let eve = json_of(&a, "collection get users eve\u{202e} --expand").await;
    assert_eq!((&eve["properties"][HOSTILE], &eve["properties"]["friend"]["properties"]), (&json!(HOSTILE), &ada));
    let lossless = json_of(&a, "collection ls users --lossless --author b --json").await;
    assert_eq!(lossless["entities"][0]["properties"][HOSTILE][0]["node"], "b", "{lossless}");
    assert_eq!(ok(&a, "collection ls users").await.lines().count(), 2);
    let page = json_of(&a, "collection ids users --limit 1 --json").await;
    let rest = ok(&a, &format!("collection ids users --cursor {}", page["next"].as_str().unwrap())).await;
    assert_eq!((&page["ids"], rest.as_str()), (&json!(["ada"]), "eve\\u{202e}"));
    assert_eq!(ok(&a, "collection ids users --at 2001-01-01T00:00:00+01:00").await, "");
    let deltas = ok(&a, "collection deltas users").await;
    assert!(deltas.lines().count() == 4 && deltas.contains("  a  ada  remove [\"zip\"]\n"), "{deltas}");
    assert_eq!(ok(&a, "collection deltas users ada --count").await, "3");
    assert_eq!(ok(&a, "collection delete users ada").await, "");
    fails(&a, "collection get users ada", 1).await;
    let created = run(&a, &["collection", "create", "users", r#"{"id":"bob","name":"Bob"}"#], "").await;
    assert!(created.status.success() && text(&created.stderr).contains("--id"), "{created:?}");
    for line in ["collection ls _votes", "collection get _votes x --nats"] {
        let error = fails(&a, line, 1).await;
        assert!(error.to_string().contains("`rhio votes HASH`"), "{error}");
    }

    let objects = datasets::Client::http(&a.rhio.http_url(), Some(TOKEN)).unwrap();
    let upload = async || objects.upload(&b"data"[..], Some("out"), "set", |_| {}).await;
    let hash =
        eventually!(SOON, "the bucket to accept objects", upload().await.map_err(|error| error.to_string())).hash;
    assert!(ok(&a, "ls").await.contains(&format!("{hash}  undecided  ")));
    fails(&a, "votes self/out/se", 1).await;
    assert_eq!(json_of(&a, "vote self/out/set invalid --json").await["verdict"], "undecided");
    ok(&b, &format!("vote {hash} invalid --reason {HOSTILE}\nforged")).await;
    a.wait_for(&format!("/votes/{hash}"), |votes| votes["verdict"] == "invalid").await;
    let votes = ok(&a, &format!("votes {hash}")).await;
    assert!(votes.starts_with("invalid  ") && votes.lines().count() == 3 && votes.ends_with("forged"), "{votes}");
    let listed = objects.list(&datasets::Query::new("self/out")).await.unwrap();
    assert_eq!(listed.objects[0].verdict, Some(Verdict::Invalid));
    finish([a, b]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_client_rounds_an_integer() {
    const SIM: u128 = 89_490_200_001_234_567_891;
    let [a] = sharing(["a"], users()).await;
    let document = format!(r#"{{"sim": {SIM}}}"#);
    let assignment = format!("sim={SIM}");
    let inputs: [(&[&str], &str); 5] = [
        (&[&document], ""),
        (&["-"], &document),
        (&["--set", &assignment], ""),
        (&["--add", &assignment], ""),
        (&["--remove", &assignment], ""),
    ];
    for (arguments, input) in inputs {
        let output = run(&a, &[&["collection", "patch", "users", "x"], arguments].concat(), input).await;
        let error = text(&output.stderr);
        assert!(
            output.status.code() == Some(2) && error.contains("sim") && error.contains("as a string"),
            "{output:?}"
        );
    }
    let users = Client::http(&a.rhio.http_url(), Some(TOKEN)).unwrap().collection::<BTreeMap<String, u128>>("users");
    let error = users.put("x", &[("sim".to_owned(), SIM)].into()).await.unwrap_err();
    assert_eq!((error.status(), error.path()), (Some(422), Some("/properties/sim")));
    assert_eq!(users.count_deltas(&Query::new()).await.unwrap(), 0);
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_removes_elements_merges_and_erases() {
    let [a] = sharing(["a"], users()).await;
    let http = HttpTransport::new(&a.rhio.http_url(), Some(TOKEN)).unwrap();
    let lossy = Arc::new(Lossy { http, losses: 0.into() });
    let (users, id) = (Client::new(lossy.clone()).collection::<Value>("users"), "ada ?#%");
    let first = json!({"tags": ["x", "y"], "address": {"city": "London", "zip": "1"}});
    let first = users.put(id, &first).await.unwrap();
    let patch = Patch::new().remove_elements("tags", ["x"]).set("address", json!({"zip": null, "floor": 2})).merge();
    let patched = users.patch(id, &patch).await.unwrap();
    assert_eq!(patched.properties, json!({"tags": ["y"], "address": {"city": "London", "floor": 2}}));
    let deltas = users.deltas(Query::new()).collect().await.unwrap();
    assert_eq!(json!([deltas[0].remove_elements, deltas[1].remove_elements]), json!([{}, {"tags": ["x"]}]));

    assert!(matches!(users.erasure(id).await, Err(Error::NotFound(_))));
    assert!(matches!(users.erase("nobody").await, Err(Error::NotFound(_))));
    assert!(matches!(users.erase(id).if_match(&first.version).await, Err(Error::VersionMismatch(_))));
    // Without its key, the retry would fail the precondition.
    lossy.losses.store(1, Ordering::SeqCst);
    let erasure = users.erase(id).if_match(&patched.version).await.unwrap();
    assert!(erasure.id == id && erasure.confirmed == ["a"] && erasure.is_complete(), "{erasure:?}");
    assert_eq!(users.erasure(id).await.unwrap(), erasure);
    assert!(matches!(users.get(id).await, Err(Error::NotFound(_))));
    let deltas = users.deltas(Query::new()).collect().await.unwrap();
    let ops = (deltas.first().unwrap().op, deltas.last().unwrap().op);
    assert_eq!(ops, (DeltaOp::Erase, DeltaOp::Confirm), "{deltas:?}");
    assert!(!json!(deltas).to_string().contains("London"), "{deltas:?}");
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_patch_command_removes_elements_and_merges() {
    let [a] = sharing(["a"], users()).await;
    let patch =
        async |rest: &str| json_of(&a, &format!("collection patch users ada {rest}")).await["properties"].take();
    patch(r#"{"tags":["w","x","y","z",5],"address":{"city":"London","zip":"1"}}"#).await;
    assert_eq!(patch(r#"--remove tags=w --remove tags=["x","y"] --remove tags=5"#).await["tags"], json!(["z"]));
    let merged = patch(r#"{"address":{"zip":null,"floor":2}} --merge --nats"#).await;
    assert_eq!(merged["address"], json!({"city": "London", "floor": 2}));
    let replaced = patch(r#"{"remove":{"tags":["z"]}} --set address={"floor":3}"#).await;
    assert_eq!(replaced, json!({"tags": ["z"], "address": {"floor": 3}, "remove": {"tags": ["z"]}}));
    fails(&a, "collection patch users ada --remove name=x", 1).await;
    let deltas = ok(&a, "collection deltas users").await;
    assert!(deltas.contains("  a  ada  remove elements {\"tags\":["), "{deltas}");
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_erase_command_shows_who_has_confirmed() {
    let [a, mut b] = sharing(["a", "b"], users()).await;
    for id in ["ada", "bob", "eve"] {
        ok(&a, &format!("collection put users {id} --set name=secret")).await;
        b.wait_for_entity("users", id, json!({"name": "secret"})).await;
    }
    a.wait_for("/status", |status| status["collections"][0].to_string().contains("\"synced\"")).await;
    fails(&a, "collection erase users ada --status", 1).await;
    fails(&a, "collection erase users nobody", 1).await;
    fails(&a, "collection erase users ada --if-match stale", 1).await;
    let erased = ok(&a, "collection erase users ada --timeout 1m --nats").await;
    assert!(erased.starts_with("erased ada at 2") && erased.ends_with("\nconfirmed: a, b\npending: none"), "{erased}");
    let deltas = ok(&a, "collection deltas users ada").await;
    assert!(deltas.contains("  a  ada  erase") && deltas.contains("  b  ada  confirm erasure"), "{deltas}");
    assert!(!deltas.contains("secret"), "{deltas}");

    // One command gives up on the absent member, and the other waits for it.
    b.rhio.terminate().await;
    let mut patient = spawn(&a, &["collection", "erase", "users", "eve", "--timeout", "5m"]);
    let output = run(&a, &["collection", "erase", "users", "bob", "--timeout", "1", "--json"], "").await;
    assert!(output.status.success() && text(&output.stderr).contains("--status"), "{output:?}");
    let mut erasure: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(erasure.as_object_mut().unwrap().remove("deleted"), Some(json!(true)));
    assert_eq!(erasure, json!({"id": "bob", "erased": erasure["erased"], "confirmed": ["a"], "pending": ["b"]}));
    assert_eq!(json_of(&a, "collection erase users bob --status --json").await, erasure);
    let mut notes = BufReader::new(patient.stderr.take().unwrap()).lines();
    let note = tokio::time::timeout(SOON, notes.next_line()).await.unwrap().unwrap();
    assert_eq!(note.as_deref(), Some("note: waiting up to 300s for b"));

    b.start().await;
    let output = tokio::time::timeout(2 * SOON, patient.wait_with_output()).await.unwrap().unwrap();
    assert!(output.status.success() && text(&output.stdout).ends_with("pending: none"), "{output:?}");
    eventually!(SOON, "the confirmation", {
        let status = json_of(&a, "collection erase users bob --status --json").await;
        if status["pending"] == json!([]) && status["erased"] == erasure["erased"] { Ok(()) } else { Err(status) }
    });
    finish([a, b]).await;
}
