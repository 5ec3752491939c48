//! The OpenAPI 3.1 document, which is checked in as `docs/openapi.json`.
//!
//! Paths, methods, summaries and security come from the operation table. The modules below add parameters and responses.

mod collections;
mod description;
mod http;
mod objects;

use std::collections::BTreeMap;

use schemars::SchemaGenerator;
use schemars::generate::SchemaSettings;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::model::Failure;
use crate::operations::{AccessRule, Method, Operation};
use description::{Description, UNAUTHORIZED};

/// Generates the document.
pub fn document() -> Value {
    let mut generator = generator();
    let mut paths = BTreeMap::new();
    for operation in Operation::all() {
        let Some(route) = operation.route() else { continue };
        let Some(description) = describe(operation, &mut generator) else { continue };
        add(paths.entry(route.template()).or_default(), route.method, operation, description);
    }
    let bearer =
        json!({ "type": "http", "scheme": "bearer", "description": "The configured api.token or api.token_file." });
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "rhio",
            "version": env!("CARGO_PKG_VERSION"),
            "description": "Status, commands, objects and collections of a rhio node. Commands, downloads, uploads and entities require a bearer token; so do status and listings, unless api.require_token is false. Unknown values are null."
        },
        "paths": paths,
        "components": { "schemas": generator.take_definitions(true), "securitySchemes": { "bearer": bearer } },
    })
}

/// A generator that holds the schemas to which descriptions refer by name.
fn generator() -> SchemaGenerator {
    let settings = SchemaSettings::draft2020_12().with(|settings| {
        settings.definitions_path = "/components/schemas".into();
        settings.meta_schema = None;
    });
    let mut generator = settings.into_generator();
    generator.subschema_for::<Failure>();
    generator.definitions_mut().extend(collections::schemas());
    generator
}

fn describe(operation: Operation, generator: &mut SchemaGenerator) -> Option<Description> {
    match operation {
        Operation::Http(op) => http::describe(op, generator),
        Operation::Nats(_) => None,
        Operation::Command(verb) => Some(http::describe_command(verb, generator)),
        Operation::Collection(op) => Some(collections::describe(op)),
    }
}

#[derive(Serialize)]
struct OperationObject {
    summary: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    security: Option<Value>,
    #[serde(flatten)]
    description: Description,
}

/// Adds an operation to its path item.
fn add(item: &mut Map<String, Value>, method: Method, operation: Operation, mut description: Description) {
    if let Some(parameters) = description.shared_parameters.take() {
        item.insert("parameters".to_owned(), parameters);
    }
    let mut object = OperationObject { summary: operation.summary(), security: None, description };
    object.security = match operation.access() {
        AccessRule::Open => None,
        // The empty requirement makes the token optional.
        AccessRule::Metadata => Some(json!([{}, { "bearer": [] }])),
        AccessRule::Protected => Some(json!([{ "bearer": [] }])),
    };
    if object.security.is_some() {
        object.description = object.description.failures(&[UNAUTHORIZED]);
    }
    item.insert(method.as_str().to_lowercase(), json!(object));
    if let Some(summary) = object.description.head_summary {
        item.insert("head".to_owned(), json!(OperationObject { summary, ..object }));
    }
}
