//! The signed form of a delta: `{"v":FORMAT,"delta":BODY,"signature":"HEX"}`, with exactly this framing.
//!
//! The signature covers a hash of BODY's bytes, derived under a context of its own for each format.

use bytes::Bytes;
use p2panda_core::{Signature, SigningKey, VerifyingKey};
use serde::Deserialize;

use crate::delta::Delta;
use crate::error::DecodeError;
use crate::ids::DeltaId;
use crate::limits::MAX_DELTA_BYTES;

/// The newest format of deltas. A delta is signed in the oldest one that can express it.
pub const FORMAT: u64 = 2;

struct Framing {
    format: u64,
    prefix: &'static [u8],
    context: &'static str,
}

const V1: Framing = Framing { format: 1, prefix: br#"{"v":1,"delta":"#, context: "rhio collection delta v1" };
const V2: Framing = Framing { format: 2, prefix: br#"{"v":2,"delta":"#, context: "rhio collection delta v2" };
const VERSION_PREFIX: &[u8] = br#"{"v":"#;
const INFIX: &[u8] = br#","signature":""#;
const SUFFIX: &[u8] = br#""}"#;
const SIGNATURE_DIGITS: usize = 128;

/// The bytes that signing adds to a delta's JSON.
pub(crate) const FRAMING_BYTES: usize = V1.prefix.len() + INFIX.len() + SIGNATURE_DIGITS + SUFFIX.len();

/// A delta with the exact bytes that its author signed.
#[derive(Clone, Debug, PartialEq)]
pub struct SignedDelta {
    delta: Delta,
    bytes: Bytes,
}

impl SignedDelta {
    /// Signs a delta whose author is `key`, without verifying the result.
    pub fn sign(key: &SigningKey, delta: Delta) -> Self {
        let mut bytes = Vec::with_capacity(768);
        let Framing { prefix, context, .. } = if delta.format() == V1.format { V1 } else { V2 };
        bytes.extend_from_slice(prefix);
        // Every map has string keys and a vector accepts every write, so this cannot fail.
        _ = serde_json::to_writer(&mut bytes, &delta);
        let signature = key.sign(&blake3::derive_key(context, bytes.get(prefix.len()..).unwrap_or_default()));
        bytes.extend_from_slice(INFIX);
        let mut digits = [0; SIGNATURE_DIGITS];
        // It fails only for a buffer of another length.
        _ = hex::encode_to_slice(signature.to_bytes(), &mut digits);
        bytes.extend_from_slice(&digits);
        bytes.extend_from_slice(SUFFIX);
        Self { delta, bytes: bytes.into() }
    }

    /// Reads a delta and verifies its author's signature.
    pub fn decode(bytes: Bytes) -> Result<Self, DecodeError> {
        let (framing, body, digits) = split(&bytes)?;
        let delta = parse(&framing, body)?;
        let mut signature = [0; SIGNATURE_DIGITS / 2];
        hex::decode_to_slice(digits, &mut signature).map_err(|_| DecodeError::Signature)?;
        let author = VerifyingKey::from_bytes(delta.id.author.as_bytes()).map_err(|_| DecodeError::Signature)?;
        if !author.verify(&blake3::derive_key(framing.context, body), &Signature::from_bytes(&signature)) {
            return Err(DecodeError::Signature);
        }
        Ok(Self { delta, bytes })
    }

    /// Reads a delta without verifying its signature: for bytes verified before, or to filter before verifying.
    pub fn peek(bytes: &[u8]) -> Result<Delta, DecodeError> {
        let (framing, body, _) = split(bytes)?;
        parse(&framing, body)
    }

    /// Reads only the id, without verifying the signature.
    pub fn peek_id(bytes: &[u8]) -> Option<DeltaId> {
        #[derive(Deserialize)]
        struct Head {
            id: DeltaId,
        }
        serde_json::from_slice::<Head>(split(bytes).ok()?.1).ok().map(|head| head.id)
    }

    pub fn delta(&self) -> &Delta {
        &self.delta
    }

    /// The message to store and send.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    pub fn into_parts(self) -> (Delta, Bytes) {
        (self.delta, self.bytes)
    }
}

/// The framing, the body and the signature's digits.
fn split(bytes: &[u8]) -> Result<(Framing, &[u8], &[u8]), DecodeError> {
    if bytes.len() > MAX_DELTA_BYTES {
        return Err(DecodeError::TooLarge(MAX_DELTA_BYTES));
    }
    let parts = |framing: Framing| {
        let inner = bytes.strip_prefix(framing.prefix)?.strip_suffix(SUFFIX)?;
        let (body, digits) = inner.split_last_chunk::<SIGNATURE_DIGITS>()?;
        Some((framing, body.strip_suffix(INFIX)?, digits.as_slice()))
    };
    [V1, V2].into_iter().find_map(parts).ok_or_else(|| {
        let digits = bytes.strip_prefix(VERSION_PREFIX).and_then(|rest| rest.split(|byte| *byte == b',').next());
        match digits.and_then(rhio_core::codec::decimal) {
            Some(version) if !(1..=FORMAT).contains(&version) => DecodeError::Version(version),
            _ => DecodeError::malformed("not a signed delta"),
        }
    })
}

fn parse(framing: &Framing, body: &[u8]) -> Result<Delta, DecodeError> {
    let delta: Delta = serde_json::from_slice(body).map_err(DecodeError::malformed)?;
    delta.check().map_err(DecodeError::malformed)?;
    if delta.format() > framing.format {
        return Err(DecodeError::malformed("it uses fields of a later format"));
    }
    Ok(delta)
}
