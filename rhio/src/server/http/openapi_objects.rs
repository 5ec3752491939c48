//! The OpenAPI paths of catalogs, downloads and uploads.

use rhio_api::model;
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};

const NODE: &str = "The author: a name, a public key or a unique prefix of 8 or more hex digits, or 'self'.";
const BUCKET: &str = "The author's name for the bucket.";
const KEY: &str = "The object's key, percent-encoded. Its slashes may stay.";
const UNAUTHORIZED: (&str, &str) = ("401", "The token is missing or wrong, or none is configured.");

/// Each path with its operations.
pub fn paths(generator: &mut SchemaGenerator) -> Vec<(String, Value)> {
    let path = |name, description| parameter("path", name, description);
    let by_path = [path("node", NODE), path("bucket", BUCKET), path("key", KEY)];
    let bucket = parameter("query", "bucket", "A published bucket. Default: the bucket of imports.");
    let key = json!({ "name": "key", "in": "query", "required": true, "schema": { "type": "string" } });
    let paths = [
        ("/api/v1/catalog", catalog(generator)),
        ("/api/v1/content/{hash}", content(generator, &[path("hash", "The BLAKE3 hash, 64 hex digits.")])),
        ("/api/v1/content/{node}/{bucket}/{key}", content(generator, &by_path)),
        ("/api/v1/objects", upload(generator, [bucket, key])),
        (
            "/api/v1/objects/{bucket}/{key}",
            upload(generator, [path("bucket", "A published bucket."), path("key", KEY)]),
        ),
    ];
    paths.into_iter().map(|(path, operations)| (path.to_owned(), operations)).collect()
}

fn parameter(place: &str, name: &str, description: &str) -> Value {
    let schema = json!({ "type": "string" });
    json!({ "name": name, "in": place, "required": place == "path", "description": description, "schema": schema })
}

fn response<T: JsonSchema>(generator: &mut SchemaGenerator, description: &str) -> Value {
    json!({ "description": description, "content": { "application/json": { "schema": generator.subschema_for::<T>() } } })
}

fn responses(generator: &mut SchemaGenerator, successes: Vec<(&str, Value)>, failures: &[(&str, &str)]) -> Value {
    let failures = failures.iter().chain(&[("default", "Another error.")]);
    let failures = failures.map(|(status, description)| (*status, response::<model::Failure>(generator, description)));
    successes.into_iter().chain(failures).collect()
}

fn catalog(generator: &mut SchemaGenerator) -> Value {
    let query = [
        ("node", NODE),
        ("bucket", BUCKET),
        ("prefix", "Only keys that start with this."),
        ("glob", "Only keys that match this pattern."),
        ("delimiter", "Groups the keys that contain it after the prefix into 'prefixes'."),
        ("cursor", "The previous page's 'next'."),
    ];
    let limit = json!({ "type": "integer", "minimum": 1, "maximum": 10000, "default": 1000 });
    let limit = json!({ "name": "limit", "in": "query", "description": "Maximum page size.", "schema": limit });
    let parameters: Value =
        query.map(|(name, text)| parameter("query", name, text)).into_iter().chain([limit]).collect();
    let page = response::<model::CatalogPage>(generator, "A page.");
    let failures = [
        ("400", "Invalid parameters."),
        ("404", "This node has no such catalog."),
        ("503", "The node or a catalog is not ready."),
    ];
    let responses = responses(generator, vec![("200", page)], &failures);
    json!({ "get": { "summary": "List own and subscribed catalogs", "parameters": parameters, "responses": responses } })
}

fn content(generator: &mut SchemaGenerator, path: &[Value]) -> Value {
    let headers = [
        ("Range", "bytes=FIRST-LAST, bytes=FIRST- or bytes=-LENGTH. HEAD ignores it."),
        ("If-Range", "An ETag. If it differs, Range is ignored."),
        ("If-Match", "ETags. If none matches, the status is 412."),
        ("If-None-Match", "ETags. If one matches, the status is 304."),
    ];
    let parameters: Value =
        path.iter().cloned().chain(headers.map(|(name, text)| parameter("header", name, text))).collect();
    let etag = json!({ "ETag": { "description": "The hash, in quotes.", "schema": { "type": "string" } } });
    let bytes = |text| json!({ "description": text, "headers": etag, "content": { "application/octet-stream": {} } });
    let successes = vec![
        ("200", bytes("The verified content. A later failure aborts the connection.")),
        ("206", bytes("The part that Content-Range names.")),
        ("304", json!({ "description": "If-None-Match lists the ETag." })),
    ];
    let failures = [
        ("400", "The path is invalid."),
        UNAUTHORIZED,
        ("403", "The author refuses this node."),
        ("404", "No catalog of this node lists the object."),
        ("409", "The author cannot read the object."),
        ("412", "If-Match does not list the ETag."),
        ("416", "The range is malformed or outside the object. Content-Range has the size."),
        ("502", "The providers sent invalid data."),
        ("503", "No provider is reachable, or the node is starting or busy."),
        ("504", "The providers timed out."),
    ];
    let responses = responses(generator, successes, &failures);
    let operation = |summary| json!({ "summary": summary, "security": [{ "bearer": [] }], "responses": responses });
    json!({
        "parameters": parameters,
        "get": operation("Download an object or a byte range"),
        "head": operation("Get an object's size and hash, without fetching content"),
    })
}

fn upload(generator: &mut SchemaGenerator, [bucket, key]: [Value; 2]) -> Value {
    let hash = parameter("header", "X-Rhio-Hash", "The expected BLAKE3 hash. Other content is not stored.");
    let stored = response::<model::StoredObject>(generator, "The object is stored and in the catalog.");
    let failures = [
        ("400", "The request is invalid, or the content is incomplete or has another hash."),
        UNAUTHORIZED,
        ("503", "The node is starting or busy, or the bucket is unavailable."),
    ];
    json!({ "put": {
        "summary": "Upload an object into a published bucket",
        "security": [{ "bearer": [] }],
        "parameters": [bucket, key, hash],
        "requestBody": { "required": true, "content": { "*/*": {} } },
        "responses": responses(generator, vec![("200", stored)], &failures),
    } })
}
