//! What nodes say to a relay: read without a panic, and handed on with only the first byte and the key changed.

use bytes::BytesMut;
use rhio_core::relaying::{CHALLENGE_LEN, MAX_MESSAGE, Said, gone, ping, proven, read};

const FROM: [u8; 32] = [0xa5; 32];

pub fn run(input: &[u8]) {
    // Nobody can sign by chance.
    assert!(proven(input, &[1; CHALLENGE_LEN]).is_err());
    let Ok(said) = read(BytesMut::from(input), &FROM) else { return };
    match said {
        Said::Packet { to, message } => {
            assert!(message.len() == input.len() && input.len() <= MAX_MESSAGE);
            assert_eq!((&to[..], &message[1..33], &message[33..]), (&input[1..33], &FROM[..], &input[33..]));
        }
        Said::Ping(answer) => assert_eq!(answer[1..], input[1..]),
        Said::Pong => {}
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    let packet = |kind: u8| [&[kind][..], &[7; 32], b"\0sealed"].concat();
    vec![packet(4), packet(5), ping().to_vec(), gone(&FROM).to_vec(), [&[1][..], &[7; 32], &[64], &[9; 64]].concat()]
}
