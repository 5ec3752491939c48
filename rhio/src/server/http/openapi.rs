//! The API's description, OpenAPI 3.1. `docs/openapi.json` is the same; a test compares both.

use axum::Json;
use rhio_api::model;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use crate::server::request::Verb;

/// Answers with it.
pub async fn answer() -> Json<Value> {
    Json(document())
}

/// One path: what it answers, in words and as a schema, and what may be asked.
struct Path {
    path: &'static str,
    summary: &'static str,
    answers: Vec<(u16, &'static str, Value)>,
    parameters: Vec<(&'static str, &'static str, Value)>,
}

/// Makes the document.
pub fn document() -> Value {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut generator = settings.into_generator();
    let mut paths: serde_json::Map<String, Value> = paths(&mut generator)
        .into_iter()
        .map(|path| {
            let answers: serde_json::Map<String, Value> = path
                .answers
                .into_iter()
                .map(|(status, words, content)| {
                    (status.to_string(), json!({ "description": words, "content": content }))
                })
                .collect();
            let parameters: Vec<Value> = path
                .parameters
                .into_iter()
                .map(|(name, words, schema)| {
                    json!({ "name": name, "in": "query", "required": false, "description": words, "schema": schema })
                })
                .collect();
            let get = json!({ "summary": path.summary, "parameters": parameters, "responses": answers });
            (path.path.to_owned(), json!({ "get": get }))
        })
        .collect();
    paths.insert(super::proofs::PATH.to_owned(), super::proofs::describe(&mut generator));
    paths.insert(super::votes::PATH.to_owned(), super::votes::describe(&mut generator));
    for verb in Verb::ALL {
        let (method, path) = verb.route();
        if let Value::Object(methods) = paths.entry(path).or_insert_with(|| json!({})) {
            methods.insert(method.to_lowercase(), command(verb, &mut generator));
        }
    }
    paths.extend(super::openapi_collections::paths(&mut generator));
    paths.extend(super::openapi_objects::paths(&mut generator));
    let bearer =
        json!({ "type": "http", "scheme": "bearer", "description": "The configured api.token or api.token_file." });
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "rhio",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Status, commands, objects and collections of a rhio node. Commands, downloads, uploads and entities require a bearer token. Unknown values are null."
        },
        "paths": paths,
        "components": { "schemas": generator.take_definitions(true), "securitySchemes": { "bearer": bearer } },
    })
}

fn of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    let schema = generator.subschema_for::<T>();
    json!({ "application/json": { "schema": schema } })
}

/// The operation of a command.
fn command(verb: Verb, generator: &mut SchemaGenerator) -> Value {
    let done = of::<model::CommandResult>(generator);
    let (summary, body, result) = match verb {
        Verb::Pause => ("Pause a subscription", None, done),
        Verb::Resume => ("Resume a paused subscription", None, done),
        Verb::Resync => ("Re-fetch what a subscription's destination lacks", None, done),
        Verb::ConfirmDeletes => ("Apply a bucket subscription's held deletes", None, done),
        Verb::Pin => ("Keep a prefix of an on-demand subscription replicated", None, done),
        Verb::Unpin => ("Stop replicating a pinned prefix", None, done),
        Verb::RemovePeer => ("Remove a joined peer or revoke an open invite", None, done),
        Verb::InheritPeers => ("Copy the joined peers of this node's previous key", None, done),
        Verb::Invite => {
            ("Create a single-use invite", Some(of::<model::InviteRequest>(generator)), of::<model::Invite>(generator))
        }
        Verb::Join => {
            ("Join an inviting node", Some(of::<model::JoinRequest>(generator)), of::<model::JoinedPeer>(generator))
        }
    };
    let failure = of::<model::Failure>(generator);
    let failures = [
        ("400", "The request is invalid."),
        ("401", "The token is missing or wrong, or none is configured. Nothing has changed."),
        ("404", "Nothing has this name."),
        ("409", "The command does not apply in the current state."),
        ("503", "The node is starting or busy, or its leader or a dependency is unavailable."),
        ("default", "Another error."),
    ];
    let responses = failures.map(|(status, words)| (status, json!({ "description": words, "content": failure })));
    let responses = [("200", json!({ "description": "The result.", "content": result }))].into_iter().chain(responses);
    let name = match verb {
        Verb::Pin | Verb::Unpin => "`NODE/BUCKET/PREFIX`, percent-encoded.",
        Verb::RemovePeer => "The peer's name or public key.",
        Verb::InheritPeers => "This node's previous public key.",
        _ => "The subscription's name or percent-encoded id, or its destination stream or bucket.",
    };
    let name =
        json!({ "name": "name", "in": "path", "required": true, "description": name, "schema": { "type": "string" } });
    let input = match body {
        Some(content) => ("requestBody", json!({ "required": true, "content": content })),
        None => ("parameters", json!([name])),
    };
    let security = json!([{ "bearer": [] }]);
    [("summary", json!(summary)), ("security", security), input, ("responses", responses.collect())]
        .into_iter()
        .collect()
}

fn text(media: &str) -> Value {
    json!({ media: { "schema": { "type": "string" } } })
}

fn simple(path: &'static str, summary: &'static str, words: &'static str, content: Value) -> Path {
    Path { path, summary, answers: vec![(200, words, content)], parameters: Vec::new() }
}

fn paths(generator: &mut SchemaGenerator) -> Vec<Path> {
    let mut paths = about_the_node(generator);
    paths.extend([operations(generator), blobs(generator), obstacles(generator)]);
    paths.extend(receipts(generator));
    paths
}

fn health(generator: &mut SchemaGenerator) -> Path {
    let formats =
        [generator.subschema_for::<model::Health>(), generator.subschema_for::<model::original::OriginalHealth>()];
    let content = json!({ "application/json": { "schema": { "oneOf": formats } } });
    let format = json!({ "type": "string", "enum": ["rhio", "original"] });
    Path {
        path: "/health",
        summary: "Node health",
        answers: vec![
            (200, "Status, problems and checks; or the format of the original rhio.", content),
            (400, "The format is unknown.", of::<model::Failure>(generator)),
        ],
        parameters: vec![("format", "Default: the configured `health_format`, which is `rhio` unless set.", format)],
    }
}

/// Probes, metrics and lists without paging.
fn about_the_node(generator: &mut SchemaGenerator) -> Vec<Path> {
    let readiness = of::<model::Readiness>(generator);
    vec![
        simple("/", "The dashboard", "An HTML page.", text("text/html")),
        simple("/livez", "Liveness probe", "The process is alive.", text("text/plain")),
        Path {
            path: "/readyz",
            summary: "Readiness probe",
            answers: vec![(200, "Ready.", readiness.clone()), (503, "Not ready, with reasons.", readiness)],
            parameters: Vec::new(),
        },
        health(generator),
        simple("/metrics", "Metrics for Prometheus", "Prometheus's text format.", text("text/plain")),
        simple("/api/v1/status", "Full node status", "The status.", of::<model::NodeStatus>(generator)),
        simple("/api/v1/peers", "List peers", "The peers.", of::<Vec<model::Peer>>(generator)),
        simple("/api/v1/peers/count", "Count peers", "The counts.", of::<model::PeerCount>(generator)),
        simple(
            "/api/v1/publications",
            "List publications",
            "The publications.",
            of::<Vec<model::Publication>>(generator),
        ),
        simple(
            "/api/v1/subscriptions",
            "List subscriptions",
            "The subscriptions.",
            of::<Vec<model::Subscription>>(generator),
        ),
        simple(
            "/api/v1/forks",
            "List log forks",
            "The proofs, each with both operations.",
            of::<Vec<model::Fork>>(generator),
        ),
        simple(
            "/api/v1/operations/count",
            "Count stored operations",
            "The number.",
            of::<model::OperationCount>(generator),
        ),
        simple(
            "/api/v1/transfers",
            "List object transfers in progress",
            "The transfers.",
            of::<Vec<model::Transfer>>(generator),
        ),
        simple(
            "/api/v1/history",
            "Time series for the last five minutes",
            "All series.",
            of::<model::History>(generator),
        ),
        simple(
            "/api/v1/openapi.json",
            "This OpenAPI document",
            "OpenAPI 3.1.",
            json!({ "application/json": { "schema": { "type": "object" } } }),
        ),
    ]
}

/// A path whose answers come in pages. `missing` is how it fails besides wrong requests.
fn paged(
    (path, summary): (&'static str, &'static str),
    page: Value,
    missing: (u16, &'static str),
    failure: Value,
    mut parameters: Vec<(&'static str, &'static str, Value)>,
) -> Path {
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": 10000, "default": 1000 });
    parameters.push(("limit", "Maximum page size.", limit));
    let answers = vec![
        (200, "A page; the Link header leads to the next one.", page),
        (400, "Invalid parameters.", failure.clone()),
        (missing.0, missing.1, failure),
    ];
    Path { path, summary, answers, parameters }
}

fn receipts(generator: &mut SchemaGenerator) -> [Path; 2] {
    let (failure, text) = (of::<model::Failure>(generator), json!({ "type": "string" }));
    let unavailable = (503, "The node is starting or busy.", failure.clone());
    let list = (200, "One entry for each publication and reader.", of::<Vec<model::ReaderReceipt>>(generator));
    let answers = vec![
        (200, "The progress of the wait.", of::<model::Wait>(generator)),
        (400, "Invalid parameters.", failure.clone()),
        (404, "The target or a node is unknown, or a node may not read the target.", failure.clone()),
        (409, "A node does not support receipts.", failure.clone()),
        (413, "Too many objects are waited for.", failure),
        unavailable.clone(),
    ];
    let seconds = json!({ "type": "number", "minimum": 0, "maximum": 30, "default": 1 });
    let parameters = vec![
        ("target", "BUCKET, BUCKET/PREFIX or STREAM. Required.", text.clone()),
        ("nodes", "Names or public keys, separated by commas. Required.", text.clone()),
        (
            "copies",
            "For a bucket: how many of the nodes must sign for each object. All by default.",
            json!({ "type": "integer", "minimum": 1 }),
        ),
        ("token", "The token of the previous response. Without it, a new wait starts.", text),
        ("wait", "Seconds to wait for a verdict.", seconds),
    ];
    [
        Path {
            path: "/api/v1/receipts",
            summary: "List receipts",
            answers: vec![list, unavailable],
            parameters: Vec::new(),
        },
        Path { path: "/api/v1/receipts/wait", summary: "Wait for receipts", answers, parameters },
    ]
}

fn operations(generator: &mut SchemaGenerator) -> Path {
    paged(
        ("/api/v1/operations", "List stored operations"),
        of::<Vec<model::Operation>>(generator),
        (503, "The state stream is unavailable."),
        of::<model::Failure>(generator),
        vec![
            (
                "log",
                "The log, 64 hex digits. Without it, the first operations of every log.",
                json!({ "type": "string" }),
            ),
            ("after", "Only operations of the log with a higher number.", json!({ "type": "integer", "minimum": 0 })),
        ],
    )
}

fn blobs(generator: &mut SchemaGenerator) -> Path {
    paged(
        ("/api/v1/blobs", "List known objects"),
        of::<Vec<model::Blob>>(generator),
        (503, "The cursor is invalid, or a subscription is not ready."),
        of::<model::Failure>(generator),
        vec![
            ("bucket", "Only objects of this local bucket.", json!({ "type": "string" })),
            ("cursor", "Pagination cursor from the previous page's Link header.", json!({ "type": "string" })),
        ],
    )
}

fn obstacles(generator: &mut SchemaGenerator) -> Path {
    paged(
        ("/api/v1/obstacles", "List objects that fail to replicate"),
        of::<Vec<model::Obstacle>>(generator),
        (404, "No publication or subscription of a bucket has this id."),
        of::<model::Failure>(generator),
        vec![
            ("id", "Publication or subscription id. Required.", json!({ "type": "string" })),
            ("after", "Only names that sort after this one.", json!({ "type": "string" })),
        ],
    )
}
