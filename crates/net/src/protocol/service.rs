//! A request from one node to a named service of a peer, and the names of the services. Each service defines its own
//! bodies. A node announces a service that its peers may lack as a capability of the same name.

use bytes::Bytes;

/// The kind of the request's frame. Its payload is the service's name, a zero byte and the body.
pub const REQUEST: u8 = 29;
/// The kind of the response's frame. Its payload is the body.
pub const RESPONSE: u8 = 30;
/// The longest payload of either.
pub const MAX_LEN: usize = 5 * 1024 * 1024;

/// The configuration, state and consumers of published streams.
pub const DESCRIBE: &str = "stream-describe";
/// Where a source stream holds given messages.
pub const LOCATE: &str = "stream-locate";
/// How many messages in a range of a source stream match a consumer.
pub const BACKLOG: &str = "consumer-backlog";
/// The publisher lists a bucket now, and reports when its catalog has the changes.
pub const BUCKET_LISTING: &str = "bucket-listing";
/// Whether a bucket with `mirror` has gone back in time.
pub const BUCKET_STAMP: &str = "bucket-stamp";
/// The node's wall clock.
pub const CLOCK: &str = "clock";
/// A subscriber that cannot reach the author queries a replica whether an object that the author's rebuilt
/// catalog lacks was deleted. The replica relays the query.
pub const CONFIRM_DELETE: &str = "object-confirm-delete";
/// Applications have deleted copies in a bucket with `mirror`.
pub const COPIES_DELETED: &str = "object-copies-deleted";
/// Which of the asking node's deletes a bucket with `mirror` has not applied.
pub const DELETE_STATUS: &str = "object-delete-status";
/// Fingerprints of the messages in a source stream.
pub const DIGESTS: &str = "stream-digests";
/// A random id that distinguishes processes with the same key.
pub const INSTANCE: &str = "instance-id";
/// What a stream with `mirror` holds.
pub const MIRROR_CONTENTS: &str = "mirror-contents";
/// The current tags of objects in a published bucket.
pub const OBJECT_TAGS: &str = "object-tags";
/// The publisher's signed statements of which messages it no longer holds.
pub const OMISSIONS: &str = "log-omissions";
/// The version that an object in a bucket with `mirror` has replaced.
pub const PREDECESSOR: &str = "object-predecessor";
/// The streams, subjects and buckets that the asking node may read.
pub const PUBLICATIONS: &str = "publications";
/// The sender's list has changed since this node fetched it.
pub const PUBLICATIONS_CHANGED: &str = "publications-changed";
/// The copies that a node stores of the asking node's objects.
pub const STORED_COPIES: &str = "object-stored-copies";

/// The payload of a [`REQUEST`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    payload: Bytes,
    name_len: usize,
}

impl Request {
    /// `service` must not contain a zero byte.
    pub fn new(service: &str, body: &[u8]) -> Self {
        Self { payload: [service.as_bytes(), &[0], body].concat().into(), name_len: service.len() }
    }

    /// `None` unless the payload starts with a UTF-8 name and a zero byte.
    pub(crate) fn from_payload(payload: Bytes) -> Option<Self> {
        let name_len = payload.iter().position(|byte| *byte == 0)?;
        std::str::from_utf8(payload.get(..name_len)?).ok()?;
        Some(Self { payload, name_len })
    }

    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    pub fn service(&self) -> &str {
        self.payload.get(..self.name_len).and_then(|name| std::str::from_utf8(name).ok()).unwrap_or_default()
    }

    /// The part that the service defines.
    pub fn body(&self) -> Bytes {
        self.payload.slice(self.name_len + 1..)
    }
}

/// The payload of a [`RESPONSE`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response(pub Bytes);
