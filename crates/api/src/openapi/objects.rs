//! Describes catalogs, downloads and uploads.

use schemars::SchemaGenerator;
use serde_json::{Value, json};

use super::description::{Description, OTHER_ERROR, header, json_of, page_len, path, query};
use crate::model;

const NODE: &str = "The author: a name, a public key or a unique prefix of 8 or more hex digits, or 'self'.";
const BUCKET: &str = "The author's name for the bucket.";
const KEY: &str = "The object's key, percent-encoded. Its slashes may stay.";

pub fn catalog(generator: &mut SchemaGenerator) -> Description {
    let parameters = [
        query("node", NODE),
        query("bucket", BUCKET),
        query("prefix", "Only keys that start with this."),
        query("glob", "Only keys that match this pattern."),
        query("delimiter", "Groups the keys that contain it after the prefix into 'prefixes'."),
        query("cursor", "The previous page's 'next'."),
        json!({ "name": "limit", "in": "query", "description": "Maximum page size.", "schema": page_len() }),
    ];
    Description::ok("A page.", json_of::<model::CatalogPage>(generator)).parameters(parameters).failures(&[
        ("400", "Invalid parameters."),
        ("404", "This node has no such catalog."),
        ("503", "The node or a catalog is not ready."),
        OTHER_ERROR,
    ])
}

pub fn download_by_hash() -> Description {
    download([
        path("hash", "The BLAKE3 hash, 64 hex digits."),
        query("unvalidated", "`true` also reads an object that `require: valid` holds back, to vote on it."),
    ])
}

pub fn download_by_path() -> Description {
    download([path("node", NODE), path("bucket", BUCKET), path("key", KEY)])
}

fn download(object: impl IntoIterator<Item = Value>) -> Description {
    let headers = [
        header("Range", "bytes=FIRST-LAST, bytes=FIRST- or bytes=-LENGTH. HEAD ignores it."),
        header("If-Range", "An ETag. If it differs, Range is ignored."),
        header("If-Match", "ETags. If none matches, the status is 412."),
        header("If-None-Match", "ETags. If one matches, the status is 304."),
        header("X-Rhio-Hash", "A hash. The response repeats it if this node's published bucket has that content now."),
    ];
    let etag = json!({ "ETag": { "description": "The hash, in quotes.", "schema": { "type": "string" } } });
    let bytes = |text| json!({ "description": text, "headers": etag, "content": { "application/octet-stream": {} } });
    Description::default()
        .shared_parameters(object.into_iter().chain(headers))
        .head("Get an object's size and hash, without fetching content")
        .response("200", bytes("The verified content. A later failure aborts the connection."))
        .response("206", bytes("The part that Content-Range names."))
        .response("304", json!({ "description": "If-None-Match lists the ETag." }))
        .failures(&[
            ("400", "The path is invalid."),
            ("403", "The author refuses this node, or `require: valid` holds the object back."),
            ("404", "No catalog of this node lists the object."),
            ("409", "The author cannot read the object."),
            ("412", "If-Match does not list the ETag."),
            ("416", "The range is malformed or outside the object. Content-Range has the size."),
            ("502", "The providers sent invalid data."),
            ("503", "No provider is reachable, or the node is starting or busy."),
            ("504", "The providers timed out."),
            OTHER_ERROR,
        ])
}

pub fn upload_by_query(generator: &mut SchemaGenerator) -> Description {
    let key = json!({ "name": "key", "in": "query", "required": true, "schema": { "type": "string" } });
    upload(generator, query("bucket", "A published bucket. Default: the bucket of imports."), key)
}

pub fn upload_by_path(generator: &mut SchemaGenerator) -> Description {
    upload(generator, path("bucket", "A published bucket."), path("key", KEY))
}

fn upload(generator: &mut SchemaGenerator, bucket: Value, key: Value) -> Description {
    Description::ok("The object is stored and in the catalog.", json_of::<model::StoredObject>(generator))
        .parameters([bucket, key, header("X-Rhio-Hash", "The expected BLAKE3 hash. Other content is not stored.")])
        .body(json!({ "*/*": {} }))
        .failures(&[
            ("400", "The request is invalid, or the content is incomplete or has another hash."),
            ("503", "The node is starting or busy, or the bucket is unavailable."),
            OTHER_ERROR,
        ])
}
