//! Messages that an app signs itself, with a key of its own. The payload stays what the app sends. A p2panda header that
//! covers payload, subject and the app's headers travels in the NATS header [`HEADER`].
//!
//! `docs/reference/signed-messages.md` has the layout byte by byte, and what is proved to whom. `tests/vectors/signed-messages.json`
//! has examples for other languages.

mod mapping;
mod order;
mod requirement;
mod resume;

use data_encoding::BASE64;
use p2panda_core::{Header, SigningKey, Timestamp};
use serde::de::Visitor;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use thiserror::Error;

use crate::id::{OpHash, OpSeq, PublicKey};
use crate::log::operation::Head;
use crate::messages::headers::{self, PREFIX, PUBLIC_KEY};
use crate::subject::{MAX_SUBJECT_LEN, SubjectError, check_subject};

pub use mapping::{MappingError, SubjectMapping, claimed_subject};
pub use order::{MAX_LOGS, Order, Place};
pub use requirement::{Inadmissible, Signatures};
pub use resume::{Forked, go_on, is_alone, survived};

/// The NATS header that holds the signed p2panda header, in Base64.
pub const HEADER: &str = headers::SIGNATURE;
/// Longest p2panda header: its fixed fields and hashes take at most 300 bytes, the rest is the subject.
const MAX_LEN: usize = 300 + MAX_SUBJECT_LEN;

/// Headers that tracing writes while a message is on its way, in the spelling of W3C and in that of a NATS server that
/// does not want the next one to trace, too.
const OF_TRACING: [&str; 5] = ["traceparent", "tracestate", "baggage", "Xraceparent", "Xats-Trace-Dest"];

/// A message, as far as a signature covers it.
#[derive(Clone, Copy, Debug)]
pub struct MessageRef<'a> {
    /// Its subject.
    pub subject: &'a [u8],
    /// All of its headers, names and values, in any order.
    pub headers: &'a [(&'a [u8], &'a [u8])],
    /// Its payload.
    pub payload: &'a [u8],
}

/// What makes a message a signed one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signature {
    /// The value of [`HEADER`].
    pub value: String,
    /// The message in its log. The next one of this key under this subject is signed behind it.
    pub head: Head,
}

/// What is proved about a message: that whoever holds `signer`'s private key has sent it, as it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Proof {
    /// The key.
    pub signer: PublicKey,
    /// The message in its log, which is that of this key under this subject.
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
    /// NATS would not take it.
    #[error("the subject {0}")]
    Subject(#[from] SubjectError),
    /// Some clients see only one of them.
    #[error("cannot sign a message with duplicate header '{0}'")]
    Repeated(String),
    /// It has [`HEADER`].
    #[error("the message is already signed")]
    Signed,
    /// A message goes to one subject.
    #[error("cannot publish to wildcard subject '{0}'; use a literal subject")]
    Wildcard(String),
    /// It has the header by which rhio knows what came through it.
    #[error("header '{PUBLIC_KEY}' is reserved for rhio; messages that carry it are not replicated")]
    Replicated,
}

/// A message whose signature proves nothing.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{why}")]
pub struct Invalid {
    /// Who is said to have signed it, where that can be read.
    pub claimed: Option<PublicKey>,
    /// What is wrong.
    pub why: Flaw,
}

/// What can be wrong with a signed message.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Flaw {
    /// More than one [`HEADER`].
    #[error("multiple signatures")]
    Signatures,
    /// The value is no header of this kind, in its one encoding.
    #[error("malformed signature")]
    Unreadable,
    /// Nobody has signed that.
    #[error("signature verification failed")]
    Signature,
    /// It was signed for another subject.
    #[error("signed for a different subject, '{0}'")]
    Subject(String),
    /// Headers were changed, added or taken away.
    #[error("headers do not match the signature")]
    Headers,
    /// The payload was changed.
    #[error("payload does not match the signature")]
    Payload,
}

/// Whether a message can go to this subject.
///
/// # Errors
/// Says why not.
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
/// When the message can't be sent, or could not be verified by everybody.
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

/// Checks a message. `None`: it is not signed.
///
/// # Errors
/// When it is signed, and not by whom or not as it says.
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

/// The same for a message with its headers as a block.
///
/// # Errors
/// As [`verify`].
pub fn verify_block(subject: &[u8], block: &[u8], payload: &[u8]) -> Result<Option<Proof>, Invalid> {
    let headers: Vec<_> = headers::lines(block).map(|line| (line.name, line.value)).collect();
    verify(&MessageRef { subject, headers: &headers, payload })
}

/// What the signature in a block of headers says when it is this signer's and for this subject, whatever has become of the
/// message. One for another subject belongs to another log: anybody can copy it here.
pub fn said_by(signer: PublicKey, subject: &[u8], block: &[u8]) -> Option<Proof> {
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
    // The hash names the bytes and the signature covers a re-encoding: both must be about one thing.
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

/// Whether a header is the app's own, so that it must arrive as it was sent. What NATS servers, replication and tracing
/// write is not.
fn is_covered(name: &[u8]) -> bool {
    let begins = |prefix: &str| name.get(..prefix.len()).is_some_and(|s| s.eq_ignore_ascii_case(prefix.as_bytes()));
    let of_others = begins("Nats-") || begins(PREFIX) || is_signature(name);
    !of_others && !OF_TRACING.iter().any(|other| name.eq_ignore_ascii_case(other.as_bytes()))
}

/// One digest for the headers that are covered, in whatever order a client has them; `None` for none.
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

/// Our header extension: what of a message p2panda's own fields do not cover. A struct with fixed fields, so it has one
/// encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Covered {
    #[serde(rename = "nats")]
    subject: Octets,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    headers: Option<Octets>,
}

/// Bytes that CBOR has as bytes, not as a list of numbers.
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
