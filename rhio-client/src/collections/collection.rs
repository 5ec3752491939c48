//! Reads, writes and lists the entities of one collection.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use http::header::ETAG;
use http::{Method, Request, Response};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::client::{Client, parse, request};
use super::error::Error;
#[cfg(feature = "commands")]
use super::model::Exported;
use super::model::{Delta, Entity, Erasure, Listed, Lossless, Properties};
use super::query::{Decode, Listing, Query, Read};
use super::write::{Parts, Patch, Write};
use crate::datasets::address;

/// A collection whose entities have the properties `T`, from [`Client::collection`].
///
/// Members write concurrently, so a merged entity can lack a property that each of them wrote. Give such fields a default.
/// `create` and `put` store `None` as null, which a schema may refuse; `#[serde(skip_serializing_if)]` leaves it out.
pub struct Collection<T = Properties> {
    pub(super) client: Client,
    pub(super) path: String,
    properties: PhantomData<fn() -> T>,
}

impl Client {
    /// The collection of this name. `T` is any type that serializes as a JSON object, such as [`Properties`].
    pub fn collection<T>(&self, name: &str) -> Collection<T> {
        let path = format!("/api/v1/collections/{}", address::encode(name));
        Collection { client: self.clone(), path, properties: PhantomData }
    }
}

#[derive(Serialize)]
pub(super) struct Body<'a, T> {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<&'a str>,
    pub properties: &'a T,
}

impl<T: DeserializeOwned> Collection<T> {
    /// An entity's resolved view.
    ///
    /// # Errors
    /// [`Error::NotFound`] when it does not exist, and [`Error::Decode`] when it is not a `T`.
    pub async fn get(&self, id: &str) -> Result<Entity<T>, Error> {
        self.get_with(id, &Query::new()).await
    }

    /// Like [`Collection::get`], for one author, as of a time, or with references expanded.
    ///
    /// # Errors
    /// As [`Collection::get`].
    pub async fn get_with(&self, id: &str, query: &Query) -> Result<Entity<T>, Error> {
        self.read(id, query, false).await
    }

    /// The resolved view of each entity.
    pub fn list(&self, query: Query) -> Listing<Listed<T>> {
        self.listing("entities", Read::Entities { lossless: false }, query, listed)
    }

    /// Changes some properties and keeps the others. Creates the entity if it does not exist.
    pub fn patch(&self, id: &str, patch: &Patch) -> Write<Entity<T>> {
        Write::new(self.client.clone(), with_body(Method::PATCH, self.entity_path(id), patch), entity)
    }
}

impl<T: Serialize + DeserializeOwned> Collection<T> {
    /// Creates an entity, or fails with [`Error::Conflict`]. Without an id, the node generates one.
    pub fn create(&self, id: Option<&str>, properties: &T) -> Write<Entity<T>> {
        let path = Ok(format!("{}/entities", self.path));
        Write::new(self.client.clone(), with_body(Method::POST, path, &Body { id, properties }), entity)
    }

    /// Creates or replaces an entity. This removes every property that `T` lacks; [`Collection::patch`] keeps them.
    pub fn put(&self, id: &str, properties: &T) -> Write<Entity<T>> {
        let body = Body { id: None, properties };
        Write::new(self.client.clone(), with_body(Method::PUT, self.entity_path(id), &body), entity)
    }
}

impl<T> Collection<T> {
    /// Deletes what this node has seen of an entity, or fails with [`Error::NotFound`].
    pub fn delete(&self, id: &str) -> Write<()> {
        Write::new(self.client.clone(), self.entity_path(id).map(|path| (Method::DELETE, path, None)), |_| Ok(()))
    }

    /// Erases an entity's values and history at every member, also if it is deleted already. This cannot be undone.
    ///
    /// The node responds once it has purged its own streams, or after 5 seconds. [Pending](Erasure::pending) members erase
    /// the entity when they learn of it; [`Collection::erasure`] shows when they have. Fails with [`Error::NotFound`] if this node
    /// has no delta of the entity, and with [`Error::Conflict`] while a member runs a release without erasure.
    pub fn erase(&self, id: &str) -> Write<Erasure> {
        let parts = self.entity_path(id).map(|path| (Method::DELETE, format!("{path}?erase=true"), None));
        Write::new(self.client.clone(), parts, parse)
    }

    /// An entity's last erasure, with the members that have confirmed it.
    ///
    /// # Errors
    /// [`Error::NotFound`] when this node knows of none.
    pub async fn erasure(&self, id: &str) -> Result<Erasure, Error> {
        self.client.get(&self.path_of("erasures", id)?).await
    }

    /// An entity's lossless view.
    ///
    /// # Errors
    /// [`Error::NotFound`] when it does not exist.
    pub async fn get_lossless(&self, id: &str, query: &Query) -> Result<Entity<Lossless>, Error> {
        self.read(id, query, true).await
    }

    /// The lossless view of each entity.
    pub fn list_lossless(&self, query: Query) -> Listing<Listed<Lossless>> {
        self.listing("entities", Read::Entities { lossless: true }, query, listed)
    }

    /// The resolved view of each entity, and whether it can be imported.
    #[cfg(feature = "commands")]
    pub(crate) fn export(&self, query: Query) -> Listing<Exported> {
        self.listing("entities", Read::Export, query, |entity| serde_json::from_value(entity).map_err(Error::protocol))
    }

    /// The id of each entity.
    pub fn ids(&self, query: Query) -> Listing<String> {
        self.listing("ids", Read::Ids, query, |id| serde_json::from_value(id).map_err(Error::protocol))
    }

    /// The deltas, in the order in which this node stored them.
    pub fn deltas(&self, query: Query) -> Listing<Delta> {
        self.listing("deltas", Read::Deltas, query, |delta| serde_json::from_value(delta).map_err(Error::protocol))
    }

    /// The number of deltas.
    ///
    /// # Errors
    /// [`Error::NotFound`] when the collection does not exist.
    pub async fn count_deltas(&self, query: &Query) -> Result<u64, Error> {
        #[derive(Deserialize)]
        struct Count {
            count: u64,
        }
        let uri = format!("{}/deltas/count{}", self.path, query.encode(Read::Count));
        Ok(self.client.get::<Count>(&uri).await?.count)
    }

    async fn read<V: DeserializeOwned>(&self, id: &str, query: &Query, lossless: bool) -> Result<Entity<V>, Error> {
        let uri = format!("{}{}", self.entity_path(id)?, query.encode(Read::Entity { lossless }));
        entity(&self.client.send(request(Request::get(uri), None)?).await?)
    }

    fn listing<I>(&self, resource: &str, read: Read, query: Query, decode: Decode<I>) -> Listing<I> {
        Listing::new(self.client.clone(), format!("{}/{resource}", self.path), read, query, decode)
    }

    pub(super) fn untyped(&self) -> Collection {
        Collection { client: self.client.clone(), path: self.path.clone(), properties: PhantomData }
    }

    fn entity_path(&self, id: &str) -> Result<String, Error> {
        self.path_of("entities", id)
    }

    fn path_of(&self, resource: &str, id: &str) -> Result<String, Error> {
        // URL libraries remove these segments, which would address another resource.
        if matches!(id, "" | "." | "..") {
            return Err(Error::argument(format_args!("'{id}' cannot be used as an id")));
        }
        Ok(format!("{}/{resource}/{}", self.path, address::encode(id)))
    }
}

impl<T> Clone for Collection<T> {
    fn clone(&self) -> Self {
        Self { client: self.client.clone(), path: self.path.clone(), properties: PhantomData }
    }
}

impl<T> fmt::Debug for Collection<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Collection").field("path", &self.path).finish_non_exhaustive()
    }
}

fn with_body(method: Method, path: Result<String, Error>, body: &impl Serialize) -> Result<Parts, Error> {
    Ok((method, path?, Some(serde_json::to_string(body).map_err(Error::argument)?)))
}

fn listed<T: DeserializeOwned>(entity: Value) -> Result<Listed<T>, Error> {
    let Listed::<Value> { id, properties } = serde_json::from_value(entity).map_err(Error::protocol)?;
    match serde_json::from_value(properties) {
        Ok(properties) => Ok(Listed { id, properties }),
        Err(source) => Err(Error::Decode { id, source }),
    }
}

fn entity<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<Entity<T>, Error> {
    let body: Value = parse(response)?;
    if let (Some(Value::String(id)), Some(Value::Bool(true))) = (body.get("id"), body.get("deleted")) {
        return Err(Error::Deleted(id.clone()));
    }
    let etag = response.headers().get(ETAG).and_then(|etag| etag.to_str().ok());
    let version = etag.ok_or_else(|| Error::protocol("no ETag"))?.into();
    let Listed { id, properties } = listed(body)?;
    Ok(Entity { id, properties, version })
}
