//! JSON Schema checks of whole entities and of single deltas.

use std::fmt;
use std::sync::Arc;

use jsonschema::error::ValidationErrorKind as Kind;
use jsonschema::{PatternOptions, Retrieve, Uri, ValidationError, Validator};
use rhio_core::id::Digest;
use serde_json::Value;

use crate::Properties;
use crate::error::{Invalid, shorten};
use crate::value::canonical;

/// A compiled schema for an entity's properties. Clones share it.
#[derive(Clone)]
pub struct Schema {
    validator: Arc<Validator>,
    source: Arc<Value>,
    digest: Digest,
}

struct NoRetrieval;

impl Retrieve for NoRetrieval {
    fn retrieve(&self, _: &Uri<String>) -> Result<Value, Box<dyn std::error::Error + Send + Sync>> {
        Err("a schema can refer only to its own parts".into())
    }
}

impl Schema {
    /// Compiles a schema. Patterns run in linear time, and nothing is read from files or the network.
    ///
    /// # Errors
    /// When it is no valid schema, refers to another document, or has a pattern with look-around or backreferences.
    pub fn compile(source: &Value) -> Result<Self, Invalid> {
        let options = jsonschema::options().with_retriever(NoRetrieval).with_pattern_options(PatternOptions::regex());
        let validator = options
            .build(source)
            .map_err(|error| Invalid::new(error.instance_path().as_str(), shorten(error.to_string())))?;
        let digest = Digest::from_bytes(blake3::derive_key("rhio collection schema v1", canonical(source).as_bytes()));
        Ok(Self { validator: Arc::new(validator), source: Arc::new(source.clone()), digest })
    }

    /// The schema as it was written.
    pub fn source(&self) -> &Value {
        &self.source
    }

    pub(crate) fn digest(&self) -> Digest {
        self.digest
    }

    /// Checks all the properties of an entity.
    pub(crate) fn check_entity(&self, properties: Properties) -> Result<(), Invalid> {
        let entity = Value::Object(properties);
        if self.validator.is_valid(&entity) {
            return Ok(());
        }
        self.validator.validate(&entity).map_err(|error| invalid("/properties", &error))
    }

    /// Checks a delta's sets against the rules that hold whatever the other properties are.
    pub(crate) fn check_sets(&self, sets: &Properties) -> Result<(), Invalid> {
        self.check_part("/properties", sets, |_| true)
    }

    /// Checks a delta's adds: the names, the types and the elements. Bounds apply only to the resulting value.
    pub(crate) fn check_adds(&self, adds: &Properties) -> Result<(), Invalid> {
        self.check_part("/add", adds, |error| {
            let is_whole_value = error.instance_path().as_str().matches('/').count() == 1;
            !is_whole_value || matches!(error.kind(), Kind::Type { .. } | Kind::FalseSchema)
        })
    }

    fn check_part(
        &self,
        parent: &str,
        part: &Properties,
        applies: fn(&ValidationError) -> bool,
    ) -> Result<(), Invalid> {
        if part.is_empty() {
            return Ok(());
        }
        let part = Value::Object(part.clone());
        if self.validator.is_valid(&part) {
            return Ok(());
        }
        let error = self.validator.iter_errors(&part).find(|error| concerns_one_property(error) && applies(error));
        error.map_or(Ok(()), |error| Err(invalid(parent, &error)))
    }
}

/// Whether the error stands whatever other properties the entity has.
fn concerns_one_property(error: &ValidationError) -> bool {
    for keyword in error.schema_path().as_str().split('/') {
        match keyword {
            "properties" | "patternProperties" | "additionalProperties" | "propertyNames" => return true,
            "then" | "else" | "dependentSchemas" | "dependencies" | "unevaluatedProperties" => return false,
            _ => {}
        }
    }
    false
}

/// Points at the missing or unexpected member where there is one. The message omits the value.
fn invalid(parent: &str, error: &ValidationError) -> Invalid {
    let path = format!("{parent}{}", error.instance_path().as_str());
    let message = shorten(error.masked().to_string());
    let member = match error.kind() {
        Kind::Required { property } => property.as_str(),
        Kind::AdditionalProperties { unexpected } | Kind::UnevaluatedProperties { unexpected } => {
            unexpected.first().map(String::as_str)
        }
        _ => None,
    };
    match member {
        Some(name) => Invalid::at(&path, name, message),
        None => Invalid::new(path, message),
    }
}

impl PartialEq for Schema {
    fn eq(&self, other: &Self) -> bool {
        self.digest == other.digest
    }
}

impl Eq for Schema {}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Schema({})", self.source)
    }
}
