//! The request with which a subscriber asks a bucket's author whether an object still exists there. A subscriber sends
//! it before it deletes a copy that a new epoch no longer lists. It also asks for a probe object that it has written to
//! its own bucket, to detect that both nodes use the same one.

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder, put_string16};
use rhio_core::object::{MAX_BUCKET_LEN, MAX_KEY_LEN, ObjectKey};

/// The kind of the request's frame. Its payload is the bucket and the key, each after its length u16, and optionally
/// the oldest catalog epoch that the sender's copy may stem from, as u64.
pub const REQUEST: u8 = 39;
/// The most bytes of that payload.
pub const MAX_REQUEST_LEN: usize = 2 + MAX_BUCKET_LEN + 2 + MAX_KEY_LEN + 8;
/// The kind of the response's frame. Its payload is one byte, which is 0 if there is no such object.
pub const RESPONSE: u8 = 40;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The author's name for the bucket.
    pub bucket: String,
    /// The author's key for the object.
    pub key: ObjectKey,
    /// The oldest catalog epoch that the sender's copy may stem from. If the bucket is a
    /// directory, the author reports the object as absent only if it knows which drives were mounted in that epoch.
    pub epoch: Option<u64>,
}

/// The author's response. If the author does not know, it resets the stream instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    /// Whether the author publishes the object.
    pub exists: bool,
}

pub fn encode(bucket: &str, key: &ObjectKey, epoch: Option<u64>) -> Vec<u8> {
    let mut payload = Vec::new();
    put_string16(&mut payload, bucket);
    put_string16(&mut payload, key.as_str());
    payload.extend(epoch.into_iter().flat_map(u64::to_be_bytes));
    payload
}

pub fn decode(payload: Bytes) -> Result<(String, ObjectKey, Option<u64>), DecodeError> {
    let mut payload = Decoder::new(payload);
    let bucket = payload.string16(MAX_BUCKET_LEN, "bucket")?;
    let key = ObjectKey::new(payload.string16(MAX_KEY_LEN, "key")?).map_err(|_| DecodeError::Invalid("key"))?;
    let epoch = (payload.remaining() > 0).then(|| payload.u64("epoch")).transpose()?;
    Ok((bucket, key, epoch))
}
