//! Builds the parts of an OpenAPI operation.

use std::collections::BTreeMap;

use schemars::{JsonSchema, SchemaGenerator};
use serde::Serialize;
use serde_json::{Value, json};

use crate::limits::{DEFAULT_PAGE_LEN, MAX_PAGE_LEN};

pub const UNAUTHORIZED: (&str, &str) = ("401", "The token is missing or wrong, or none is configured.");
pub const OTHER_ERROR: (&str, &str) = ("default", "Another error.");

/// What the operation table does not state about an operation.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Description {
    /// The parameters that all methods of the path share.
    #[serde(skip)]
    pub shared_parameters: Option<Value>,
    /// Lists `HEAD` as an operation of its own, with this summary.
    #[serde(skip)]
    pub head_summary: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parameters: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    request_body: Option<Value>,
    responses: BTreeMap<&'static str, Value>,
}

impl Description {
    /// An operation with this response for status 200.
    pub fn ok(description: &str, content: Value) -> Self {
        Self::default().response("200", response(description, content))
    }

    pub fn response(mut self, status: &'static str, response: Value) -> Self {
        self.responses.insert(status, response);
        self
    }

    /// Adds responses with a `Failure` body, for the statuses that have none yet.
    pub fn failures(mut self, failures: &[(&'static str, &str)]) -> Self {
        for &(status, description) in failures {
            self.responses.entry(status).or_insert_with(|| response(description, json_content(named("Failure"))));
        }
        self
    }

    pub fn parameters(self, parameters: impl IntoIterator<Item = Value>) -> Self {
        Self { parameters: Some(Value::from_iter(parameters)), ..self }
    }

    pub fn shared_parameters(self, parameters: impl IntoIterator<Item = Value>) -> Self {
        Self { shared_parameters: Some(Value::from_iter(parameters)), ..self }
    }

    pub fn body(self, content: Value) -> Self {
        Self { request_body: Some(json!({ "required": true, "content": content })), ..self }
    }

    pub fn head(self, summary: &'static str) -> Self {
        Self { head_summary: Some(summary), ..self }
    }
}

pub fn response(description: &str, content: Value) -> Value {
    json!({ "description": description, "content": content })
}

pub fn json_content(schema: impl Serialize) -> Value {
    json!({ "application/json": { "schema": schema } })
}

pub fn json_of<T: JsonSchema>(generator: &mut SchemaGenerator) -> Value {
    json_content(generator.subschema_for::<T>())
}

/// A reference to a schema in `components`.
pub fn named(schema: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{schema}") })
}

/// A parameter, which is required only if it is in the path.
pub fn parameter(location: &str, name: &str, description: &str, schema: Value) -> Value {
    json!({ "name": name, "in": location, "required": location == "path", "description": description, "schema": schema })
}

pub fn path(name: &str, description: &str) -> Value {
    parameter("path", name, description, json!({ "type": "string" }))
}

pub fn query(name: &str, description: &str) -> Value {
    parameter("query", name, description, json!({ "type": "string" }))
}

pub fn header(name: &str, description: &str) -> Value {
    parameter("header", name, description, json!({ "type": "string" }))
}

/// The schema of a listing's `limit`.
pub fn page_len() -> Value {
    json!({ "type": "integer", "minimum": 1, "maximum": MAX_PAGE_LEN, "default": DEFAULT_PAGE_LEN })
}
