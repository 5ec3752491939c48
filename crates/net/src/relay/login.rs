//! Verifies the logins of iroh's relay protocol that are valid at one relay only.
//!
//! The plain challenge of protocol versions 1 and 2, [`rhio_core::wire::relay::verify_challenge`], names no relay, so a relay can have its
//! own client sign another relay's challenge. A signature over the TLS session or over the relay's URL rules that out.

use data_encoding::BASE64URL_NOPAD;
pub use iroh_relay::http::{CLIENT_AUTH_HEADER, ProtocolVersion};
use p2panda_core::{Signature, VerifyingKey};
use rhio_core::id::PublicKey;
use rhio_core::wire::relay::{CHALLENGE_LEN, DecodeError};

/// The TLS exporter label (RFC 5705). The context is the client's public key.
const EXPORTER_LABEL: &[u8] = b"iroh-relay handshake v1";
/// The BLAKE3 context of what a client signs in protocol version 3.
const URL_CONTEXT: &str = "iroh-relay handshake v3 challenge signature";
/// The frame type of a signed challenge.
const CLIENT_AUTH: u8 = 1;

/// The key that signed this TLS session, from the value of [`CLIENT_AUTH_HEADER`]. `export` returns the session's keying
/// material for a label and a context.
///
/// `None` also for an honest client, when a proxy terminates its TLS session.
pub fn verify_session(header: &[u8], export: impl FnOnce(&[u8], &[u8]) -> Option<[u8; 32]>) -> Option<PublicKey> {
    let decoded = BASE64URL_NOPAD.decode(header).ok()?;
    let (key, signature, suffix) = split_signed(&decoded)?;
    let material = export(EXPORTER_LABEL, key.as_bytes())?;
    // The client signs the first half and sends the second.
    let (signed, expected) = material.split_at(16);
    (suffix == expected && key.verify(signed, &signature)).then(|| key.into())
}

/// The key that signed the challenge together with one of `urls`, which come from [`signed_url`]. Fails with
/// [`DecodeError::Signature`] if it signed anything else, such as the URL of another relay.
pub fn verify_url(message: &[u8], challenge: &[u8; CHALLENGE_LEN], urls: &[String]) -> Result<PublicKey, DecodeError> {
    let Some((key, signature, [])) = message.strip_prefix(&[CLIENT_AUTH]).and_then(split_signed) else {
        return Err(DecodeError::Message);
    };
    let is_signed = |url: &String| {
        let digest = blake3::Hasher::new_derive_key(URL_CONTEXT).update(challenge).update(url.as_bytes()).finalize();
        key.verify(digest.as_bytes(), &signature)
    };
    if urls.iter().any(is_signed) { Ok(key.into()) } else { Err(DecodeError::Signature) }
}

/// What a node with this entry in `network.relays` signs. `None` when it is not a relay URL.
pub fn signed_url(text: &str) -> Option<String> {
    super::parse_url(text).ok()?.signature_canonical()
}

/// Splits off a public key and a length-prefixed signature.
fn split_signed(bytes: &[u8]) -> Option<(VerifyingKey, Signature, &[u8])> {
    let (key, rest) = bytes.split_first_chunk::<32>()?;
    let (signature, rest) = rest.strip_prefix(&[64])?.split_first_chunk::<64>()?;
    Some((VerifyingKey::from_bytes(key).ok()?, Signature::from_bytes(signature), rest))
}
