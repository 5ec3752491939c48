//! What nodes and a relay say to each other. The protocol is that of iroh's relays, because the nodes' side of it is
//! iroh's. Each of these is one binary message of a WebSocket; its first byte says what it is.
//!
//! A node proves its key by signing what the relay has made up. From then on it sends packets that name whom they are for,
//! and gets packets that name who sent them. The two differ in the first byte and the key, so a relay hands a packet on by
//! writing over these. The rest is sealed between the nodes.

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::Signature;
use thiserror::Error;

use crate::id::PublicKey;

/// Bytes of the longest message. Nodes take no longer one.
pub const MAX_MESSAGE: usize = 64 * 1024;
/// Bytes of what a node has to sign.
pub const CHALLENGE_LEN: usize = 16;

const CHALLENGE: u8 = 0;
const PROOF: u8 = 1;
const ADMITTED: u8 = 2;
const REFUSED: u8 = 3;
/// A packet on its way to the relay, and several in one.
const TO_RELAY: [u8; 2] = [4, 5];
/// What the first byte grows by when the relay hands it on.
const HANDED_ON: u8 = 2;
const GONE: u8 = 8;
const PING: u8 = 9;
const PONG: u8 = 10;

/// What signatures are about, so that none is good for anything else.
const PURPOSE: &str = "iroh-relay handshake v1 challenge signature";
/// The signature's length stands before it.
const SIGNATURE_LEN: u8 = 64;
const KEY_LEN: usize = 32;

/// A message that no node sends.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub enum DecodeError {
    /// Not of this protocol, or not now.
    #[error("invalid relay protocol message")]
    Message,
    /// The signature is not the key's.
    #[error("relay handshake signature does not match the public key")]
    Signature,
}

/// What a node says that was admitted.
#[derive(Debug, PartialEq, Eq)]
pub enum RelayFrame {
    /// A packet for another node, by its key. `message` is what that node gets.
    Packet {
        /// Whom it is for.
        to: [u8; KEY_LEN],
        /// The packet with the sender's key.
        message: Bytes,
    },
    /// Asks whether the relay is there; this is the answer.
    Ping(Bytes),
    /// The answer to the same question.
    Pong,
}

/// Asks a node to prove its key. The bytes must be random.
pub fn challenge(random: &[u8; CHALLENGE_LEN]) -> Bytes {
    with_kind(CHALLENGE, random)
}

/// Whose key it is that has signed the challenge.
///
/// # Errors
/// When nobody's has.
pub fn proven(message: &[u8], challenge: &[u8; CHALLENGE_LEN]) -> Result<PublicKey, DecodeError> {
    let (kind, rest) = message.split_first().ok_or(DecodeError::Message)?;
    let (key, rest) = rest.split_first_chunk::<KEY_LEN>().ok_or(DecodeError::Message)?;
    let (length, signature) = rest.split_first().ok_or(DecodeError::Message)?;
    let signature = <&[u8; SIGNATURE_LEN as usize]>::try_from(signature).map_err(|_| DecodeError::Message)?;
    if (*kind, *length) != (PROOF, SIGNATURE_LEN) {
        return Err(DecodeError::Message);
    }
    let signer = p2panda_core::VerifyingKey::from_bytes(key).map_err(|_| DecodeError::Message)?;
    let signed = blake3::derive_key(PURPOSE, challenge);
    if signer.verify(&signed, &Signature::from_bytes(signature)) {
        Ok(signer.into())
    } else {
        Err(DecodeError::Signature)
    }
}

/// The node may use the relay.
pub fn admitted() -> Bytes {
    Bytes::from_static(&[ADMITTED])
}

/// The node may not, for a reason of up to 127 bytes.
pub fn refused(reason: &str) -> Bytes {
    let mut message = BytesMut::from(&[REFUSED][..]);
    let length = reason.len().min(127);
    message.put_u8(length as u8);
    message.put(reason.as_bytes().get(..length).unwrap_or_default());
    message.freeze()
}

/// Asks whether a node is there.
pub fn ping() -> Bytes {
    with_kind(PING, &[0; 8])
}

/// A node that has sent something to the one that gets this is not at the relay any more.
pub fn gone(node: &[u8; KEY_LEN]) -> Bytes {
    with_kind(GONE, node)
}

fn with_kind(kind: u8, rest: &[u8]) -> Bytes {
    let mut message = BytesMut::with_capacity(1 + rest.len());
    message.put_u8(kind);
    message.put(rest);
    message.freeze()
}

/// Reads what a node says that was admitted with the key `from`. Nothing is copied.
///
/// # Errors
/// When it is nothing that a node says.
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
            *kind += HANDED_ON;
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
        let signature = key.sign(&blake3::derive_key(PURPOSE, challenge));
        let key = key.verifying_key();
        [&[PROOF][..], key.as_bytes(), &[SIGNATURE_LEN], &signature.to_bytes()].concat()
    }

    #[test]
    fn a_key_is_proven_by_its_signature_of_this_challenge_alone() {
        let (key, challenge) = (SigningKey::from_bytes(&[7; 32]), [3; CHALLENGE_LEN]);
        let good = proof(&key, &challenge);
        assert_eq!(proven(&good, &challenge), Ok(key.verifying_key().into()));
        assert_eq!(proven(&good, &[4; CHALLENGE_LEN]), Err(DecodeError::Signature));
        for cut in 0..good.len() {
            assert_eq!(proven(&good[..cut], &challenge), Err(DecodeError::Message), "{cut} bytes");
        }
        assert_eq!(proven(&[&good[..], &[0]].concat(), &challenge), Err(DecodeError::Message));
    }

    #[test]
    fn a_packet_is_handed_on_with_the_senders_key_in_the_place_of_the_receivers() {
        for (kind, handed_on) in [(4, 6), (5, 7)] {
            let sent = [&[kind][..], &[9; 32], b"\x00sealed"].concat();
            let got = [&[handed_on][..], &[1; 32], b"\x00sealed"].concat();
            let said = read(BytesMut::from(&sent[..]), &[1; 32]);
            assert_eq!(said, Ok(RelayFrame::Packet { to: [9; 32], message: got.into() }));
        }
        assert_eq!(
            read(BytesMut::from(&b"\x0912345678"[..]), &[1; 32]),
            Ok(RelayFrame::Ping(b"\x0a12345678"[..].into()))
        );
    }

    #[test]
    fn what_no_node_says_is_refused() {
        let long = [&[4][..], &[0; MAX_MESSAGE]].concat();
        for wrong in [&b""[..], b"\x04short", b"\x09123", b"\x06", b"\xff", &long] {
            assert_eq!(read(BytesMut::from(wrong), &[1; 32]), Err(DecodeError::Message));
        }
    }
}
