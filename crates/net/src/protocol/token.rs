//! The invite token: the single-use secret that `rhio invite` prints, and with which a new node becomes a peer. Its
//! text is `rhio1_` and the unpadded base64url of a body and its checksum. `docs/design/protocol.md` has the layout.

use std::fmt;

use bytes::{BufMut, Bytes};
use data_encoding::BASE64URL_NOPAD;
use rhio_core::codec::{DecodeError, Decoder, put_string16};
use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;
use thiserror::Error;

use super::join::Proof;

const PREFIX: &str = "rhio1_";
const CHECKSUM_LEN: usize = 4;
/// Most bytes of a host or a relay URL.
const MAX_TEXT_LEN: usize = 255;

/// Text that is not a token, or an invite that does not fit into one. It never holds a part of the token.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum TokenError {
    #[error("it does not start with '{PREFIX}'")]
    Prefix,
    /// Bad length, encoding or checksum.
    #[error("it is truncated or altered")]
    Damaged,
    /// The body breaks its layout or a bound.
    #[error("it {0}")]
    Body(#[from] DecodeError),
}

/// What a node needs to join the inviter.
#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    pub inviter: PublicKey,
    /// A hash of the network's id, from `network_check`.
    pub network: u64,
    /// In milliseconds since the Unix epoch, by the inviter's clock.
    pub expires: u64,
    pub secret: [u8; 32],
    pub endpoints: Vec<NodeEndpoint>,
    pub relays: Vec<String>,
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("inviter", &self.inviter).finish_non_exhaustive()
    }
}

impl Token {
    /// Most endpoints, and most relays.
    pub const MAX_ADDRESSES: usize = 16;
    /// Most bytes of the text.
    pub const MAX_LEN: usize = 12 * 1024;

    /// A hash that distinguishes networks without revealing their ids.
    pub fn network_check(network_id: &str) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = blake3::derive_key("rhio invite network", network_id.as_bytes());
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    }

    /// A new secret; `None` when the operating system provides no randomness.
    pub fn random_secret() -> Option<[u8; 32]> {
        let mut secret = [0; 32];
        rhio_tls::provider().secure_random.fill(&mut secret).ok().map(|()| secret)
    }

    /// What the joiner presents. It covers every field, so the inviter refuses a token with any field changed.
    pub fn proof(&self) -> Proof {
        Proof(blake3::derive_key("rhio invite proof", &self.body()))
    }

    /// The token's text. Fails if [`parse`](Self::parse) would refuse it: too many addresses, or an invalid one.
    pub fn encode(&self) -> Result<String, TokenError> {
        self.check()?;
        let body = self.body();
        Ok(format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&[&body[..], &checksum(&body)].concat())))
    }

    /// Parses exactly what [`encode`](Self::encode) returns. Hosts and relays of the result are safe to print.
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let encoded = text.strip_prefix(PREFIX).ok_or(TokenError::Prefix)?;
        if text.len() > Self::MAX_LEN {
            return Err(TokenError::Damaged);
        }
        let bytes = BASE64URL_NOPAD.decode(encoded.as_bytes()).map_err(|_| TokenError::Damaged)?;
        let (body, _) =
            bytes.split_last_chunk().filter(|(body, sum)| **sum == checksum(body)).ok_or(TokenError::Damaged)?;
        let token = Self::read(&mut Decoder::new(Bytes::copy_from_slice(body)))?;
        token.check()?;
        Ok(token)
    }

    fn read(body: &mut Decoder) -> Result<Self, DecodeError> {
        let inviter = PublicKey::from_bytes(body.array32("key")?).map_err(|_| DecodeError::Invalid("key"))?;
        let network = body.u64("network")?;
        let expires = body.u64("expiry")?;
        let secret = body.array32("secret")?;
        let endpoints = (0..body.u8("endpoints")?)
            .map(|_| Ok(NodeEndpoint { host: body.string16(MAX_TEXT_LEN, "host")?, port: body.u16("port")? }))
            .collect::<Result<_, DecodeError>>()?;
        let relays = (0..body.u8("relays")?).map(|_| body.string16(MAX_TEXT_LEN, "relay")).collect::<Result<_, _>>()?;
        body.finish()?;
        Ok(Self { inviter, network, expires, secret, endpoints, relays })
    }

    fn check(&self) -> Result<(), DecodeError> {
        let count = self.endpoints.len().max(self.relays.len());
        if count > Self::MAX_ADDRESSES {
            let got = count as u64;
            let max = Self::MAX_ADDRESSES as u64;
            return Err(DecodeError::TooLarge { what: "address count", got, max });
        }
        let is_plain = |text: &str, others: &[u8]| {
            (1..=MAX_TEXT_LEN).contains(&text.len())
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
        };
        if !self.endpoints.iter().all(|endpoint| endpoint.port != 0 && is_plain(&endpoint.host, b".:-_%")) {
            return Err(DecodeError::Invalid("endpoint"));
        }
        if !self.relays.iter().all(|relay| is_plain(relay, b".:-_/[]")) {
            return Err(DecodeError::Invalid("relay"));
        }
        Ok(())
    }

    fn body(&self) -> Vec<u8> {
        let mut out = self.inviter.as_bytes().to_vec();
        out.put_u64(self.network);
        out.put_u64(self.expires);
        out.put_slice(&self.secret);
        out.put_u8(self.endpoints.len() as u8);
        for endpoint in &self.endpoints {
            put_string16(&mut out, &endpoint.host);
            out.put_u16(endpoint.port);
        }
        out.put_u8(self.relays.len() as u8);
        self.relays.iter().for_each(|relay| put_string16(&mut out, relay));
        out
    }
}

fn checksum(body: &[u8]) -> [u8; CHECKSUM_LEN] {
    let [a, b, c, d, ..] = *blake3::hash(body).as_bytes();
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        Token {
            inviter: p2panda_core::SigningKey::from_bytes(&[1; 32]).verifying_key().into(),
            network: Token::network_check("n"),
            expires: 17,
            secret: [7; 32],
            endpoints: vec![NodeEndpoint { host: "::1".into(), port: 9102 }],
            relays: vec!["https://relay.example".into()],
        }
    }

    #[test]
    fn a_token_is_one_shell_word_and_any_changed_character_is_refused() {
        let text = token().encode().unwrap();
        assert_eq!(Token::parse(&text), Ok(token()));
        assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)), "{text}");
        for at in 0..text.len() {
            let mut changed = text.clone();
            changed.replace_range(at..=at, if &text[at..=at] == "A" { "B" } else { "A" });
            assert!(Token::parse(&changed).is_err() && Token::parse(&text[..at]).is_err(), "at {at}");
        }
    }

    #[test]
    fn the_largest_token_reads_back_and_larger_or_unprintable_ones_are_refused() {
        let with = |count, host: &str| Token {
            endpoints: vec![NodeEndpoint { host: host.into(), port: 1 }; count],
            relays: vec![host.into(); count],
            ..token()
        };
        let largest = with(Token::MAX_ADDRESSES, &"a".repeat(MAX_TEXT_LEN));
        assert_eq!(Token::parse(&largest.encode().unwrap()), Ok(largest));
        for refused in [with(Token::MAX_ADDRESSES + 1, "a"), with(1, &"a".repeat(256)), with(1, "a\"\n"), with(1, "")] {
            assert!(refused.encode().is_err());
        }
    }
}
