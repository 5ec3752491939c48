//! Ids of deltas and entities, and the tokens and KV keys derived from them.

use std::fmt;
use std::str::FromStr;

use rhio_core::id::PublicKey;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{DecodeError, Invalid};
use crate::limits::MAX_ID_BYTES;

/// Identifies a delta. Its text form is `<author>-<session in hex>-<n>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DeltaId {
    /// The node that wrote it.
    pub author: PublicKey,
    /// Random for each run of the collection's writer.
    pub session: u64,
    /// Counts from 1 within the session.
    pub n: u64,
}

impl fmt::Display for DeltaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{:016x}-{}", self.author, self.session, self.n)
    }
}

impl FromStr for DeltaId {
    type Err = DecodeError;

    fn from_str(text: &str) -> Result<Self, DecodeError> {
        let parse = || {
            let (author, rest) = text.split_once('-')?;
            let (session, n) = rest.split_once('-')?;
            let session = u64::from_str_radix(session, 16).ok()?;
            Some(Self { author: author.parse().ok()?, session, n: n.parse().ok()? })
        };
        parse().ok_or_else(|| DecodeError::malformed("not a delta id"))
    }
}

impl Serialize for DeltaId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for DeltaId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// Bytes that are hex in JSON and raw in stored state.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Hex<const N: usize>(pub(crate) [u8; N]);

/// A 128-bit hash. It displays as 32 hex digits, which is a valid subject token.
pub type Token = Hex<16>;

/// An author's key. Unlike [`PublicKey`], it is decoded without a costly check of the curve point.
pub(crate) type Author = Hex<32>;

impl From<&PublicKey> for Author {
    fn from(key: &PublicKey) -> Self {
        Self(*key.as_bytes())
    }
}

impl Token {
    pub(crate) fn finish(hasher: &blake3::Hasher) -> Self {
        let mut bytes = [0; 16];
        hasher.finalize_xof().fill(&mut bytes);
        Self(bytes)
    }

    /// The token of an author's idempotency key. It also serves as the id that a keyed create generates.
    pub fn of_key(author: &PublicKey, key: &str) -> Self {
        Self::finish(blake3::Hasher::new().update(b"rhio key\0").update(author.as_bytes()).update(key.as_bytes()))
    }
}

impl<const N: usize> fmt::Display for Hex<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut buffer = [0; 64];
        let text = buffer.get_mut(..2 * N).ok_or(fmt::Error)?;
        hex::encode_to_slice(self.0, text).map_err(|_| fmt::Error)?;
        f.write_str(std::str::from_utf8(text).map_err(|_| fmt::Error)?)
    }
}

impl<const N: usize> fmt::Debug for Hex<N> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl<const N: usize> Serialize for Hex<N>
where
    [u8; N]: Serialize,
{
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() { serializer.collect_str(self) } else { self.0.serialize(serializer) }
    }
}

impl<'de, const N: usize> Deserialize<'de> for Hex<N>
where
    [u8; N]: Deserialize<'de>,
{
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return <[u8; N]>::deserialize(deserializer).map(Self);
        }
        let mut bytes = [0; N];
        hex::decode_to_slice(String::deserialize(deserializer)?, &mut bytes).map_err(serde::de::Error::custom)?;
        Ok(Self(bytes))
    }
}

/// The idempotency key of a delta. Two deltas of one entity with equal keys are twins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Key {
    /// Hash of the author and the client's key.
    pub token: Token,
    pub request: Token,
}

impl Key {
    /// The key as a delta of this epoch carries it, so that deltas of different epochs are never twins. A second call with
    /// the same epoch undoes the first.
    pub(crate) fn in_epoch(mut self, epoch: u64) -> Self {
        if epoch > 0 {
            let mask = Token::finish(blake3::Hasher::new().update(b"rhio epoch key\0").update(&epoch.to_le_bytes()));
            self.token.0.iter_mut().zip(mask.0).for_each(|(byte, mask)| *byte ^= mask);
        }
        self
    }

    /// Identifies a delta without an idempotency key by what its reissues share.
    pub(crate) fn of_time(author: &PublicKey, time: u64) -> Self {
        let mut hasher = blake3::Hasher::new();
        let token =
            Token::finish(hasher.update(b"rhio time key\0").update(author.as_bytes()).update(&time.to_le_bytes()));
        Self { token, request: token }
    }

    /// Identifies a further delta that completes the reissue of the one with this time.
    pub(crate) fn of_part(author: &PublicKey, time: u64, content: &[&str]) -> Self {
        let mut hasher = blake3::Hasher::new();
        hasher.update(b"rhio part key\0").update(author.as_bytes()).update(&time.to_le_bytes());
        for text in content {
            hasher.update(&(text.len() as u64).to_le_bytes()).update(text.as_bytes());
        }
        let token = Token::finish(&hasher);
        Self { token, request: token }
    }
}

/// Checks that an entity id is not empty or too long, and can be a segment of a URL's path.
pub fn check_id(id: &str) -> Result<(), Invalid> {
    if id.is_empty() || id.len() > MAX_ID_BYTES {
        return Err(Invalid::new("/id", format!("an id must have 1 to {MAX_ID_BYTES} bytes")));
    }
    if id == "." || id == ".." || id.chars().any(|c| c == '/' || c.is_control()) {
        return Err(Invalid::new("/id", "an id must not contain `/` or control characters, or be `.` or `..`"));
    }
    Ok(())
}

/// The subject token of an entity: 32 hex digits.
pub fn entity_token(id: &str) -> String {
    Token::finish(blake3::Hasher::new().update(b"rhio entity\0").update(id.as_bytes())).to_string()
}

/// The KV key of an entity: its id, with `/XX` for each byte that a key cannot have in that position.
pub fn kv_key(id: &str) -> String {
    let mut key = String::with_capacity(id.len());
    for (index, byte) in id.bytes().enumerate() {
        let allowed = match byte {
            b'.' => index > 0 && index + 1 < id.len() && !key.ends_with('.'),
            _ => byte.is_ascii_alphanumeric() || b"-_=".contains(&byte),
        };
        if allowed {
            key.push(char::from(byte));
        } else {
            key.push('/');
            key.push_str(&hex::encode_upper([byte]));
        }
    }
    key
}

/// The id whose KV key this is, if any.
pub fn id_from_kv_key(key: &str) -> Option<String> {
    let mut parts = key.split('/');
    let mut id = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (escaped, rest) = part.split_at_checked(2)?;
        id.push(u8::from_str_radix(escaped, 16).ok()?);
        id.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(id).ok().filter(|id| check_id(id).is_ok() && kv_key(id) == key)
}
