//! The two frames with which a new node redeems an invite token: the joiner's proof that it holds the token, and the
//! inviter's verdict.

use std::fmt;

use bytes::Bytes;
use rhio_core::codec::{DecodeError, Decoder};
use rhio_core::wire::HEADER_LEN;

use super::extension;

const MAX_PAYLOAD_LEN: usize = 32;
/// Most bytes of either frame, with its header.
pub const MAX_FRAME_LEN: usize = extension::max_frame_len(MAX_PAYLOAD_LEN);
/// The kind of the request frame.
pub const REQUEST: u8 = 18;
const REPLY: u8 = 19;

pub fn is_request(header: [u8; HEADER_LEN]) -> bool {
    extension::kind(header) == Some(REQUEST)
}

/// Shows that a node holds a token. As secret as the token.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Proof(pub(super) [u8; 32]);

impl fmt::Debug for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("[redacted]")
    }
}

impl Proof {
    /// Recognises the proof without revealing it. This is all that is stored of a token.
    pub fn digest(&self) -> String {
        blake3::hash(&self.0).to_hex().to_string()
    }

    pub fn encode(&self) -> Bytes {
        extension::encode(REQUEST, &self.0)
    }

    /// Reads exactly one request frame.
    pub fn decode(frame: Bytes) -> Result<Self, DecodeError> {
        let mut payload = Decoder::new(extension::decode(REQUEST, MAX_PAYLOAD_LEN, frame)?);
        let proof = payload.array32("proof")?;
        payload.finish().map(|()| Self(proof))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The joiner is a peer now, durably.
    Accepted = 0,
    /// No open invite matches: the token is used, expired, revoked or altered.
    Invalid = 1,
    /// The inviter has another name for the joiner, or has given the invite's name to another node.
    Conflict = 2,
    /// The inviter cannot store the peer now. Unknown verdicts read as this.
    Unavailable = 3,
}

impl Verdict {
    pub fn encode(self) -> Bytes {
        extension::encode(REPLY, &[self as u8])
    }

    /// Reads exactly one reply frame.
    pub fn decode(frame: Bytes) -> Result<Self, DecodeError> {
        let mut payload = Decoder::new(extension::decode(REPLY, MAX_PAYLOAD_LEN, frame)?);
        let code = payload.u8("verdict")?;
        payload.finish()?;
        let known = [Self::Accepted, Self::Invalid, Self::Conflict].into_iter().find(|known| *known as u8 == code);
        Ok(known.unwrap_or(Self::Unavailable))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_frames_are_pinned() {
        assert_eq!(Proof([7; 32]).encode(), [&[3, 18, 0, 0, 0, 32][..], &[7; 32]].concat());
        let verdicts =
            [Verdict::Accepted, Verdict::Invalid, Verdict::Conflict, Verdict::Unavailable, Verdict::Unavailable];
        for (code, verdict) in (0..).zip(verdicts) {
            assert_eq!(Verdict::decode(vec![3, 19, 0, 0, 0, 1, code].into()), Ok(verdict));
        }
    }
}
