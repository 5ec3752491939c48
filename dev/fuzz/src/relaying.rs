//! What nodes say to a relay: read without a panic, and handed on with only the first byte and the key changed.

use bytes::{Bytes, BytesMut};
use data_encoding::BASE64URL_NOPAD;
use rhio_core::statement::Signed;
use rhio_core::wire::relay::{CHALLENGE_LEN, MAX_MESSAGE, RelayFrame, gone, ping, read, verify_challenge};
use rhio_net::protocol::sponsorship::{Claim, Guests, Instance};
use rhio_net::relay::login::{verify_session, verify_url};

const FROM: [u8; 32] = [0xa5; 32];

pub fn run(input: &[u8]) {
    // Random input is never a valid signature.
    assert!(verify_challenge(input, &[1; CHALLENGE_LEN]).is_err());
    assert!(verify_url(input, &[1; CHALLENGE_LEN], &["https://relay.example.org/".to_owned()]).is_err());
    for header in [input, BASE64URL_NOPAD.encode(input).as_bytes()] {
        assert!(verify_session(header, |_, _| Some([9; 32])).is_none());
    }
    assert!(Signed::<Guests>::read(Bytes::copy_from_slice(input)).is_err());
    assert!(Signed::<Claim>::read(Bytes::copy_from_slice(input)).is_err());
    if let Some(instance) = Instance::parse(&String::from_utf8_lossy(input)) {
        assert_eq!(Instance::parse(&instance.to_string()), Some(instance));
    }
    let Ok(said) = read(BytesMut::from(input), &FROM) else { return };
    match said {
        RelayFrame::Packet { to, message } => {
            assert!(message.len() == input.len() && input.len() <= MAX_MESSAGE);
            assert_eq!((&to[..], &message[1..33], &message[33..]), (&input[1..33], &FROM[..], &input[33..]));
        }
        RelayFrame::Ping(answer) => assert_eq!(answer[1..], input[1..]),
        RelayFrame::Pong => {}
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let packet = |kind: u8| [&[kind][..], &[7; 32], b"\0sealed"].concat();
    let key = p2panda_core::SigningKey::from_bytes(&[7; 32]).verifying_key();
    let signed = [&key.as_bytes()[..], &[64], &[9; 64]].concat();
    let (response, header) = ([&[1], &signed[..]].concat(), [&signed[..], &[9; 16]].concat());
    let guests = [&[1][..], key.as_bytes(), &[7; 16], &[0, 1], key.as_bytes(), &[0, 1], &[5; 32], &[9; 64]].concat();
    vec![packet(4), packet(5), ping().to_vec(), gone(&FROM).to_vec(), response, header, guests, b"7 9".to_vec()]
}
