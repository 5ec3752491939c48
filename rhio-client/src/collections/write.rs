//! A write to an entity, with its precondition and idempotency key, and the [`Patch`] that changes only some
//! properties.

use std::fmt;
use std::pin::Pin;

use bytes::Bytes;
use http::header::IF_MATCH;
use http::{Method, Request, Response};
use serde::Serialize;
use serde_json::Value;

use super::client::{Client, IDEMPOTENCY_KEY, request};
use super::error::Error;
use super::model::{Properties, Version};

/// The method, the path and the JSON body.
pub(super) type Parts = (Method, String, Option<String>);

/// A write that is sent when it is awaited. Once it has succeeded, it is durable and readable at that node.
#[must_use = "a write is sent only when it is awaited"]
pub struct Write<T> {
    client: Client,
    parts: Result<Parts, Error>,
    if_match: Option<Version>,
    idempotency_key: Option<String>,
    decode: Decode<T>,
}

type Decode<T> = fn(&Response<Bytes>) -> Result<T, Error>;

impl<T> Write<T> {
    pub(super) fn new(client: Client, parts: Result<Parts, Error>, decode: Decode<T>) -> Self {
        Self { client, parts, if_match: None, idempotency_key: None, decode }
    }

    /// Fails with [`Error::VersionMismatch`] unless the entity has this version at this node. Writes at other nodes still merge.
    pub fn if_match(self, version: &Version) -> Self {
        Self { if_match: Some(version.clone()), ..self }
    }

    /// Replaces the random key, so that the write is applied once even if the program restarts and repeats it at this node.
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }

    async fn send(self) -> Result<T, Error> {
        let (method, path, json) = self.parts?;
        let key = self.idempotency_key.map_or_else(random_key, Ok)?;
        let mut head = Request::builder().method(method).uri(path).header(IDEMPOTENCY_KEY, key);
        if let Some(version) = self.if_match.map(|version| version.to_string()) {
            head = head.header(IF_MATCH, if version == "*" { version } else { format!("\"{version}\"") });
        }
        (self.decode)(&self.client.send(request(head, json)?).await?)
    }
}

impl<T: 'static> IntoFuture for Write<T> {
    type Output = Result<T, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl<T> fmt::Debug for Write<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Write").field("if_match", &self.if_match).finish_non_exhaustive()
    }
}

fn random_key() -> Result<String, Error> {
    let mut bytes = [0; 16];
    let filled = rhio_tls::provider().secure_random.fill(&mut bytes);
    filled.map_err(|_| Error::argument("failed to generate an idempotency key; supply one"))?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}

/// Changes to some properties of an entity. A later call for the same property replaces the earlier one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Patch {
    /// The properties to set; null removes one.
    pub properties: Properties,
    /// A number for each `counter` or `sum` property to add to, and an array for each `union` property.
    #[serde(skip_serializing_if = "Properties::is_empty")]
    pub add: Properties,
    /// An array of elements to remove for each `union` property.
    #[serde(rename = "remove", skip_serializing_if = "Properties::is_empty")]
    pub remove_elements: Properties,
    /// Whether objects in `properties` are merged into the current values by RFC 7396, instead of replacing them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub merge: bool,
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

    /// Adds a number to a `counter` or `sum` property, or the elements of an array to a `union` property.
    #[must_use]
    pub fn add(mut self, property: impl Into<String>, value: impl Into<Value>) -> Self {
        self.add.insert(property.into(), value.into());
        self
    }

    /// Removes elements from a `union` property. The write fails with [`Error::Conflict`] while a
    /// member runs a release without this feature.
    #[must_use]
    pub fn remove_elements(
        mut self,
        property: impl Into<String>,
        elements: impl IntoIterator<Item = impl Into<Value>>,
    ) -> Self {
        self.remove_elements.insert(property.into(), elements.into_iter().collect());
        self
    }

    /// Sets [`merge`](field@Self::merge): an object that is set keeps the members that it does not name, and null removes one.
    #[must_use]
    pub fn merge(self) -> Self {
        Self { merge: true, ..self }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_fields_in_use_are_sent() {
        assert_eq!(json!(Patch::new().remove("fax")), json!({"properties": {"fax": null}}));
        let patch = Patch::new().remove_elements("tags", ["x"]).merge();
        assert_eq!(json!(patch), json!({"properties": {}, "remove": {"tags": ["x"]}, "merge": true}));
    }
}
