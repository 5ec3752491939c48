//! The `object-tags` service, with which a subscriber learns what no listing of the source's bucket shows: the current
//! tags of its objects, and whether it still holds the replicas of the subscriber's own objects.

use rhio_net::protocol::service::OBJECT_TAGS;
use rhio_replication::services::{Json, Service};
use serde::{Deserialize, Serialize};

pub const MAX_KEYS: usize = 128;

pub struct ObjectTags;

impl Service for ObjectTags {
    const NAME: &'static str = OBJECT_TAGS;
    type Request = TagsRequest;
    type Response = TagsResponse;
    type Codec = Json;
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TagsRequest {
    pub bucket: String,
    /// At most [`MAX_KEYS`].
    pub keys: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct TagsResponse {
    /// For each key, in order. `None` unless the object is published, or is a replica of the sender's.
    pub tags: Vec<Option<String>>,
}
