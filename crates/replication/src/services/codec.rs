//! The encodings of services' requests and responses.

use anyhow::Result;
use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Converts a `T` to and from the body of a frame.
pub trait Codec<T> {
    fn encode(value: &T) -> Result<Bytes>;
    fn decode(body: Bytes) -> Result<T>;
}

pub struct Json;

impl<T: Serialize + DeserializeOwned> Codec<T> for Json {
    fn encode(value: &T) -> Result<Bytes> {
        Ok(serde_json::to_vec(value)?.into())
    }

    fn decode(body: Bytes) -> Result<T> {
        Ok(serde_json::from_slice(&body)?)
    }
}

/// Plain bytes. A service with a binary format of its own implements [`Codec`] itself.
pub struct Raw;

/// Sends an empty body, and ignores the one that it receives.
impl Codec<()> for Raw {
    fn encode((): &()) -> Result<Bytes> {
        Ok(Bytes::new())
    }

    fn decode(_: Bytes) -> Result<()> {
        Ok(())
    }
}

impl<const N: usize> Codec<[u8; N]> for Raw {
    fn encode(value: &[u8; N]) -> Result<Bytes> {
        Ok(Bytes::copy_from_slice(value))
    }

    fn decode(body: Bytes) -> Result<[u8; N]> {
        Ok(<[u8; N]>::try_from(&*body)?)
    }
}
