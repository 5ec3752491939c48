//! `rhio collection import` and `export`, and the library's batch write.

use std::collections::VecDeque;
use std::io;
use std::process::Output;
use std::sync::Arc;

use axum::http::{Method, Request, Response};
use common::SOON;
use parking_lot::Mutex;
use rhio_client::collections::{Client, Error, Query};
use rhio_client::datasets::{Body, HttpTransport, Sending, Transport};
use serde_json::{Value, json};
use testkit::eventually;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::Child;

use crate::collections::clients::{fails, json_of, ok, piped, run, spawn, text, users};
use crate::collections::sites::{Site, TOKEN, finish, sharing, sites, start};

#[derive(Clone, Copy)]
enum Fault {
    None,
    Refused,
    LostResponse,
    Status(u16),
}

/// Records the size of each batch request to a real node, and applies the next fault to it.
struct Faulty {
    http: HttpTransport,
    faults: Mutex<VecDeque<Fault>>,
    /// Lines and bytes.
    sizes: Mutex<Vec<(usize, usize)>>,
}

impl Faulty {
    fn new(site: &Site) -> Arc<Self> {
        let http = HttpTransport::new(&site.rhio.http_url(), Some(TOKEN)).unwrap();
        Arc::new(Self { http, faults: Mutex::default(), sizes: Mutex::default() })
    }
}

impl Transport for Faulty {
    fn send(&self, request: Request<Body>) -> Sending<'_> {
        Box::pin(async {
            if request.method() != Method::POST {
                return self.http.send(request).await;
            }
            let (head, body) = request.into_parts();
            let body = body.bytes(usize::MAX).await?;
            self.sizes.lock().push((body.iter().filter(|byte| **byte == b'\n').count(), body.len()));
            let (request, fault) = (Request::from_parts(head, body.into()), self.faults.lock().pop_front());
            match fault.unwrap_or(Fault::None) {
                Fault::None => self.http.send(request).await,
                Fault::Refused => Err(io::ErrorKind::ConnectionRefused.into()),
                Fault::LostResponse => self.http.send(request).await.and(Err(io::Error::other("reset"))),
                Fault::Status(status) => Ok(Response::builder().status(status).body(Body::empty()).unwrap()),
            }
        })
    }
}

/// Entities of which 21 fill a request.
fn large(count: usize) -> impl Iterator<Item = (String, Value)> {
    (0..count).map(|n| (format!("large-{n:02}"), json!({"name": "x".repeat(50_000)})))
}

async fn output_of(child: Child) -> Output {
    tokio::time::timeout(2 * SOON, child.wait_with_output()).await.unwrap().unwrap()
}

async fn import(site: &Site, content: &[u8], options: &[&str]) -> Output {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, content).unwrap();
    run(site, &[&["collection", "import", "users", file.path().to_str().unwrap()], options].concat(), "").await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_reports_every_bad_item_by_its_number() {
    let [a] = sharing(["a"], users()).await;
    let faulty = Faulty::new(&a);
    let users = Client::new(faulty.clone()).collection::<Value>("users");
    // More bad items than one response lists, in more than one request.
    let good = [1, 2500, 5000, 5001];
    let name = |n| match n {
        3 => json!("x".repeat(70_000)),
        n if good.contains(&n) => json!("Ada"),
        n => json!(n),
    };
    let report = users.put_all((1..=5002_u64).map(|n| (n.to_string(), json!({"name": name(n)})))).await.unwrap();
    assert_eq!((report.written, report.unchanged, report.failed), (4, 0, 4998));
    assert!(report.errors.iter().map(|error| error.number).eq((1..=5002).filter(|n| !good.contains(n))));
    let faults: Vec<_> = report.errors[..2].iter().map(|error| (error.status, error.path.as_deref())).collect();
    assert_eq!(faults, [(422, Some("/properties/name")), (413, None)]);
    let sizes = faulty.sizes.lock().clone();
    assert_eq!((sizes[0].0, sizes.last().unwrap().0), (1000, 2));
    assert_eq!(users.ids(Query::new()).collect().await.unwrap(), good.map(|n| n.to_string()));

    let (first, second) = (json!({"name": "first"}), json!({"name": "second"}));
    let owned = users.clone();
    // The future can move to another thread.
    let twice = tokio::spawn(async move { owned.put_all([("twice", &first), ("twice", &second)]).await });
    assert_eq!(twice.await.unwrap().unwrap().written, 2);
    assert_eq!(users.get("twice").await.unwrap().properties["name"], "second");
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_library_retries_a_request_and_reports_progress() {
    let [a] = sharing(["a"], users()).await;
    let faulty = Faulty::new(&a);
    let client = Client::new(faulty.clone());
    let users = client.collection::<Value>("users");

    faulty.faults.lock().extend([Fault::None, Fault::Status(500)]);
    let error = users.put_all(large(50)).await.unwrap_err();
    assert_eq!((error.done, error.report.written, error.source.status()), (21, 21, Some(500)));

    // The node restarts between two requests.
    faulty.faults.lock().extend([Fault::None, Fault::Refused, Fault::Status(503), Fault::LostResponse]);
    let report = users.put_all(large(50)).await.unwrap();
    assert_eq!((report.written, report.unchanged, report.failed), (8, 42, 0));
    assert_eq!(users.count_deltas(&Query::new()).await.unwrap(), 50);
    assert!(faulty.sizes.lock().iter().all(|(_, bytes)| *bytes < 1_100_000));

    let absent = client.collection::<Value>("nothing").put_all(large(0)).await.unwrap_err().source;
    assert!(matches!(&absent, Error::NotFound(reason) if reason.contains("nothing")), "{absent}");
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_reports_each_bad_line_and_continues() {
    let [a] = sharing(["a"], users()).await;
    let line = |id: &str| format!(r#"{{"id":"{id}","properties":{{"name":"Ada"}}}}"#);
    let padded = |id: &str, len: usize| line(id) + &" ".repeat(len - line(id).len());
    let content = [
        format!("\u{feff}{}\r\n\r\n", padded("first", 405_503)).as_bytes(),
        b"not JSON \xff\x1b[2J\n",
        format!("{}\n{}\n", padded("long", 405_505), "x".repeat(9 << 20)).as_bytes(),
        // The rest is in another request.
        "\n".repeat(5000).as_bytes(),
        br#"{"id":"number","properties":{"name":5}}"#,
        b"\n{\"id\":\"sim\",\"properties\":{\"sim\":89490200001234567891}}\n",
        line("last").as_bytes(),
    ]
    .concat();

    let output = import(&a, &content, &[]).await;
    assert_eq!((output.status.code(), text(&output.stdout).as_str()), (Some(1), "2 written, 0 unchanged, 5 failed"));
    let errors = text(&output.stderr);
    let heads: Vec<_> = errors.lines().map(|line| line.split(": ").nth(1).unwrap()).collect();
    assert_eq!(heads, ["line 3", "line 4", "line 5", "line 5006", "line 5007", "5 of 5008 lines failed"], "{errors}");
    assert_eq!(ok(&a, "collection ids users").await, "first\nlast");

    let output = import(&a, &content, &["--json", "--nats"]).await;
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert_eq!(json!([report["written"], report["unchanged"], report["failed"]]), json!([0, 2, 5]));
    let error = &report["errors"][3];
    assert_eq!(json!([error["line"], error["status"], error["path"]]), json!([5006, 422, "/properties/name"]));
    assert_eq!(ok(&a, "collection deltas users --count").await, "2");

    let units = || "\u{feff}{}\r\n".encode_utf16();
    let little: Vec<_> = units().flat_map(u16::to_le_bytes).collect();
    for content in [&little, &little[2..], &units().flat_map(u16::to_be_bytes).collect::<Vec<_>>()] {
        let output = import(&a, content, &[]).await;
        assert!(output.status.code() == Some(1) && text(&output.stderr).contains("it is UTF-16"), "{output:?}");
    }
    let empty = json!({"errors": [], "written": 0, "unchanged": 0, "failed": 0, "lines": 0});
    assert_eq!(json_of(&a, "collection import users - --json").await, empty);
    for line in ["collection import nothing -", "collection import users nothing", "collection export nothing"] {
        let error = fails(&a, line, 1).await;
        assert!(error["error"].as_str().unwrap().contains("nothing"), "{line}: {error}");
    }
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_with_many_bad_lines_writes_each_good_one_once() {
    let [a] = sharing(["a"], users()).await;
    let good = |name| json!({"id": "ada", "properties": {"name": name}}).to_string() + "\n";
    let content = ["bad\n".repeat(2500), good("first"), good("second")].concat();
    let output = import(&a, content.as_bytes(), &[]).await;
    assert_eq!(text(&output.stdout), "2 written, 0 unchanged, 2500 failed");
    assert_eq!(text(&output.stderr).lines().count(), 2501);
    assert_eq!(ok(&a, "collection deltas users --count").await, "2");
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_of_a_json_document_gets_one_error_that_names_it() {
    let [a] = sharing(["a"], users()).await;
    let entity = json!({"id": "ada", "properties": {"name": "Ada"}});
    let array = json!([entity, entity]);
    let cases = [
        (format!("\u{feff}\n{array:#}"), "JSON array"),
        (array.to_string(), "JSON array"),
        (format!("[\n{entity},\n{entity}\n]\n"), "JSON array"),
        (format!("{entity:#}\n{entity:#}\n"), "indented JSON"),
    ];
    for (content, cause) in cases {
        let output = import(&a, content.as_bytes(), &[]).await;
        let errors = text(&output.stderr);
        assert!(output.status.code() == Some(1) && errors.lines().count() == 1 && errors.contains(cause), "{errors}");
    }
    assert_eq!(ok(&a, "collection deltas users --count").await, "0");
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn escapes_do_not_count_towards_the_size_limit() {
    let [a] = sharing(["a"], users()).await;
    // As Python's and Go's encoders write them.
    for (id, character, count) in [("cyrillic", 'ж', 12_000), ("markup", '<', 65_000)] {
        let escaped = format!("\\u{:04x}", u32::from(character)).repeat(count);
        let body = format!(r#"{{"id": "{id}", "properties": {{"name": "{escaped}"}}}}"#);
        let path = format!("/collections/users/entities/{id}");
        let response = a.rhio.request("PUT", &format!("/api/v1{path}"), Some(TOKEN), &body).await;
        assert_eq!(response.status, 201, "{}", response.body);
        assert!(a.get(&path).await["properties"]["name"] == character.to_string().repeat(count));
        let reply = a.client().await.request("rhio.collections.users.put", body.clone().into()).await.unwrap();
        assert_eq!(serde_json::from_slice::<Value>(&reply.payload).unwrap()["id"], id);
        assert_eq!(text(&import(&a, body.as_bytes(), &[]).await.stdout), "0 written, 1 unchanged, 0 failed");
    }
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_site_imports_an_export_with_concurrent_values() {
    let collection = json!({"name": "users", "resolve": {"owner": "all"}});
    let ([mut a, mut b], [empty]) =
        tokio::join!(sharing(["a", "b"], collection.clone()), sharing(["empty"], collection));
    common::expect_restarts(&mut a);
    common::expect_restarts(&mut b);
    b.isolate().await;
    for (site, owner) in [(&a, "Ada"), (&b, "Bob")] {
        site.ok("PUT", "/collections/users/entities/e", json!({"properties": {"owner": owner}})).await;
    }
    b.rejoin().await;
    a.wait_for_entity("users", "e", json!({"owner": ["Ada", "Bob"]})).await;
    let exported = ok(&a, "collection export users").await;
    assert_eq!(piped(&a, "collection import users -", &exported).await, "0 written, 1 unchanged, 0 failed");

    assert_eq!(empty.batch("users", exported.clone()).await.json()["errors"][0]["status"], 422);
    let output = import(&empty, exported.as_bytes(), &["--nats"]).await;
    assert!(output.status.success() && text(&output.stderr).starts_with("warning: line 1: "), "{output:?}");
    empty.wait_for_entity("users", "e", json!({"owner": ["Bob"]})).await;
    finish([a, b, empty]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_names_the_entities_that_an_import_refuses() {
    let schema = json!({"not": {"required": ["card", "iban"]}});
    let collection = json!({"name": "users", "schema": schema, "resolve": {"owner": "all"}});
    let ([mut a, mut b], [empty]) =
        tokio::join!(sharing(["a", "b"], collection.clone()), sharing(["empty"], collection));
    common::expect_restarts(&mut a);
    common::expect_restarts(&mut b);
    b.isolate().await;
    for (site, name) in [(&a, "card"), (&b, "iban")] {
        let long = name.repeat(10_000);
        // The values of `owner` exceed the limit together, but an import keeps only one.
        let entities = [
            ("fine", json!({"owner": long})),
            ("invalid", json!({name: 1})),
            ("large", json!({format!("{name}_scan"): long})),
        ];
        for (id, properties) in entities {
            site.ok("PUT", &format!("/collections/users/entities/{id}"), json!({"properties": properties})).await;
        }
    }
    b.rejoin().await;
    eventually!(SOON, "the merge", ok(&a, "collection deltas users --count").await == "6");

    let export = run(&a, &["collection", "export", "users"], "").await;
    assert_eq!(text(&export.stdout).lines().count(), 3);
    let imported = import(&empty, &export.stdout, &[]).await;
    assert_eq!(text(&imported.stdout), "1 written, 0 unchanged, 2 failed");
    assert_eq!(ok(&empty, "collection ids users").await, "fine");
    let over_nats = run(&a, &["collection", "export", "users", "--nats"], "").await;
    for output in [export, over_nats] {
        let printed = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{printed}");
        let errors: Vec<_> = printed.lines().filter_map(|line| line.strip_prefix("error: ")).collect();
        let [invalid, large, summary] = errors[..] else { panic!("{printed}") };
        assert!(invalid.starts_with("entity 'invalid' cannot be imported: /properties"), "{invalid}");
        assert!(large.starts_with("entity 'large' cannot be imported") && large.contains("65536"), "{large}");
        assert!(summary.starts_with("2 of 3 ") && summary.contains("repair"), "{summary}");
    }

    for (id, name) in [("invalid", "card"), ("large", "card_scan")] {
        a.ok("PATCH", &format!("/collections/users/entities/{id}"), json!({"properties": {name: null}})).await;
    }
    let exported = ok(&a, "collection export users").await;
    assert_eq!(piped(&empty, "collection import users -", &exported).await, "2 written, 1 unchanged, 0 failed");
    finish([a, b, empty]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn importing_an_export_changes_nothing() {
    let mut site = sites(["a"]).await;
    let (mut original, mut copy) = (users(), users());
    (original["members"], copy["members"], copy["name"]) = (json!([]), json!([]), json!("copy"));
    site[0].configure(json!({"collections": [original, copy]}));
    start(&mut site).await;
    let [a] = site;

    let numbers = json!([u64::MAX, i64::MIN, 9_007_199_254_740_993_u64, 1.0, 0.1 + 0.2, 1e20, 5e-324, f64::MAX]);
    let odd = json!({"numbers": numbers, "null": null, "text": "\x1b[2J\u{202e}\n水", "friend": {"$ref": "n1"}});
    // Escaped, this is larger than an entity may be.
    let invisible = json!({"name": "\u{200d}".repeat(20_000)});
    let entities = (0..1200).map(|n| (format!("n{n}"), json!({"n": n})));
    let entities = entities.chain([("odd ü".to_owned(), odd.clone()), ("invisible".to_owned(), invisible)]);
    let client = Client::http(&a.rhio.http_url(), Some(TOKEN)).unwrap();
    assert_eq!(client.collection::<Value>("users").put_all(entities).await.unwrap().written, 1202);
    ok(&a, "collection patch users n1 --add visits=2 --add tags=y --add tags=x").await;

    let exported = ok(&a, "collection export users").await;
    assert_eq!(piped(&a, "collection import users -", &exported).await, "0 written, 1202 unchanged, 0 failed");
    assert_eq!(ok(&a, "collection deltas users --count").await, "1203");
    assert_eq!(piped(&a, "collection import copy - --nats", &exported).await, "1202 written, 0 unchanged, 0 failed");
    assert!(ok(&a, "collection export copy --json --nats").await == exported);
    assert_eq!(json_of(&a, "collection export copy --prefix odd").await, json!({"id": "odd ü", "properties": odd}));
    finish([a]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_import_and_an_export_report_a_midway_failure() {
    let [mut a] = sharing(["a"], users()).await;
    let client = Client::http(&a.rhio.http_url(), Some(TOKEN)).unwrap();
    client.collection::<Value>("users").put_all(large(50)).await.unwrap();

    // The import waits for more input, and the export for its reader.
    let mut import = spawn(&a, &["collection", "import", "users", "-"]);
    let mut input = import.stdin.take().unwrap();
    input.write_all(b"bad\n{\"id\":\"early\",\"properties\":{\"n\":1}}\n").await.unwrap();
    let mut errors = BufReader::new(import.stderr.take().unwrap()).lines();
    let mut next_error = async || tokio::time::timeout(SOON, errors.next_line()).await.unwrap().unwrap().unwrap();
    assert!(next_error().await.starts_with("error: line 1: "));
    assert_eq!(a.get("/collections/users/entities/early").await["properties"], json!({"n": 1}));
    let mut export = spawn(&a, &["collection", "export", "users"]);
    tokio::time::timeout(SOON, export.stdout.as_mut().unwrap().read_u8()).await.unwrap().unwrap();

    a.configure(json!({}));
    eventually!(SOON, "the collection to be gone", {
        let response = a.send("GET", "/collections/users/ids", Value::Null).await;
        if response.status == 404 { Ok(()) } else { Err(response.body) }
    });
    input.write_all(b"{\"id\":\"late\",\"properties\":{}}\n").await.unwrap();
    // The import ends although its input stays open.
    let error = next_error().await;
    assert!(error.ends_with("up to line 2, except for the bad lines; repeating the import is safe"), "{error}");
    assert_eq!(output_of(import).await.status.code(), Some(1));
    let Output { status, stdout, stderr } = output_of(export).await;
    assert!(status.code() == Some(1) && text(&stderr).contains("incomplete"), "{status}: {}", text(&stderr));
    assert!(stdout.ends_with(b"}}\n"));
    finish([a]).await;
}
