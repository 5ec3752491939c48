//! The binary form of derived state: a version byte, then postcard.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::DecodeError;

pub(crate) fn encode(version: u8, value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    bytes.push(version);
    // Only a sequence of unknown length fails, and no stored type has one.
    postcard::to_extend(value, bytes).unwrap_or_default()
}

pub(crate) fn decode<T: DeserializeOwned>(version: u8, bytes: &[u8]) -> Result<T, DecodeError> {
    let (&found, body) = bytes.split_first().ok_or_else(|| DecodeError::malformed("no bytes"))?;
    if found != version {
        return Err(DecodeError::Version(found.into()));
    }
    match postcard::take_from_bytes(body).map_err(DecodeError::malformed)? {
        (value, []) => Ok(value),
        _ => Err(DecodeError::malformed("trailing bytes")),
    }
}
