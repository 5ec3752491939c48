//! Capabilities and unknown requests. The bytes are spelled out, to pin the wire format.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use p2panda_core::SigningKey;
use rhio_core::codec::DecodeError;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::wire::{CloseCode, Frame, Interest, VERSION};
use rhio_net::connection::{CloseReason, Connection};
use rhio_net::endpoint::Network;
use rhio_net::links::{ConnectionMetrics, ConnectionRefusal, Directory, Incoming, Links};
use rhio_net::protocol::{Capabilities, UNSUPPORTED};
use rhio_net::stream::StreamError;
use tokio::sync::mpsc;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Shorter than the timeout of `negotiated`.
const SOON: Duration = Duration::from_secs(8);
const NETWORK: &str = "network";

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(SOON, future).await.expect("in time")
}

fn frame(kind: u8, payload: &[u8]) -> Bytes {
    [&[VERSION, kind][..], &(payload.len() as u32).to_be_bytes(), payload].concat().into()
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

async fn pair() -> Pair {
    let keys = [1, 2].map(|n| SigningKey::from_bytes(&[n; 32]));
    let [peer_id, node_id] = keys.each_ref().map(|key| key.verifying_key().into());
    let (network, connections) = Network::bind(&keys[1], NETWORK, 0).await.unwrap();
    let endpoint = NodeEndpoint { host: "127.0.0.1".into(), port: network.sockets()[0].port() };
    let ((sender, streams), stop) = (mpsc::channel(8), CancellationToken::new());
    let links = Links::new(node_id, network, Arc::new(Uncounted), sender, stop.clone());
    links.set_directory(Directory { admits_any_node: true, ..Directory::default() });
    let running = links.clone();
    tokio::spawn(async move { running.run(connections).await });
    let (network, _) = Network::bind(&keys[0], NETWORK, 0).await.unwrap();
    let peer = network.dial(node_id, &[endpoint]).await.unwrap();
    Pair { peer, node: soon(links.wait(&peer_id)).await, streams, _running: (network, stop.drop_guard()) }
}

async fn advertise(connection: &Connection, bytes: &[u8]) {
    soon(connection.open_uni()).await.unwrap().write_all(bytes).await.unwrap();
}

#[test]
fn no_close_code_has_the_number_of_unsupported() {
    assert_ne!(CloseCode::from_code(UNSUPPORTED.into()).code(), UNSUPPORTED);
}

#[tokio::test]
async fn negotiated_waits_for_the_list() {
    let pair = pair().await;
    let mut negotiated = pin!(pair.node.negotiated());
    assert_eq!((&mut negotiated).now_or_never(), None);
    advertise(&pair.peer, &frame(17, b"\x07mirrors\x04warp")).await;
    assert_eq!(soon(negotiated).await, Some(&Capabilities::from_iter(["mirrors", "warp"])));
}

#[tokio::test]
async fn nothing_is_negotiated_when_the_connection_ends_or_the_list_is_reset() {
    let closed = pair().await;
    closed.peer.close(CloseCode::Done);
    assert_eq!(soon(closed.node.negotiated()).await, None);

    let reset = pair().await;
    soon(reset.peer.open_uni()).await.unwrap().reset(0_u32.into()).unwrap();
    assert_eq!(soon(reset.node.negotiated()).await, None);
    assert_eq!(soon(reset.peer.closed()).await, CloseReason::ByPeer(CloseCode::Protocol));
}

#[tokio::test]
async fn negotiated_times_out_once_per_connection_and_a_late_list_counts() {
    let pair = pair().await;
    assert_eq!(tokio::time::timeout(2 * SOON, pair.node.negotiated()).await, Ok(None));
    assert_eq!(soon(pair.node.negotiated()).await, None);
    advertise(&pair.peer, &frame(17, b"\x07mirrors")).await;
    soon(async {
        while pair.node.negotiated().await.is_none() {
            tokio::task::yield_now().await;
        }
    })
    .await;
}

#[tokio::test]
async fn a_malformed_or_oversized_list_closes_the_connection() {
    for bytes in [frame(17, b"\x09warp").to_vec(), vec![0; Capabilities::MAX_FRAME_LEN + 1]] {
        let pair = pair().await;
        advertise(&pair.peer, &bytes).await;
        assert_eq!(soon(pair.peer.closed()).await, CloseReason::ByPeer(CloseCode::Protocol));
    }
}

#[tokio::test]
async fn a_request_that_arrives_in_pieces_leaves_the_following_bytes_unread() {
    let request = frame(9, b"");
    let mut pair = pair().await;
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

#[tokio::test]
async fn a_malformed_known_request_is_a_violation_and_an_unknown_one_is_not() {
    let mut pair = pair().await;
    let mut watch_bucket = Frame::Watch(Interest::Bucket("abc".to_owned())).encode().to_vec();
    // The bucket's name is not UTF-8.
    *watch_bucket.last_mut().unwrap() = 0xff;
    for (request, is_violation) in [(watch_bucket, true), (frame(1, b"\x09new").to_vec(), false)] {
        let (mut send, _recv) = pair.peer.open_bi().await.unwrap();
        send.write_all(&request).await.unwrap();
        let read = soon(soon(pair.streams.recv()).await.unwrap().request()).await;
        assert!(if is_violation { matches!(read, Err(StreamError::Invalid(_))) } else { matches!(read, Ok(None)) });
    }
}

#[test]
fn capabilities_are_bounded_and_invalid_names_are_skipped() {
    let names = |count: usize| (0..count).flat_map(|n| format!("\x40{n:064}").into_bytes()).collect::<Vec<_>>();
    let largest = frame(17, &names(Capabilities::MAX_NAMES));
    assert_eq!(largest.len(), Capabilities::MAX_FRAME_LEN);
    assert_eq!(Capabilities::decode(largest).unwrap().names().count(), Capabilities::MAX_NAMES);
    let too_many = Capabilities::decode(frame(17, &b"\x01a".repeat(Capabilities::MAX_NAMES + 1)));
    assert!(matches!(too_many, Err(DecodeError::TooLarge { .. })), "{too_many:?}");

    let mixed = [&b"\x00\x02\xff\xfe\x04WARP\x06warp-2\x41"[..], &[b'a'; 65]].concat();
    assert_eq!(Capabilities::decode(frame(17, &mixed)).unwrap().encode(), frame(17, b"\x06warp-2"));
    assert_eq!(Capabilities::decode(Capabilities::local().encode()), Ok(Capabilities::local()));
}
