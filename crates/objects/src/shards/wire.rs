//! The JSON request and response of a handover in a shard, a group of nodes that divide a bucket's keys. A node has the
//! owners of some objects confirm their copies before it deletes its own. Unknown fields are skipped.

use bytes::Bytes;
use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::wire::Interest;
use rhio_net::protocol::shard::{MAX_OBJECTS, MAX_REQUEST_LEN, MAX_RESPONSE_LEN, REQUEST, RESPONSE};
use rhio_net::rpc;
use rhio_net::stream::StreamError;
use rhio_objects_proto::shard::handover::Verdict;
use serde::{Deserialize, Serialize};

use crate::context::Context;

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub author: PublicKey,
    /// The bucket's name at the author.
    pub bucket: String,
    /// The requester's `prefix`, below which it writes its probe object.
    pub prefix: String,
    /// Whether the owner reads its copies back to confirm them. If not, it only reports whether it stores them.
    pub verify: bool,
    /// The requester's bucket is too full for the probe object that detects a shared bucket, so the owner has to write it.
    pub needs_probe: bool,
    pub objects: Vec<Version>,
}

/// One version of an object. `key` is its key in the author's bucket, without any local prefix.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Version {
    pub key: String,
    pub hash: BlobHash,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Response {
    /// One for each object, in order.
    pub verdicts: Vec<Verdict>,
    /// The owner has written the probe that `needs_probe` asked for.
    pub has_probed: bool,
}

impl rpc::Request for Request {
    type Response = Response;
}

impl rpc::Message for Request {
    const KIND: u8 = REQUEST;
    const MAX_LEN: usize = MAX_REQUEST_LEN;

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        let request = serde_json::from_slice::<Self>(&payload).ok();
        request.filter(|request| request.objects.len() <= MAX_OBJECTS).ok_or(StreamError::Unexpected)
    }
}

impl rpc::Message for Response {
    const KIND: u8 = RESPONSE;
    const MAX_LEN: usize = MAX_RESPONSE_LEN;
    /// The error if the QUIC stream ends without a response.
    const MISSING: StreamError = StreamError::Unexpected;

    fn encode(&self) -> Bytes {
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        serde_json::from_slice(&payload).map_err(|_| StreamError::Unexpected)
    }
}

/// Whether the author's signed list of readers admits a peer. Requests name keys, so both sides check this.
pub fn may_read(cx: &Context, peer: &PublicKey, author: PublicKey, bucket: &str) -> bool {
    !cx.replication.grants.governing(author, &Interest::Bucket(bucket.to_owned()).into(), peer).is_empty()
}

#[cfg(test)]
mod tests {
    use rhio_core::object::MAX_KEY_LEN;

    use super::*;

    #[test]
    fn the_largest_request_fits_and_a_later_releases_verdict_confirms_nothing() {
        let version = || Version { key: "\0".repeat(MAX_KEY_LEN), hash: BlobHash::from_bytes([0; 32]) };
        let objects = std::iter::repeat_with(version).take(MAX_OBJECTS).collect();
        let author = p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into();
        let prefix = "\0".repeat(MAX_KEY_LEN);
        let request = Request { author, bucket: "\0".repeat(255), prefix, verify: true, needs_probe: true, objects };
        assert!(serde_json::to_vec(&request).unwrap().len() <= MAX_REQUEST_LEN);

        let response: Response =
            serde_json::from_str(r#"{"verdicts":["confirmed","later"],"has_probed":false,"later":1}"#).unwrap();
        assert_eq!(response.verdicts, [Verdict::Confirmed, Verdict::Unavailable]);
    }
}
