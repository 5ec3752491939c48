//! Describes the operations on collections.

use schemars::SchemaGenerator;
use serde_json::{Map, Value, json};

use super::description::{self, Description, json_content, named, response};
use crate::limits::MAX_ENTITY_ID_LEN;
use crate::model;
use crate::operations::CollectionOp;

pub fn list(generator: &mut SchemaGenerator) -> Description {
    let list = object(json!({ "collections": generator.subschema_for::<Vec<model::CollectionStatus>>() }));
    Description::ok("Their status.", json_content(list))
}

pub fn describe(op: CollectionOp) -> Description {
    let spec = op.spec();
    let is_batch = op == CollectionOp::Batch;
    let is_write = op.is_write() && !is_batch;
    let is_conditional = is_write || op == CollectionOp::Get;
    let needs_support = matches!(op, CollectionOp::Patch | CollectionOp::Delete);
    let failures = [
        ("400", "A field or a parameter is unknown or invalid.", true),
        ("401", "The token is missing or wrong, or none is configured.", true),
        ("404", "The collection or the entity does not exist.", true),
        ("409", "The entity exists.", op == CollectionOp::Create),
        ("409", "A member does not support `remove` and erasure.", needs_support),
        ("412", "If-Match or If-None-Match does not hold.", is_conditional),
        ("413", "The request or the resulting entity exceeds 64 KiB.", is_write),
        ("413", "The request exceeds 8 MiB.", is_batch),
        ("422", "The id or a value is invalid or too deep, or the idempotency key is reused.", is_conditional),
        ("503", "The node or the collection is starting, busy or unavailable. Nothing has changed.", true),
        ("504", "The write may have been stored. Retry with the same idempotency key.", is_write),
        ("504", "A part of the batch may have been stored. Retry all of it.", is_batch),
        ("default", "Another error.", true),
    ];
    let mut description = successes(op);
    for (status, text, _) in failures.into_iter().filter(|(.., applies)| *applies) {
        description = description.response(status, response(text, json_content(named("EntityFailure"))));
    }
    if spec.content.contains(&"properties") {
        description = description.body(json_content(named("EntityWrite")));
    }
    if is_batch {
        let lines = json!({ "type": "string", "description": r#"JSON Lines of {"id", "properties"}."# });
        description = description.body(json!({ "application/jsonl": { "schema": lines } }));
    }
    let mut path = vec![parameter("path", "collection")];
    path.extend(spec.route.template().contains("{id}").then(|| parameter("path", "id")));
    let query = spec.parameters.iter().map(|name| parameter("query", name));
    let headers = [("If-Match", is_conditional), ("If-None-Match", is_conditional), ("Idempotency-Key", is_write)];
    let headers = headers.into_iter().filter(|(_, applies)| *applies).map(|(name, _)| parameter("header", name));
    description.shared_parameters(path).parameters(query.chain(headers))
}

fn successes(op: CollectionOp) -> Description {
    let view = json!({ "anyOf": [named("Entity"), named("LosslessEntity")] });
    let only = |text, schema: Value| Description::ok(text, json_content(schema));
    match op {
        CollectionOp::Create | CollectionOp::Put | CollectionOp::Patch => {
            let written = json!({ "anyOf": [named("Entity"), named("DeletedEntity")] });
            let updated =
                with_headers("The entity. After a retry, it may have been deleted since.", &["ETag"], written);
            let created = with_headers("The entity is created.", &["ETag", "Location"], named("Entity"));
            Description::default().response("200", updated).response("201", created)
        }
        CollectionOp::Delete => {
            let either = json!({ "anyOf": [named("DeletedEntity"), named("Erasure"), named("Entity")] });
            only("The entity is deleted. After a retry, it may have been created again.", either)
        }
        CollectionOp::Erasure => only("The erasure.", named("Erasure")),
        CollectionOp::Batch => only("The outcome. Bad lines do not stop the others.", named("BatchResult")),
        CollectionOp::Get => Description::default()
            .response("200", with_headers("The entity.", &["ETag"], view))
            .response("304", json!({ "description": "If-None-Match lists the ETag." })),
        CollectionOp::Ids => only("A page.", page("ids", json!({ "type": "string" }))),
        CollectionOp::List => only("A page.", page("entities", view)),
        CollectionOp::Deltas => only("A page.", page("deltas", named("Delta"))),
        CollectionOp::Count => only("The number.", object(json!({ "count": { "type": "integer" } }))),
    }
}

/// An object that has all these properties.
fn object(properties: Value) -> Value {
    let required: Vec<_> = properties.as_object().into_iter().flat_map(Map::keys).collect();
    json!({ "type": "object", "properties": properties, "required": required })
}

fn page(name: &str, item: Value) -> Value {
    let next = json!({ "type": ["string", "null"], "description": "The next page's cursor; null on the last page." });
    object(json!({ name: { "type": "array", "items": item }, "next": next }))
}

/// The schemas that have no type in [`model`].
pub fn schemas() -> impl Iterator<Item = (String, Value)> {
    let id = json!({ "type": "string", "minLength": 1, "maxLength": MAX_ENTITY_ID_LEN });
    let text = json!({ "type": "string" });
    let time = json!({ "type": "string", "format": "date-time" });
    let node = json!({ "type": ["string", "null"], "description": "The author's name at this site." });
    let value = object(json!({
        "value": true, "op": { "enum": ["set", "add"] }, "author": text, "node": node, "time": time, "delta": text,
        "concurrent": { "type": "boolean" },
    }));
    let values = json!({ "type": "object", "additionalProperties": { "type": "array", "items": value } });
    let write = json!({
        "type": "object",
        "properties": {
            "id": id,
            "properties": { "type": "object", "description": "The values to set. PUT requires it. In a PATCH, null removes." },
            "add": { "type": "object", "description": "PATCH only: numbers for `counter` and `sum`, and arrays for `union` properties." },
            "remove": { "type": "object", "description": "PATCH only: arrays of elements to remove from `union` properties." },
            "merge": { "type": "boolean", "description": "PATCH only: merges objects by RFC 7396, as application/merge-patch+json does." },
            "version": { "description": "Ignored." },
        },
        "additionalProperties": false,
    });
    let path =
        json!({ "type": "string", "description": "A JSON pointer to the invalid value, such as /properties/age." });
    let names = json!({ "type": "array", "items": text });
    let count = json!({ "type": "integer" });
    let bad_line = json!({
        "type": "object",
        "properties": { "line": count, "status": count, "error": text, "path": path },
        "required": ["line", "status", "error"],
    });
    let errors = json!({ "type": "array", "items": bad_line, "description": "The first 1,000 bad lines." });
    let collapsed = "The first 1,000 lines of which `keep_newest` dropped values.";
    let collapsed = json!({ "type": "array", "items": count, "description": collapsed });
    let batch = json!({
        "type": "object",
        "properties": { "written": count, "unchanged": count, "failed": count, "errors": errors, "collapsed": collapsed },
        "required": ["errors", "failed", "unchanged", "written"],
    });
    let failure = json!({ "type": "object", "properties": { "error": text, "path": path }, "required": ["error"] });
    [
        ("Erasure", object(json!({ "id": id, "erased": time, "confirmed": names, "pending": names }))),
        ("BatchResult", batch),
        ("Entity", object(json!({ "id": id, "properties": { "type": "object" } }))),
        ("LosslessEntity", object(json!({ "id": id, "properties": values }))),
        ("DeletedEntity", object(json!({ "id": id, "deleted": { "const": true } }))),
        ("EntityWrite", write),
        ("Delta", object(json!({ "id": text, "entity": id, "author": text, "node": node, "time": time, "op": text }))),
        ("EntityFailure", failure),
    ]
    .into_iter()
    .map(|(name, schema)| (name.to_owned(), schema))
}

fn parameter(place: &str, name: &str) -> Value {
    let description = match name {
        "collection" => "The collection's name.",
        "id" => "The entity's id, percent-encoded.",
        "view" => "`lossless` lists each property's values with author, time and delta.",
        "author" => "Only this member's deltas: a name or a public key.",
        "at" => "Only deltas up to this RFC 3339 time.",
        "expand" => "Replaces references by the entities that they name.",
        "check_import" => {
            "Adds `import_error` to each entity that an empty collection with this definition would refuse."
        }
        "erase" => "Also removes the entity's values and history from every member's streams.",
        "keep_newest" => "Takes the last of several values for an `all` property, as a listing shows them.",
        "entity" => "Only the deltas of the entity with this id.",
        "prefix" => "Only ids that start with this.",
        "limit" => "Maximum page size. More than 1000 counts as 1000.",
        "cursor" => "The previous page's 'next'.",
        "If-Match" => "ETags, or * for any existing entity. If none matches, the status is 412.",
        "If-None-Match" => "For a write, only *: 412 if the entity exists. For a read without parameters, ETags: 304.",
        _ => "Makes a retry harmless. With another request to the same entity, the status is 422.",
    };
    let schema = match name {
        "view" => json!({ "enum": ["resolved", "lossless"], "default": "resolved" }),
        "expand" | "check_import" | "erase" | "keep_newest" => json!({ "type": "boolean", "default": false }),
        "limit" => json!({ "type": "integer", "minimum": 1, "default": 100 }),
        _ => json!({ "type": "string" }),
    };
    description::parameter(place, name, description, schema)
}

/// A response with string headers.
fn with_headers(description: &str, headers: &[&str], schema: Value) -> Value {
    let headers: Value = headers.iter().map(|name| (*name, json!({ "schema": { "type": "string" } }))).collect();
    json!({ "description": description, "headers": headers, "content": { "application/json": { "schema": schema } } })
}
