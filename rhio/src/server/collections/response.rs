//! The results of requests, and their JSON.

use rhio_collections::query::{DeltaPage, EntityPage, IdPage};
use rhio_collections::{Erasure, Error};
use rhio_crdt::Properties;
use serde::Serialize;

use super::batch::BatchResult;

/// A request's result. It serializes to the HTTP body.
#[derive(Serialize)]
#[serde(untagged)]
pub enum Output {
    /// An entity that was read or written.
    Entity {
        id: String,
        /// In the requested view.
        properties: Properties,
        /// Its ETag, without quotes.
        #[serde(skip)]
        version: String,
        /// Whether the request created it.
        #[serde(skip)]
        created: bool,
    },
    /// A delete, or a retried write whose entity has been deleted since.
    Deleted {
        id: String,
        /// Always true.
        deleted: bool,
    },
    /// An erasure that the request has started.
    Erased {
        /// Always true.
        deleted: bool,
        #[serde(flatten)]
        erasure: Erasure,
    },
    Erasure(Erasure),
    Batch(BatchResult),
    Ids(IdPage),
    Entities(EntityPage),
    Deltas(DeltaPage),
    Count {
        count: u64,
    },
}

#[derive(Serialize)]
pub struct ErrorBody<'a> {
    error: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<&'a str>,
}

impl<'a> From<&'a Error> for ErrorBody<'a> {
    fn from(error: &'a Error) -> Self {
        Self { error: &error.message, path: error.path.as_deref() }
    }
}
