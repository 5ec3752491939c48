//! Changes to some properties of an entity.

use serde::Serialize;
use serde_json::Value;

use super::model::Properties;

/// Changes to some properties of an entity. A later call for the same property replaces the earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Patch {
    /// The properties to set; null removes one.
    pub properties: Properties,
    /// A number for each `sum` property to add to, and an array for each `union` property.
    #[serde(skip_serializing_if = "Properties::is_empty")]
    pub add: Properties,
}

impl Patch {
    /// No changes.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a property.
    #[must_use]
    pub fn set(mut self, property: impl Into<String>, value: impl Into<Value>) -> Self {
        self.properties.insert(property.into(), value.into());
        self
    }

    /// Removes a property.
    #[must_use]
    pub fn remove(self, property: impl Into<String>) -> Self {
        self.set(property, Value::Null)
    }

    /// Adds a number to a `sum` property, or the elements of an array to a `union` property.
    #[must_use]
    pub fn add(mut self, property: impl Into<String>, value: impl Into<Value>) -> Self {
        self.add.insert(property.into(), value.into());
        self
    }
}
