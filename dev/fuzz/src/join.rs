//! Invite tokens and join frames: what is accepted has one encoding, is bounded, and is safe to print.

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use p2panda_core::{Hash, SigningKey};
use rhio_core::settings::net::NodeEndpoint;
use rhio_net::protocol::join::{MAX_FRAME_LEN, Proof, Verdict, is_request};
use rhio_net::protocol::token::Token;

const PREFIX: &str = "rhio1_";

fn example() -> Token {
    Token {
        inviter: SigningKey::from_bytes(&[1; 32]).verifying_key().into(),
        network: Token::network_check("network"),
        expires: 1_700_000_000_000,
        secret: [7; 32],
        endpoints: ["hub.example", "::1"].map(|host| NodeEndpoint { host: host.into(), port: 9102 }).into(),
        relays: vec!["https://relay.example".into()],
    }
}

/// Takes the input as a token's text, and as a body under a valid checksum.
pub fn token(input: &[u8]) {
    let summed = [input, &Hash::digest(input).as_bytes()[..4]].concat();
    for text in [String::from_utf8_lossy(input).into_owned(), format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&summed))] {
        let Ok(token) = Token::parse(&text) else { continue };
        assert_eq!(token.encode().as_ref(), Ok(&text));
        assert!(token.endpoints.len().max(token.relays.len()) <= Token::MAX_ADDRESSES);
        let mut texts = token.endpoints.iter().map(|endpoint| &endpoint.host).chain(&token.relays);
        assert!(texts.all(|text| text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"'\\".contains(&byte))));
        assert_eq!(token.proof() == example().proof(), token == example(), "the proof covers every field");
    }
}

pub fn tokens() -> Vec<Vec<u8>> {
    let text = example().encode().expect("a valid token");
    let mut body = BASE64URL_NOPAD.decode(&text.as_bytes()[PREFIX.len()..]).expect("base64url");
    body.truncate(body.len() - 4);
    vec![text.into(), body]
}

pub fn frame(input: &[u8]) {
    let bytes = Bytes::copy_from_slice(input);
    if let Ok(proof) = Proof::decode(bytes.clone()) {
        assert!(input.len() <= MAX_FRAME_LEN && is_request(*input.first_chunk().expect("a header")));
        assert_eq!(Proof::decode(proof.encode()), Ok(proof));
    }
    if let Ok(verdict) = Verdict::decode(bytes) {
        assert!(input.len() <= MAX_FRAME_LEN && !is_request(*input.first_chunk().expect("a header")));
        assert_eq!(verdict == Verdict::Accepted, input.ends_with(&[0]));
        assert_eq!(Verdict::decode(verdict.encode()), Ok(verdict));
    }
}

pub fn frames() -> Vec<Vec<u8>> {
    [example().proof().encode(), Verdict::Accepted.encode(), Verdict::Conflict.encode()].map(Vec::from).into()
}
