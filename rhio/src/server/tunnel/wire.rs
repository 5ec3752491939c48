//! The messages between a caller and the leader. Other NATS clients may publish and subscribe below the inbox prefix, and
//! bodies can hold objects and invite tokens, so every message is encrypted and authenticated together with its subject.

use bytes::Bytes;
use p2panda_core::SigningKey;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::flow::Frame;
use super::tickets::Ticket;
use crate::server::access::Access;
use crate::server::class::Class;

/// Upper bound on what a [`Message::Frame`] adds to its data.
pub const FRAME_OVERHEAD: usize = 192;

/// A message of one request. It is sent together with the request's random id, which names the subject of the replies.
#[derive(Serialize, Deserialize)]
pub enum Message {
    /// The caller requests a ticket.
    Probe {
        /// The id of the instance that should reply; `None` for whichever leads.
        replica: Option<String>,
    },
    Ticket(Ticket),
    /// The caller opens a link.
    Open {
        ticket: Ticket,
        /// A standby's check of the bearer token. The CLI grants itself access, because it holds the node's key.
        access: Access,
        /// The class of the request that will follow.
        class: Class,
    },
    Accepted,
    /// The instance is busy, or is not the leader.
    Refused,
    /// A part of an open link, in either direction.
    Frame(Frame),
}

/// The subject that a node's leader serves.
pub fn leader_subject(inbox_prefix: &str, key: &SigningKey) -> String {
    format!("{inbox_prefix}.rhio-api.{}", key.verifying_key())
}

/// The subject of the replies to one request.
pub fn reply_subject(inbox_prefix: &str, id: u128) -> String {
    format!("{inbox_prefix}.rhio-api-reply.{id:032x}")
}

/// Seals and opens messages. A message is a random nonce and the ciphertext of one line of JSON followed by raw data.
pub struct Cipher([u8; 32]);

impl Cipher {
    /// The cipher that all instances of a node share.
    pub fn new(key: &SigningKey) -> Self {
        Self(blake3::derive_key("rhio replica API forwarding v2", key.as_bytes()))
    }

    /// Each subject has its own key, so a message is valid on no other.
    fn key(&self, subject: &str) -> Option<LessSafeKey> {
        let key = blake3::keyed_hash(&self.0, subject.as_bytes());
        UnboundKey::new(&CHACHA20_POLY1305, key.as_bytes()).ok().map(LessSafeKey::new)
    }

    /// The payload of a message. `None` if the system provides no random numbers.
    pub fn seal(&self, subject: &str, message: &impl Serialize, data: &[u8]) -> Option<Bytes> {
        let mut nonce = [0; NONCE_LEN];
        SystemRandom::new().fill(&mut nonce).ok()?;
        let mut text = serde_json::to_vec(message).ok()?;
        text.push(b'\n');
        text.extend_from_slice(data);
        let key = self.key(subject)?;
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut text).ok()?;
        Some([&nonce[..], &text].concat().into())
    }

    /// Decrypts a message and its data. `None` unless it was sealed with the node's key for this subject.
    pub fn open<T: DeserializeOwned>(&self, subject: &str, payload: &[u8]) -> Option<(T, Bytes)> {
        let (nonce, sealed) = payload.split_first_chunk()?;
        let mut sealed = sealed.to_vec();
        let key = self.key(subject)?;
        let text = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), &mut sealed).ok()?;
        let mut parts = text.splitn(2, |byte| *byte == b'\n');
        Some((serde_json::from_slice(parts.next()?).ok()?, Bytes::copy_from_slice(parts.next()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::tunnel::flow::Kind;

    #[test]
    fn a_message_opens_only_unchanged_with_its_key_on_its_subject() {
        let [ours, other] = [1, 2].map(|seed| Cipher::new(&SigningKey::from_bytes(&[seed; 32])));
        let frame = Message::Frame(Frame { seq: u64::MAX, consumed: u64::MAX, kind: Kind::Data });
        let sealed = ours.seal("a", &(u128::MAX, frame), b"x\ny").unwrap();
        assert!(sealed.len() <= 3 + FRAME_OVERHEAD);
        let open =
            |cipher: &Cipher, subject, payload: &[u8]| cipher.open::<(u128, Message)>(subject, payload).map(|m| m.1);
        assert_eq!(open(&ours, "a", &sealed).unwrap(), "x\ny");
        assert_eq!((open(&other, "a", &sealed), open(&ours, "b", &sealed)), (None, None));
        for at in 0..sealed.len() {
            let mut changed = sealed.to_vec();
            changed[at] ^= 1;
            assert_eq!((open(&ours, "a", &changed), open(&ours, "a", &sealed[..at])), (None, None));
        }
    }
}
