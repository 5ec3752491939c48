//! The server side of iroh's relay protocol; nodes use iroh's client. Each frame is one binary WebSocket message whose
//! first byte is its kind.
//!
//! A client authenticates by signing the relay's challenge. It then sends packets with the recipient's key, and
//! receives packets with the sender's key. The two differ only in kind and key, which the relay overwrites in place.
//! The payload is encrypted end to end.

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::Signature;
use thiserror::Error;

use crate::id::PublicKey;

/// Maximum message length, in bytes. Clients reject longer messages.
pub const MAX_MESSAGE: usize = 64 * 1024;
/// Length of the login challenge, in bytes.
pub const CHALLENGE_LEN: usize = 16;

const CHALLENGE: u8 = 0;
const PROOF: u8 = 1;
const ADMITTED: u8 = 2;
const REFUSED: u8 = 3;
/// The kinds of a single packet and of a packet batch, from client to relay.
const TO_RELAY: [u8; 2] = [4, 5];
/// Added to a packet's kind when the relay forwards it.
const FORWARDED_OFFSET: u8 = 2;
const GONE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// Keeps a challenge signature from being valid for any other purpose.
const SIGNATURE_CONTEXT: &str = "iroh-relay handshake v1 challenge signature";
/// Also encoded as the signature's length prefix.
const SIGNATURE_LEN: u8 = 64;
const KEY_LEN: usize = 32;

/// An invalid message from a client.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    /// The message is malformed or unexpected.
    #[error("invalid relay protocol message")]
    Message,
    /// The signature does not match the key.
    #[error("relay handshake signature does not match the public key")]
    Signature,
}

/// A frame from an authenticated client.
#[derive(Debug, PartialEq, Eq)]
pub enum RelayFrame {
    /// A packet to forward.
    Packet {
        /// The recipient's key.
        to: [u8; KEY_LEN],
        /// The message for the recipient, rewritten with the sender's key.
        message: Bytes,
    },
    /// A ping. Contains the encoded pong to send back.
    Ping(Bytes),
    /// The response to the relay's ping.
    Pong,
}

/// Encodes a login challenge. The bytes must be random.
pub fn challenge(random: &[u8; CHALLENGE_LEN]) -> Bytes {
    with_kind(CHALLENGE, random)
}

/// Verifies the response to `challenge`, and returns the client's key.
///
/// # Errors
/// If the response is malformed or its signature is invalid.
pub fn verify_challenge(message: &[u8], challenge: &[u8; CHALLENGE_LEN]) -> Result<PublicKey, DecodeError> {
    let (kind, rest) = message.split_first().ok_or(DecodeError::Message)?;
    let (key, rest) = rest.split_first_chunk::<KEY_LEN>().ok_or(DecodeError::Message)?;
    let (length, signature) = rest.split_first().ok_or(DecodeError::Message)?;
    let signature = <&[u8; SIGNATURE_LEN as usize]>::try_from(signature).map_err(|_| DecodeError::Message)?;
    if (*kind, *length) != (PROOF, SIGNATURE_LEN) {
        return Err(DecodeError::Message);
    }
    let signer = p2panda_core::VerifyingKey::from_bytes(key).map_err(|_| DecodeError::Message)?;
    let signed = blake3::derive_key(SIGNATURE_CONTEXT, challenge);
    if signer.verify(&signed, &Signature::from_bytes(signature)) {
        Ok(signer.into())
    } else {
        Err(DecodeError::Signature)
    }
}

/// Encodes the acceptance of a login.
pub fn admitted() -> Bytes {
    Bytes::from_static(&[ADMITTED])
}

/// Encodes the refusal of a login. `reason` is truncated to 127 bytes.
pub fn refused(reason: &str) -> Bytes {
    let mut message = BytesMut::from(&[REFUSED][..]);
    let length = reason.len().min(127);
    message.put_u8(length as u8);
    message.put(reason.as_bytes().get(..length).unwrap_or_default());
    message.freeze()
}

/// Encodes a keep-alive ping.
pub fn ping() -> Bytes {
    with_kind(PING, &[0; 8])
}

/// Encodes the notice that `node`, which has sent packets to the recipient, has disconnected.
pub fn gone(node: &[u8; KEY_LEN]) -> Bytes {
    with_kind(GONE, node)
}

fn with_kind(kind: u8, rest: &[u8]) -> Bytes {
    [&[kind][..], rest].concat().into()
}

/// Decodes a frame from the authenticated client `from`, without copying.
///
/// # Errors
/// If it is malformed, too long, or of a kind that clients do not send.
pub fn read(mut message: BytesMut, from: &[u8; KEY_LEN]) -> Result<RelayFrame, DecodeError> {
    let length = message.len();
    let (kind, rest) = message.split_first_mut().ok_or(DecodeError::Message)?;
    match *kind {
        PING if rest.len() == 8 => {
            *kind = PONG;
            Ok(RelayFrame::Ping(message.freeze()))
        }
        PONG if rest.len() == 8 => Ok(RelayFrame::Pong),
        sent if TO_RELAY.contains(&sent) && length <= MAX_MESSAGE => {
            let key = rest.first_chunk_mut::<KEY_LEN>().ok_or(DecodeError::Message)?;
            let to = std::mem::replace(key, *from);
            *kind += FORWARDED_OFFSET;
            Ok(RelayFrame::Packet { to, message: message.freeze() })
        }
        _ => Err(DecodeError::Message),
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;

    fn proof(key: &SigningKey, challenge: &[u8; CHALLENGE_LEN]) -> Vec<u8> {
        let signature = key.sign(&blake3::derive_key(SIGNATURE_CONTEXT, challenge));
        let key = key.verifying_key();
        [&[PROOF][..], key.as_bytes(), &[SIGNATURE_LEN], &signature.to_bytes()].concat()
    }

    #[test]
    fn a_login_is_valid_only_for_its_challenge() {
        let (key, challenge) = (SigningKey::from_bytes(&[7; 32]), [3; CHALLENGE_LEN]);
        let good = proof(&key, &challenge);
        assert_eq!(verify_challenge(&good, &challenge), Ok(key.verifying_key().into()));
        assert_eq!(verify_challenge(&good, &[4; CHALLENGE_LEN]), Err(DecodeError::Signature));
        for cut in 0..good.len() {
            assert_eq!(verify_challenge(&good[..cut], &challenge), Err(DecodeError::Message), "{cut} bytes");
        }
        assert_eq!(verify_challenge(&[&good[..], &[0]].concat(), &challenge), Err(DecodeError::Message));
    }

    #[test]
    fn forwarding_replaces_the_recipient_key_with_the_sender_key() {
        for (kind, forwarded) in [(4, 6), (5, 7)] {
            let sent = [&[kind][..], &[9; 32], b"\x00sealed"].concat();
            let got = [&[forwarded][..], &[1; 32], b"\x00sealed"].concat();
            let frame = read(BytesMut::from(&sent[..]), &[1; 32]);
            assert_eq!(frame, Ok(RelayFrame::Packet { to: [9; 32], message: got.into() }));
        }
        assert_eq!(
            read(BytesMut::from(&b"\x0912345678"[..]), &[1; 32]),
            Ok(RelayFrame::Ping(b"\x0a12345678"[..].into()))
        );
    }

    #[test]
    fn invalid_frames_are_rejected() {
        let long = [&[4][..], &[0; MAX_MESSAGE]].concat();
        for wrong in [&b""[..], b"\x04short", b"\x09123", b"\x06", b"\xff", &long] {
            assert_eq!(read(BytesMut::from(wrong), &[1; 32]), Err(DecodeError::Message));
        }
    }
}
