//! Generates `docs/config.schema.json`, and compares its verdicts with the loader's.

use std::sync::LazyLock;

use jsonschema::Validator;
use rhio_config::{KeyInfo, WhenEmpty};
use serde_json::{Value, json};

use super::schema;
use crate::support::{KEY_A, load, load_with, switched_on};

fn document() -> Value {
    let mut document = schema::object("", adjust);
    allow_null(&mut document);
    document["$schema"] = "http://json-schema.org/draft-07/schema#".into();
    document["$comment"] = "Generated from crates/config by `make docs`.".into();
    document["title"] = "rhio's config.yaml".into();
    document
}

fn adjust(key: &KeyInfo, schema: &mut Value) {
    if key.when_empty == WhenEmpty::Refused {
        schema::refuse_null(schema);
    } else if !key.is_required {
        allow_null(schema);
    }
    if let Some(literal) = key.default {
        schema["default"] = serde_json::from_str(literal).unwrap_or_else(|_| literal.into());
        assert!(jsonschema::is_valid(schema, &schema["default"]), "the schema refuses the default of {}", key.path);
    } else if let Some(doc) = key.default_doc {
        let description = schema["description"].as_str().unwrap();
        schema["description"] = format!("{description} Default: {}.", schema::without_links(doc)).into();
    }
    if key.is_legacy {
        schema["deprecated"] = true.into();
    }
}

fn allow_null(schema: &mut Value) {
    let keywords = schema.as_object_mut().unwrap();
    if ["not", "if", "oneOf"].iter().any(|keyword| keywords.contains_key(*keyword)) {
        let description = keywords.remove("description");
        *schema = json!({"description": description, "anyOf": [keywords, {"type": "null"}]});
    } else if let Some(Value::Array(names)) = keywords.get_mut("enum") {
        names.push(Value::Null);
    } else {
        match keywords.get_mut("type") {
            Some(Value::Array(types)) if !types.contains(&json!("null")) => types.push("null".into()),
            Some(single @ Value::String(_)) => *single = json!([single, "null"]),
            _ => {}
        }
    }
}

/// Validates YAML against the schema. The error starts with a JSON pointer.
pub fn validate(text: &str) -> Result<(), String> {
    static VALIDATOR: LazyLock<Validator> = LazyLock::new(|| jsonschema::validator_for(&document()).unwrap());
    let value: Value = serde_saphyr::from_str(text).map_err(|error| error.to_string())?;
    VALIDATOR.validate(&value).map_err(|error| format!("{}: {error}", error.instance_path()))
}

#[test]
fn the_schema_is_current() {
    testkit::check_generated("docs/config.schema.json", &(schema::print(&document(), 0) + "\n"));
}

#[test]
fn the_schema_and_the_loader_accept_valid_configurations() {
    let example = include_str!("../../../../../config.example.yaml");
    for text in [
        example,
        &switched_on(example),
        include_str!("../original.yaml"),
        "bind_port: 0",
        "{name: null, access: null, log_level: null, blobs_max_size: null, nats: null, nodes: null}",
        "subscribe: {s3_buckets: [{remote_bucket: b, node: a, fetch: on_demand}]}",
    ] {
        load(text);
        assert_eq!(validate(text), Ok(()), "{text}");
    }
}

#[test]
fn the_schema_and_the_loader_refuse_invalid_configurations() {
    let two_authors =
        format!("subscribe: {{nats_subjects: [{{subject: s, stream: S, node: a, public_key: {KEY_A}}}]}}");
    for (text, pointer) in [
        ("bind_prot: 1", ""),
        ("bind_port: 65536", "/bind_port"),
        ("access: all", "/access"),
        ("api: {tls: null}", "/api/tls"),
        ("http_bind_address: null", "/http_bind_address"),
        ("name: deadbeef", "/name"),
        ("blobs_dir: [a]", "/blobs_dir"),
        ("network: {max_rate: 10M}", "/network/max_rate"),
        ("nats: {state: {replica: 3}}", "/nats/state"),
        ("nats: {tls: {cert: a.pem}}", "/nats/tls"),
        ("s3: {endpoint: 'minio:9000'}", "/s3/endpoint"),
        ("s3: {credentials: {access_key: a}}", "/s3/credentials"),
        ("tracing: {sample: 0.5}", "/tracing"),
        ("nodes: [{public_key: abc}]", "/nodes/0/public_key"),
        ("nodes: [{public_key: null}]", "/nodes/0/public_key"),
        ("publish: {s3_buckets: [a/b]}", "/publish/s3_buckets/0"),
        ("publish: {nats_subjects: [{subject: s}]}", "/publish/nats_subjects/0"),
        ("subscribe: {s3_buckets: [{remote_bucket: b, node: a}]}", "/subscribe/s3_buckets/0"),
        (&two_authors, "/subscribe/nats_subjects/0"),
        ("collections: [{name: c, resolve: {a: mean}}]", "/collections/0/resolve/a"),
    ] {
        assert!(load_with(text, &[]).is_err(), "{text}");
        let error = validate(text).expect_err(text);
        assert!(error.starts_with(&format!("{pointer}: ")), "{text}: {error}");
    }
}
