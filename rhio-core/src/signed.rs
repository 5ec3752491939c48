//! Messages that an application signs with its own key.
//!
//! The payload is unchanged. The NATS header [`HEADER`] carries a p2panda header that covers the payload, the subject
//! and the application's headers.
//!
//! ```
//! use p2panda_core::SigningKey;
//! use rhio_core::id::PublicKey;
//! use rhio_core::signed::{Flaw, HEADER, MessageRef, sign, verify};
//!
//! let key = SigningKey::from_bytes(&[7; 32]); // Use a random key in production.
//! let now_micros = 1_700_000_000_000_000;
//! let message = MessageRef { subject: b"meter.energy", headers: &[], payload: b"42" };
//! let signature = sign(&key, &message, None, now_micros)?;
//!
//! let headers = [(HEADER.as_bytes(), signature.value.as_bytes())];
//! let received = MessageRef { headers: &headers, ..message };
//! let proof = verify(&received)?.ok_or("unsigned message")?;
//! // Any key can sign, so check that it is the expected one.
//! assert_eq!(proof.signer, PublicKey::from(key.verifying_key()));
//!
//! let altered = MessageRef { payload: b"43", ..received };
//! assert_eq!(verify(&altered).unwrap_err().why, Flaw::Payload);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! `docs/reference/signed-messages.md` specifies the format and its guarantees. `tests/vectors/signed-messages.json`
//! has test vectors for other languages.

mod mapping;
mod order;
mod requirement;
mod resume;

use data_encoding::BASE64;
pub use mapping::{MappingError, SubjectMapping, claimed_subject};
pub use order::{MAX_LOGS, Order, Place};
use p2panda_core::{Header, SigningKey, Timestamp};
pub use requirement::{Inadmissible, Signatures};
pub use resume::{Forked, check_sole_signer, head_after_loss, resume_head};
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

use crate::headers;
use crate::headers::{PREFIX, PUBLIC_KEY};
use crate::id::{OpHash, OpSeq, PublicKey};
use crate::log::operation::Head;
use crate::subject::{MAX_SUBJECT_LEN, SubjectError, check_subject};

/// The NATS header that holds the signed p2panda header, in Base64.
pub const HEADER: &str = headers::SIGNATURE;
/// Maximum p2panda header length, in bytes: at most 300 for the fixed fields and hashes, plus the subject.
const MAX_LEN: usize = 300 + MAX_SUBJECT_LEN;

/// Headers that tracing writes in transit: the W3C names, and those that a NATS server substitutes to disable tracing
/// at the next hop.
const TRACING_HEADERS: [&str; 5] = ["traceparent", "tracestate", "baggage", "Xraceparent", "Xats-Trace-Dest"];

/// The parts of a message that are signed or verified.
#[derive(Clone, Copy, Debug)]
pub struct MessageRef<'a> {
    /// Its subject.
    pub subject: &'a [u8],
    /// All of its headers, names and values, in any order.
    pub headers: &'a [(&'a [u8], &'a [u8])],
    /// Its payload.
    pub payload: &'a [u8],
}

/// The result of signing a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    /// The value of [`HEADER`].
    pub value: String,
    /// The message's sequence number and hash. Pass it as `previous` for the next message with this key and subject.
    pub head: Head,
}

/// A verified signature: the owner of `signer`'s private key signed exactly this message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The application's public key.
    pub signer: PublicKey,
    /// The message's sequence number and hash. Each pair of key and subject has its own log.
    pub head: Head,
    /// The message before it in the log; `None` for the first one.
    pub backlink: Option<OpHash>,
    /// When it was signed, in microseconds since the Unix epoch, by the signer's clock.
    pub time: u64,
}

impl Proof {
    fn new(header: &Header<Covered>, hash: OpHash) -> Self {
        Self {
            signer: header.verifying_key.into(),
            head: Head { seq: OpSeq(header.seq_num), hash },
            backlink: header.backlink.as_ref().map(|hash| OpHash::from_bytes(*hash.as_bytes())),
            time: header.timestamp.into(),
        }
    }
}

/// A message that can't be signed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Unsignable {
    /// The subject is invalid in NATS.
    #[error("the subject {0}")]
    Subject(#[from] SubjectError),
    /// A covered header occurs twice. Some clients expose only one value, and could not verify the message.
    #[error("cannot sign a message with duplicate header '{0}'")]
    Repeated(String),
    /// The message already has [`HEADER`].
    #[error("the message is already signed")]
    Signed,
    /// The subject has a wildcard token.
    #[error("cannot publish to wildcard subject '{0}'; use a literal subject")]
    Wildcard(String),
    /// The message has [`PUBLIC_KEY`], which marks replicated messages.
    #[error("header '{PUBLIC_KEY}' is reserved for rhio; messages that carry it are not replicated")]
    Replicated,
}

/// A signed message that failed verification.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{why}")]
pub struct Invalid {
    /// The unverified signer, if the header could be decoded.
    pub claimed: Option<PublicKey>,
    /// The check that failed.
    pub why: Flaw,
}

/// Why a signed message failed verification.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Flaw {
    /// More than one [`HEADER`].
    #[error("multiple signatures")]
    Signatures,
    /// The value is not a canonically encoded signature header.
    #[error("malformed signature")]
    Unreadable,
    /// The signature is invalid.
    #[error("signature verification failed")]
    Signature,
    /// It was signed for another subject.
    #[error("signed for a different subject, '{0}'")]
    Subject(String),
    /// Covered headers were changed, added or removed.
    #[error("headers do not match the signature")]
    Headers,
    /// The payload was changed.
    #[error("payload does not match the signature")]
    Payload,
}

/// Checks that a message can be published to `subject`.
///
/// # Errors
/// When the subject is invalid or has a wildcard.
pub fn check_target(subject: &[u8]) -> Result<(), Unsignable> {
    check_subject(subject)?;
    if subject.split(|byte| *byte == b'.').any(|token| matches!(token, b"*" | b">")) {
        return Err(Unsignable::Wildcard(String::from_utf8_lossy(subject).into_owned()));
    }
    Ok(())
}

/// Signs the next message of a log. `previous` is the one before it, `time` is in microseconds since the Unix epoch.
///
/// # Errors
/// When the message cannot be published, or some clients could not verify it.
pub fn sign(
    key: &SigningKey,
    content: &MessageRef<'_>,
    previous: Option<Head>,
    time: u64,
) -> Result<Signature, Unsignable> {
    check_target(content.subject)?;
    if content.headers.iter().any(|(name, _)| is_signature(name)) {
        return Err(Unsignable::Signed);
    }
    if content.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(PUBLIC_KEY.as_bytes())) {
        return Err(Unsignable::Replicated);
    }
    let payload = content.payload;
    let mut header = Header {
        version: 1,
        verifying_key: key.verifying_key(),
        signature: None,
        payload_size: payload.len() as u64,
        payload_hash: (!payload.is_empty()).then(|| p2panda_core::Hash::digest(payload)),
        timestamp: Timestamp::new(time),
        seq_num: previous.map_or(0, |head| head.seq.next().0),
        backlink: previous.map(|head| p2panda_core::Hash::from_bytes(*head.hash.as_bytes())),
        extensions: Covered { subject: Octets(content.subject.to_vec()), headers: digest(content.headers)? },
    };
    header.sign(key);
    let bytes = header.to_bytes();
    let head = Head { seq: OpSeq(header.seq_num), hash: hash(&bytes) };
    Ok(Signature { value: BASE64.encode(&bytes), head })
}

/// Verifies a message's signature. Returns `None` for an unsigned message.
///
/// # Errors
/// When the signature is malformed, repeated or invalid, or does not match the message.
pub fn verify(content: &MessageRef<'_>) -> Result<Option<Proof>, Invalid> {
    let mut values = content.headers.iter().filter(|(name, _)| is_signature(name)).map(|(_, value)| value);
    let Some(value) = values.next() else { return Ok(None) };
    let (header, hash) = read(value).ok_or(Invalid { claimed: None, why: Flaw::Unreadable })?;
    let signer = PublicKey::from(header.verifying_key);
    let flaw = if values.next().is_some() { Some(Flaw::Signatures) } else { flaw(&header, content) };
    if let Some(why) = flaw {
        return Err(Invalid { claimed: Some(signer), why });
    }
    Ok(Some(Proof::new(&header, hash)))
}

/// Like [`verify`], for a raw header block.
///
/// # Errors
/// As [`verify`].
pub fn verify_block(subject: &[u8], block: &[u8], payload: &[u8]) -> Result<Option<Proof>, Invalid> {
    let headers: Vec<_> = headers::lines(block).map(|line| (line.name, line.value)).collect();
    verify(&MessageRef { subject, headers: &headers, payload })
}

/// Verifies only the signature header in `block`, ignoring the payload and the other headers.
///
/// Returns `None` unless `signer` signed it for `subject`. A signature for another subject belongs to another log, and
/// any publisher could have copied it.
pub fn verify_header(signer: PublicKey, subject: &[u8], block: &[u8]) -> Option<Proof> {
    let (header, hash) = read(headers::get(block, HEADER)?)?;
    let is_own = PublicKey::from(header.verifying_key) == signer
        && header.extensions.subject.0 == subject
        && p2panda_core::validate_header(&header).is_ok();
    is_own.then(|| Proof::new(&header, hash))
}

fn read(value: &[u8]) -> Option<(Header<Covered>, OpHash)> {
    let value = value.trim_ascii();
    if value.len() > BASE64.encode_len(MAX_LEN) {
        return None;
    }
    let bytes = BASE64.decode(value).ok()?;
    let header: Header<Covered> = p2panda_core::cbor::decode_cbor(&bytes[..]).ok()?;
    // The hash covers the received bytes and the signature covers a re-encoding, so the two must be equal.
    (header.to_bytes() == bytes).then(|| (header, hash(&bytes)))
}

fn flaw(header: &Header<Covered>, content: &MessageRef<'_>) -> Option<Flaw> {
    if p2panda_core::validate_header(header).is_err() {
        return Some(Flaw::Signature);
    }
    let Covered { subject, headers } = &header.extensions;
    if subject.0 != content.subject {
        return Some(Flaw::Subject(subject.0.escape_ascii().to_string()));
    }
    if digest(content.headers).ok().as_ref() != Some(headers) {
        return Some(Flaw::Headers);
    }
    let payload = content.payload;
    let same = header.payload_size == payload.len() as u64
        && header.payload_hash.is_none_or(|hash| hash.as_bytes() == blake3::hash(payload).as_bytes());
    (!same).then_some(Flaw::Payload)
}

fn hash(header: &[u8]) -> OpHash {
    OpHash::from_bytes(*blake3::hash(header).as_bytes())
}

fn is_signature(name: &[u8]) -> bool {
    name.eq_ignore_ascii_case(HEADER.as_bytes())
}

/// Whether the signature covers this header. Those that NATS servers, replication and tracing write are excluded.
fn is_covered(name: &[u8]) -> bool {
    let begins = |prefix: &str| name.get(..prefix.len()).is_some_and(|s| s.eq_ignore_ascii_case(prefix.as_bytes()));
    let is_infrastructure = begins("Nats-") || begins(PREFIX) || is_signature(name);
    !is_infrastructure && !TRACING_HEADERS.iter().any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
}

/// An order-independent digest of the covered headers; `None` if there are none.
fn digest(headers: &[(&[u8], &[u8])]) -> Result<Option<Octets>, Unsignable> {
    let mut covered: Vec<_> = headers.iter().filter(|(name, _)| is_covered(name)).collect();
    if covered.is_empty() {
        return Ok(None);
    }
    covered.sort_by_cached_key(|(name, _)| name.to_ascii_lowercase());
    for pair in covered.windows(2) {
        if let [(one, _), (other, _)] = pair
            && one.eq_ignore_ascii_case(other)
        {
            return Err(Unsignable::Repeated(one.escape_ascii().to_string()));
        }
    }
    let mut hasher = blake3::Hasher::new();
    for part in covered.iter().flat_map(|(name, value)| [*name, value.trim_ascii()]) {
        hasher.update(&(part.len() as u64).to_be_bytes());
        hasher.update(part);
    }
    Ok(Some(Octets(hasher.finalize().as_bytes().to_vec())))
}

/// The p2panda header extension that covers the subject and headers. Fixed fields give it one canonical encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Covered {
    #[serde(rename = "nats")]
    subject: Octets,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    headers: Option<Octets>,
}

/// Serializes as a CBOR byte string instead of an array of integers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Octets(Vec<u8>);

impl Serialize for Octets {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.0)
    }
}

impl<'de> Deserialize<'de> for Octets {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Any;
        impl Visitor<'_> for Any {
            type Value = Octets;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("bytes")
            }

            fn visit_byte_buf<E: serde::de::Error>(self, bytes: Vec<u8>) -> Result<Octets, E> {
                if bytes.len() > MAX_SUBJECT_LEN { Err(E::custom("too long")) } else { Ok(Octets(bytes)) }
            }
        }
        deserializer.deserialize_byte_buf(Any)
    }
}

#[cfg(test)]
mod tests;
