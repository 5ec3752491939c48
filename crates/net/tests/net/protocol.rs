//! Protocol versions: the handshake, capabilities and optional fields. New bytes are spelled out, to pin the wire format.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use p2panda_core::SigningKey;
use rhio_core::codec::DecodeError;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::wire::{CloseCode, Frame, HEADER_LEN, VERSION};
use rhio_net::connection::{CloseReason, Connection};
use rhio_net::endpoint::Network;
use rhio_net::links::{ConnectionMetrics, ConnectionRefusal, Directory, Incoming, Links};
use rhio_net::protocol::{Capabilities, Header, MAX_FIELDS_LEN, UNSUPPORTED, Version};
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Shorter than the timeout of `supports`.
const SOON: Duration = Duration::from_secs(8);
const NETWORK: &str = "network";

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.expect("in time")
}

fn frame(kind: u8, payload: &[u8]) -> Bytes {
    [&[VERSION, kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
}

/// A block of optional fields that holds `len` bytes, in one field.
fn fields(len: usize) -> Vec<u8> {
    [&(len as u16).to_be_bytes()[..], &[0, 7], &(len as u16 - 4).to_be_bytes(), &vec![9; len - 4]].concat()
}

fn decode(bytes: &Bytes, version: Version) -> Result<Frame, DecodeError> {
    Header::decode(*bytes.first_chunk().unwrap(), version)?.frame(bytes.slice(HEADER_LEN..))
}

struct Uncounted;

impl ConnectionMetrics for Uncounted {
    fn refused(&self, _by: ConnectionRefusal) {}
}

/// A scripted peer that has dialled a node.
struct Pair {
    peer: Connection,
    node: Connection,
    streams: mpsc::Receiver<Incoming>,
    _running: (Network, DropGuard),
}

async fn pair(peer: Version, node: Version) -> Pair {
    let keys = [1, 2].map(|n| SigningKey::from_bytes(&[n; 32]));
    let [peer_id, node_id] = keys.each_ref().map(|key| key.verifying_key().into());
    let (network, connections) = Network::bind_with_max_version(&keys[1], NETWORK, 0, node).await.unwrap();
    let endpoint = NodeEndpoint { host: "127.0.0.1".into(), port: network.sockets()[0].port() };
    let ((sender, streams), stop) = (mpsc::channel(8), CancellationToken::new());
    let links = Links::new(node_id, network, Arc::new(Uncounted), sender, stop.clone());
    links.set_directory(Directory { admits_any_node: true, ..Directory::default() });
    let running = links.clone();
    tokio::spawn(async move { running.run(connections).await });
    let (network, _) = Network::bind_with_max_version(&keys[0], NETWORK, 0, peer).await.unwrap();
    let peer = network.dial(node_id, &[endpoint]).await.unwrap();
    Pair { peer, node: soon(links.wait(&peer_id)).await, streams, _running: (network, stop.drop_guard()) }
}

async fn advertise(connection: &Connection, bytes: &[u8]) {
    soon(connection.open_uni()).await.unwrap().write_all(bytes).await.unwrap();
}

#[test]
fn alpn_identifiers_never_change() {
    for (version, name) in [(Version::V1, b"rhio/1"), (Version::V2, b"rhio/2")] {
        let input = [&name[..], blake3::hash(NETWORK.as_bytes()).as_bytes()].concat();
        assert_eq!(version.alpn(NETWORK), blake3::hash(&input).as_bytes());
    }
}

#[test]
fn no_close_code_has_the_number_of_unsupported() {
    assert_ne!(CloseCode::from_code(UNSUPPORTED.into()).code(), UNSUPPORTED);
}

#[tokio::test]
async fn the_handshake_selects_the_latest_common_version() {
    use Version::{V1, V2};
    for (dialling, accepting, selected) in [(V2, V2, V2), (V1, V2, V1), (V2, V1, V1)] {
        let pair = pair(dialling, accepting).await;
        assert_eq!((pair.peer.version(), pair.node.version()), (selected, selected));
        // Only version 2 has a list to wait for.
        assert_eq!(pair.node.supports("warp").now_or_never(), (selected == V1).then_some(false));
    }
}

#[tokio::test]
async fn supports_waits_for_the_list() {
    let pair = pair(Version::V2, Version::V2).await;
    let mut supports = pin!(pair.node.supports("warp"));
    assert_eq!((&mut supports).now_or_never(), None);
    advertise(&pair.peer, &frame(17, b"\x04warp")).await;
    assert!(soon(supports).await);
    assert_eq!(pair.node.supports("teleport").now_or_never(), Some(false));
}

#[tokio::test]
async fn supports_is_false_when_the_connection_ends_or_the_list_is_reset() {
    let closed = pair(Version::V2, Version::V2).await;
    closed.peer.close(CloseCode::Done);
    assert!(!soon(closed.node.supports("warp")).await);

    let reset = pair(Version::V2, Version::V2).await;
    soon(reset.peer.open_uni()).await.unwrap().reset(0_u32.into()).unwrap();
    assert!(!soon(reset.node.supports("warp")).await);
    assert_eq!((reset.node.capabilities(), reset.node.close_reason()), (Some(&Capabilities::default()), None));
}

#[tokio::test]
async fn supports_times_out_once_per_connection_and_a_late_list_counts() {
    let pair = pair(Version::V2, Version::V2).await;
    assert_eq!(tokio::time::timeout(2 * SOON, pair.node.supports("warp")).await, Ok(false));
    assert!(!soon(pair.node.supports("warp")).await);
    advertise(&pair.peer, &frame(17, b"\x04warp")).await;
    soon(async {
        while !pair.node.supports("warp").await {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_malformed_or_oversized_list_closes_the_connection() {
    for bytes in [frame(17, b"\x09warp").to_vec(), vec![0; Capabilities::MAX_FRAME_LEN + 1]] {
        let pair = pair(Version::V2, Version::V2).await;
        advertise(&pair.peer, &bytes).await;
        assert_eq!(soon(pair.peer.closed()).await, CloseReason::ByPeer(CloseCode::Protocol));
    }
}

#[tokio::test]
async fn a_request_that_arrives_in_pieces_leaves_the_following_bytes_unread() {
    for request in [frame(9, b""), frame(0x49, &fields(4))] {
        let mut pair = pair(Version::V2, Version::V2).await;
        let (head, tail) = request.split_at(request.len() - 1);
        let (mut send, _recv) = pair.peer.open_bi().await.unwrap();
        send.write_all(head).await.unwrap();
        let mut incoming = soon(pair.streams.recv()).await.unwrap();
        assert!(incoming.request().now_or_never().is_none());
        assert_eq!(incoming.reader.received(), head.len() as u64);
        send.write_all(&[tail, b"blob request"].concat()).await.unwrap();
        send.finish().unwrap();
        assert_eq!(soon(incoming.request()).await.unwrap(), Some(Frame::Blob));
        let mut rest = incoming.reader.into_stream().unwrap();
        assert_eq!(soon(rest.read_to_end(100)).await.unwrap(), b"blob request");
    }
}

#[test]
fn optional_fields_are_skipped_within_their_bound_and_only_on_version_2() {
    let end = |len| frame(0x47, &fields(len));
    assert_eq!(decode(&end(MAX_FIELDS_LEN), Version::V2), Ok(Frame::End));
    assert_eq!(decode(&end(4), Version::V1), Err(DecodeError::Invalid("frame kind")));
    // Refused by its header alone.
    let header = Header::decode(*end(MAX_FIELDS_LEN + 1).first_chunk().unwrap(), Version::V2);
    assert!(matches!(header, Err(DecodeError::TooLarge { .. })), "{header:?}");
    // Fields and payload do not borrow from each other's bound.
    for bytes in [frame(0x41, &fields(MAX_FIELDS_LEN + 1)), frame(0x47, &[&fields(4)[..], b"x"].concat())] {
        assert!(matches!(decode(&bytes, Version::V2), Err(DecodeError::TooLarge { .. })));
    }
}

#[test]
fn capabilities_are_bounded_and_invalid_names_are_skipped() {
    let names = |count: usize| (0..count).flat_map(|n| format!("\x40{n:064}").into_bytes()).collect::<Vec<_>>();
    let largest = frame(0x51, &[fields(MAX_FIELDS_LEN), names(Capabilities::MAX_NAMES)].concat());
    assert_eq!(largest.len(), Capabilities::MAX_FRAME_LEN);
    assert_eq!(Capabilities::decode(largest).unwrap().names().count(), Capabilities::MAX_NAMES);
    let too_many = Capabilities::decode(frame(17, &names(Capabilities::MAX_NAMES + 1)));
    assert!(matches!(too_many, Err(DecodeError::TooLarge { .. })), "{too_many:?}");

    let mixed = [&b"\x00\x02\xff\xfe\x04WARP\x06warp-2\x41"[..], &[b'a'; 65]].concat();
    assert_eq!(Capabilities::decode(frame(17, &mixed)).unwrap().encode(), frame(17, b"\x06warp-2"));
    assert_eq!(Capabilities::decode(Capabilities::local().encode()), Ok(Capabilities::local()));
}
