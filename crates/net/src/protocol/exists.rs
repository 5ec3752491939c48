//! The request with which a subscriber asks an author whether it publishes an object.

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder, put_string16};
use rhio_core::object::{MAX_BUCKET_LEN, MAX_KEY_LEN, ObjectKey};

/// The node accepts [`REQUEST`].
pub const CAPABILITY: &str = "object-exists";
/// The kind of the request's frame. Its payload is the bucket and the key, each after its length u16.
pub const REQUEST: u8 = 39;
/// The most bytes of that payload.
pub const MAX_REQUEST_LEN: usize = 2 + MAX_BUCKET_LEN + 2 + MAX_KEY_LEN;
/// The kind of the response's frame. Its payload is one byte, which is 0 if there is no such object.
pub const RESPONSE: u8 = 40;

/// The request's payload.
pub fn encode(bucket: &str, key: &ObjectKey) -> Vec<u8> {
    let mut payload = Vec::new();
    put_string16(&mut payload, bucket);
    put_string16(&mut payload, key.as_str());
    payload
}

/// Reads the request's payload.
///
/// # Errors
/// When it is truncated, or a name is invalid.
pub fn decode(payload: Bytes) -> Result<(String, ObjectKey), DecodeError> {
    let mut payload = Decoder::new(payload);
    let bucket = payload.string16(MAX_BUCKET_LEN, "bucket")?;
    let key = ObjectKey::new(payload.string16(MAX_KEY_LEN, "key")?).map_err(|_| DecodeError::Invalid("key"))?;
    Ok((bucket, key))
}
