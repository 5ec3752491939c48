//! Describes the commands, and the operations that only HTTP serves.

use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

use super::description::{Description, OTHER_ERROR, json_content, json_of, page_len, parameter, path, query, response};
use super::{collections, objects};
use crate::model;
use crate::operations::{CommandOption, CommandSpec, HttpOp, Input, Verb};

const BUSY: (&str, &str) = ("503", "The node is starting or busy.");

/// `None` for an operation that the document omits.
pub fn describe(op: HttpOp, generator: &mut SchemaGenerator) -> Option<Description> {
    Some(match op {
        HttpOp::Dashboard => text("An HTML page.", "text/html"),
        HttpOp::Icon => return None,
        HttpOp::Liveness => liveness(),
        HttpOp::Readiness => readiness(generator),
        HttpOp::Health => health(generator),
        HttpOp::Metrics => text("Prometheus's text format.", "text/plain"),
        HttpOp::OpenApi => Description::ok("OpenAPI 3.1.", json_content(json!({ "type": "object" }))).parameters([]),
        HttpOp::Status => read::<model::NodeStatus>(generator, "The status."),
        HttpOp::Peers => read::<Vec<model::Peer>>(generator, "The peers."),
        HttpOp::PeerCount => read::<model::PeerCount>(generator, "The counts."),
        HttpOp::Publications => read::<Vec<model::Publication>>(generator, "The publications."),
        HttpOp::Subscriptions => read::<Vec<model::Subscription>>(generator, "The subscriptions."),
        HttpOp::Forks => read::<Vec<model::Fork>>(generator, "The proofs, each with both operations."),
        HttpOp::Operations => operations(generator),
        HttpOp::OperationCount => read::<model::OperationCount>(generator, "The number."),
        HttpOp::Blobs => blobs(generator),
        HttpOp::Obstacles => obstacles(generator),
        HttpOp::Transfers => read::<Vec<model::Transfer>>(generator, "The transfers."),
        HttpOp::History => read::<model::History>(generator, "All series."),
        HttpOp::Collections => collections::list(generator),
        HttpOp::Catalog => objects::catalog(generator),
        HttpOp::DownloadByHash => objects::download_by_hash(),
        HttpOp::DownloadByPath => objects::download_by_path(),
        HttpOp::UploadByQuery => objects::upload_by_query(generator),
        HttpOp::UploadByPath => objects::upload_by_path(generator),
        HttpOp::Receipts => receipts(generator),
        HttpOp::Wait => wait(generator),
        HttpOp::Proof => proof(),
        HttpOp::Votes => votes(generator),
        HttpOp::Vote => votes(generator).body(json_of::<model::VoteRequest>(generator)),
    })
}

/// A read without parameters that returns text.
fn text(description: &str, media_type: &str) -> Description {
    Description::ok(description, json!({ media_type: { "schema": { "type": "string" } } })).parameters([])
}

/// A read without parameters that returns a `T`.
fn read<T: JsonSchema>(generator: &mut SchemaGenerator, description: &str) -> Description {
    Description::ok(description, json_of::<T>(generator)).parameters([])
}

/// A listing of `T` in pages.
fn paged<T: JsonSchema>(generator: &mut SchemaGenerator, filters: impl IntoIterator<Item = Value>) -> Description {
    let limit = parameter("query", "limit", "Maximum page size.", page_len());
    Description::ok("A page; the Link header leads to the next one.", json_of::<Vec<T>>(generator))
        .parameters(filters.into_iter().chain([limit]))
        .failures(&[("400", "Invalid parameters.")])
}

fn liveness() -> Description {
    let conditions = json!({ "type": "string", "enum": ["indexes"] });
    let require = parameter("query", "require", "Also fail while a new process builds its indexes.", conditions);
    text("The process is alive.", "text/plain")
        .parameters([require])
        .failures(&[("503", "The required indexes are not built yet.")])
}

fn readiness(generator: &mut SchemaGenerator) -> Description {
    let unready = response("Not ready, with reasons.", json_of::<model::Readiness>(generator));
    read::<model::Readiness>(generator, "Ready.").response("503", unready)
}

fn health(generator: &mut SchemaGenerator) -> Description {
    let bodies =
        [generator.subschema_for::<model::Health>(), generator.subschema_for::<model::original::OriginalHealth>()];
    let content = json_content(json!({ "oneOf": bodies }));
    let formats = json!({ "type": "string", "enum": ["rhio", "original"] });
    let format =
        parameter("query", "format", "Default: the configured `health_format`, which is `rhio` unless set.", formats);
    Description::ok("Status, problems and checks; or the format of the original rhio.", content)
        .parameters([format])
        .failures(&[("400", "The format is unknown.")])
}

fn operations(generator: &mut SchemaGenerator) -> Description {
    let number = json!({ "type": "integer", "minimum": 0 });
    let filters = [
        query("log", "The log, 64 hex digits. Without it, the first operations of every log."),
        parameter("query", "after", "Only operations of the log with a higher number.", number),
    ];
    paged::<model::Operation>(generator, filters).failures(&[("503", "The state stream is unavailable.")])
}

fn blobs(generator: &mut SchemaGenerator) -> Description {
    let filters = [
        query("bucket", "Only objects of this local bucket."),
        query("cursor", "Pagination cursor from the previous page's Link header."),
    ];
    paged::<model::Blob>(generator, filters).failures(&[("503", "A subscription is not ready.")])
}

fn obstacles(generator: &mut SchemaGenerator) -> Description {
    let filters = [
        query("id", "Publication or subscription id. Required."),
        query("after", "Only names that sort after this one."),
    ];
    paged::<model::Obstacle>(generator, filters)
        .failures(&[("404", "No publication or subscription of a bucket has this id.")])
}

fn receipts(generator: &mut SchemaGenerator) -> Description {
    read::<Vec<model::ReaderReceipt>>(generator, "One entry for each publication and reader.").failures(&[BUSY])
}

fn wait(generator: &mut SchemaGenerator) -> Description {
    let quorum = "For a bucket: how many of the nodes must sign for each object. All by default.";
    let copies = json!({ "type": "integer", "minimum": 1 });
    let seconds = json!({ "type": "number", "minimum": 0, "maximum": 30, "default": 1 });
    let flag = |default: bool| json!({ "type": "boolean", "default": default });
    let parameters = [
        query("target", "BUCKET, BUCKET/PREFIX or STREAM. Required."),
        query("nodes", "Names or public keys, separated by commas. Required."),
        parameter("query", "copies", quorum, copies),
        parameter("query", "strict", "With false, also accept a node that is offline or follows deletes.", flag(true)),
        parameter("query", "allow_empty", "Succeed for a target without data.", flag(false)),
        query("token", "The token of the previous response. Without it, a new wait starts."),
        parameter("query", "wait", "Seconds to wait for a verdict.", seconds),
    ];
    Description::ok("The progress of the wait.", json_of::<model::Wait>(generator)).parameters(parameters).failures(&[
        ("400", "Invalid parameters."),
        ("404", "The target or a node is unknown, or a node may not read the target."),
        ("409", "A bucket and a mirrored stream have this name."),
        ("413", "Too many objects are waited for."),
        BUSY,
    ])
}

fn proof() -> Description {
    let item = json!({
        "name": "item",
        "in": "query",
        "required": true,
        "description": "BUCKET/KEY or STREAM/SEQUENCE, in the author's names.",
        "schema": { "type": "string" },
    });
    let kinds = json!({ "enum": ["object", "message"] });
    let parameters = [
        item,
        query("node", "The author, if several have this name."),
        parameter("query", "kind", "Needed if a bucket and a stream have this name.", kinds),
        query("wait", "Any value allows the search of a large catalog up to 50 seconds."),
    ];
    Description::ok("The proof file.", json!({ "application/octet-stream": {} })).parameters(parameters).failures(&[
        ("400", "The request is invalid."),
        ("404", "The item is unknown or not published."),
        ("409", "The name is ambiguous, or the author has not signed the item."),
        ("410", "The item was pruned from the log or deleted."),
        OTHER_ERROR,
    ])
}

fn votes(generator: &mut SchemaGenerator) -> Description {
    Description::ok("The verdict and the votes.", json_of::<model::Votes>(generator))
        .shared_parameters([path("hash", "The content's BLAKE3 hash, 64 hex digits.")])
        .failures(&[
            ("400", "The request is invalid."),
            ("409", "The configuration has no 'validation' section."),
            ("503", "The node is starting, or the votes are unavailable."),
            OTHER_ERROR,
        ])
}

/// Everything that differs between commands is in the operation table.
pub fn describe_command(verb: Verb, generator: &mut SchemaGenerator) -> Description {
    let CommandSpec { input, output, .. } = verb.spec();
    let description = Description::ok("The result.", json_content(output(generator))).failures(&[
        ("400", "The request is invalid."),
        ("401", "The token is missing or wrong, or none is configured. Nothing has changed."),
        ("404", "Nothing has this name."),
        ("409", "The command does not apply in the current state."),
        ("503", "The node is starting or busy, or its leader or a dependency is unavailable."),
        OTHER_ERROR,
    ]);
    match input {
        Input::Name(meaning) => {
            description.parameters([path("name", meaning)].into_iter().chain(verb.options().iter().map(option)))
        }
        Input::Json(schema) => description.body(json_content(schema(generator))),
    }
}

fn option(option: &CommandOption) -> Value {
    let kind = if option.is_flag { "boolean" } else { "string" };
    parameter("query", option.name, option.description, json!({ "type": kind }))
}
