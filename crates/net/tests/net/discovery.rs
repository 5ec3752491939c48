//! Peer discovery and gossip between nodes in one process.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use p2panda_core::SigningKey;
use rhio_core::id::{LogId, OpHash, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::log::total::Total;
use rhio_core::peers::access::AllowedPeers;
use rhio_core::peers::advertisement::{Advertisement, SignedAdvertisement};
use rhio_core::peers::record::{PeerRecord, SignedPeerRecord};
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::connection::{CloseReason, Connection};
use rhio_net::discovery::PeerRecordTable;
use rhio_net::discovery::advertiser::{AdvertisedLogs, Advertiser, StoredLog};
use rhio_net::discovery::gossip::{Gossip, Topics};
use rhio_net::discovery::introducer::Introducer;
use rhio_net::discovery::mdns;
use rhio_net::discovery::own_addresses::OwnAddresses;
use rhio_net::endpoint::Network;
use rhio_net::links::discovered::Origin;
use rhio_net::links::{ConnectionMetrics, ConnectionRefusal, Directory, Incoming, Links};
use rhio_net::stream::{self, FrameReader, FrameWriter};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Fifty nodes have more than a thousand connections with each other, and two cores may be busy with something else.
const SOON: Duration = Duration::from_secs(200);
const NETWORK: &str = "discovery";
/// An author that no node follows.
const UNKNOWN: u8 = 200;

struct Uncounted;

impl ConnectionMetrics for Uncounted {
    fn refused(&self, _by: ConnectionRefusal) {}
}

fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

/// Cached, because polling the connections needs thousands of keys.
fn public(n: u8) -> PublicKey {
    static ALL: LazyLock<Vec<PublicKey>> =
        LazyLock::new(|| (0..=u8::MAX).map(|n| key(n).verifying_key().into()).collect());
    ALL[usize::from(n)]
}

async fn eventually(what: &str, mut is: impl FnMut() -> bool) {
    let waiting = async {
        while !is() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(SOON, waiting).await.unwrap_or_else(|_| panic!("never happened: {what}"));
}

/// A node with one log of its own, which follows every author but [`UNKNOWN`].
struct OwnLog(u8);

fn log_of(n: u8) -> LogId {
    LogId::from_bytes([n; 32])
}

impl AdvertisedLogs for OwnLog {
    fn holds(&self) -> Vec<StoredLog> {
        let head = Head { seq: OpSeq(0), hash: OpHash::from_bytes([self.0; 32]) };
        vec![StoredLog { author: public(self.0), log: log_of(self.0), head, total: Total { items: 1, bytes: 1 } }]
    }

    fn follows(&self, author: &PublicKey) -> bool {
        *author != public(UNKNOWN)
    }

    fn serves(&self, _author: &PublicKey) -> bool {
        true
    }

    fn may_know(&self, _peer: &PublicKey, _author: &PublicKey, _log: LogId) -> bool {
        true
    }

    fn feeds(&self, _peer: &PublicKey, _log: LogId) -> bool {
        false
    }
}

struct Node {
    links: Links,
    discovery: Arc<PeerRecordTable>,
    advertiser: Arc<Advertiser>,
    introducer: Arc<Introducer>,
    stop: CancellationToken,
    port: u16,
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Passes inbound gossip streams to `gossip`.
async fn serve(gossip: Arc<Gossip>, mut streams: mpsc::Receiver<Incoming>) {
    while let Some(mut incoming) = streams.recv().await {
        let gossip = Arc::clone(&gossip);
        tokio::spawn(async move {
            if let Ok(Some(Frame::Hello { seen_at })) = incoming.reader.next().await {
                let connection = incoming.connection.clone();
                if let Err(error) = gossip.serve(incoming, seen_at).await
                    && error.is_violation()
                {
                    stream::close(&connection, error.code());
                }
            }
        });
    }
}

impl Node {
    /// A node that knows others, some with their ports, and wants a connection with some.
    async fn new(n: u8, knows: &[(u8, Option<u16>)], wants: &[u8]) -> Self {
        let (network, connections) = Network::bind(&key(n), NETWORK, 0).await.expect("a free port");
        let port = network.sockets()[0].port();
        let (sender, streams) = mpsc::channel(8);
        let stop = CancellationToken::new();
        let links = Links::new(public(n), network, Arc::new(Uncounted), sender, stop.clone());
        let endpoint = |port| NodeEndpoint { host: "127.0.0.1".into(), port };
        let nodes = knows.iter().map(|(n, port)| (public(*n), port.map(endpoint).into_iter().collect()));
        links.set_directory(Directory {
            nodes: nodes.collect::<BTreeMap<_, _>>(),
            authors: wants.iter().map(|n| public(*n)).collect(),
            dials_known_peers: true,
            ..Directory::default()
        });
        let own_addresses = Arc::new(OwnAddresses::new(links.clone(), Vec::new()));
        let discovery = Arc::new(PeerRecordTable::new(key(n), links.clone(), Arc::clone(&own_addresses)));
        let advertiser = Arc::new(Advertiser::new(key(n), Arc::new(OwnLog(n))));
        let introducer =
            Arc::new(Introducer::new(key(n), links.clone(), Arc::clone(&own_addresses), Arc::new(OwnLog(n))));
        let topics = Topics {
            discovery: Some(Arc::clone(&discovery)),
            advertiser: Some(Arc::clone(&advertiser)),
            introducer: Some(Arc::clone(&introducer)),
        };
        let gossip = Arc::new(Gossip::new(links.clone(), own_addresses, topics));
        tokio::spawn({
            let advertiser = Arc::clone(&advertiser);
            let stop = stop.clone();
            async move { advertiser.run(stop).await }
        });
        let running = links.clone();
        tokio::spawn(async move { running.run(connections).await });
        tokio::spawn({
            let discovery = Arc::clone(&discovery);
            let stop = stop.clone();
            async move { discovery.run(stop).await }
        });
        tokio::spawn(Arc::clone(&gossip).run(stop.clone()));
        tokio::spawn(serve(gossip, streams));
        Self { links, discovery, advertiser, introducer, stop, port }
    }

    /// The version of the stored advertisement in which node `by` lists the log of `author`.
    fn advertised_version(&self, by: u8, author: u8) -> Option<u64> {
        let advertisements = self.advertiser.subscribe();
        let table = advertisements.borrow();
        table.get(log_of(author), &public(by)).map(|advertisement| advertisement.version)
    }

    fn is_connected(&self, n: u8) -> bool {
        self.links.get(&public(n)).is_some()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_is_found_through_a_third_node_after_an_address_change() {
    let b = Node::new(2, &[(1, None), (3, None)], &[]).await;
    let a = Node::new(1, &[(2, Some(b.port)), (3, None)], &[]).await;
    let c = Node::new(3, &[(2, Some(b.port)), (1, None)], &[1]).await;
    eventually("c to reach a", || c.is_connected(1)).await;
    let before = a.port;
    drop(a);
    let a = Node::new(1, &[(2, Some(b.port)), (3, None)], &[]).await;
    assert_ne!(a.port, before);
    eventually("a to be reached again", || a.is_connected(3) && c.is_connected(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restored_records_reconnect_two_nodes_after_an_address_change() {
    let a = Node::new(1, &[(2, None)], &[]).await;
    let b = Node::new(2, &[(1, Some(a.port))], &[1]).await;
    eventually("b to reach a", || b.is_connected(1)).await;
    // The records that a would have persisted.
    eventually("a to receive b's record", || a.links.can_dial(&public(2))).await;
    let kept: Vec<_> = a.discovery.book().borrow().known_records().map(|signed| (**signed).clone()).collect();
    drop(a);
    let a = Node::new(1, &[(2, None)], &[]).await;
    assert!(kept.into_iter().all(|signed| a.discovery.restore(signed)));
    eventually("b to be found by a, and a by b", || a.is_connected(2) && b.is_connected(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn introduction_is_forwarded_only_while_its_replica_is_connected() {
    let a = Node::new(1, &[(2, None)], &[]).await;
    let b = Node::new(2, &[(1, Some(a.port))], &[1]).await;
    let is_introduced = || a.introducer.to_forward(&public(2), true).is_some();
    eventually("a to receive b's introduction", is_introduced).await;
    drop(b);
    eventually("a to discard b's introduction", || !is_introduced()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connection_outlives_its_introduction() {
    let (a, b) = tokio::join!(Node::new(1, &[], &[]), Node::new(2, &[(1, None)], &[]));
    let at = ([127, 0, 0, 1], b.port).into();
    a.links.set_discovered(Origin::Introduction, BTreeMap::from([(public(2), vec![at])]));
    let connection = tokio::time::timeout(SOON, a.links.connect(&public(2))).await.expect("it is found");
    a.links.set_discovered(Origin::Introduction, BTreeMap::new());
    // Admission is checked every two seconds, so this sleep spans two checks.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(connection.close_reason(), None);
}

/// The signers of the peer records that arrive until the stream is idle for two seconds.
async fn received_records(connection: &Connection) -> BTreeSet<PublicKey> {
    let (mut writer, mut reader) = stream::open(connection).await.expect("a stream");
    writer.send(&Frame::Hello { seen_at: None }).await.expect("it is sent");
    let mut signers = BTreeSet::new();
    while let Ok(Ok(Some(frame))) = tokio::time::timeout(Duration::from_secs(2), reader.next()).await {
        if let Frame::Whereabouts(raw) = frame {
            signers.insert(SignedPeerRecord::read(raw).expect("it is signed").by());
        }
    }
    signers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_without_a_record_receives_no_records_of_others() {
    let b = Node::new(2, &[(1, None), (3, None)], &[]).await;
    let a = Node::new(1, &[(2, Some(b.port)), (3, None)], &[]).await;
    eventually("b to receive a's record", || b.links.can_dial(&public(1))).await;
    let (network, _incoming) = Network::bind(&key(3), NETWORK, 0).await.expect("a free port");
    let at = NodeEndpoint { host: "127.0.0.1".into(), port: b.port };
    let connection = network.dial(public(2), &[at]).await.expect("a connection");
    assert_eq!(received_records(&connection).await, BTreeSet::from([public(2)]));
    drop(a);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replayed_record_is_ignored_and_a_forged_one_closes_the_connection() {
    let c = Node::new(3, &[(1, None), (2, None)], &[1]).await;
    let a = Node::new(1, &[(3, Some(c.port)), (2, None)], &[]).await;
    eventually("c to receive a's record", || c.links.can_dial(&public(1))).await;
    let (network, _incoming) = Network::bind(&key(2), NETWORK, 0).await.expect("a free port");
    let at = NodeEndpoint { host: "127.0.0.1".into(), port: c.port };
    let connection = network.dial(public(3), &[at]).await.expect("a connection");
    let (mut writer, _reader) = stream::open(&connection).await.expect("a stream");
    writer.send(&Frame::Hello { seen_at: None }).await.expect("it is sent");
    let elsewhere = |version| PeerRecord::new(version, &AllowedPeers::Anyone, [0; 16], &[([10, 9, 9, 9], 9).into()]);
    // A replay of an old record of a.
    let old = SignedPeerRecord::sign(&key(1), elsewhere(1)).raw().clone();
    writer.send(&Frame::Whereabouts(old)).await.expect("it is sent");
    // A forged record.
    let mut forged = SignedPeerRecord::sign(&key(2), elsewhere(u64::MAX)).raw().to_vec();
    forged[1..33].copy_from_slice(public(1).as_bytes());
    writer.send(&Frame::Whereabouts(forged.into())).await.expect("it is sent");
    let ended = tokio::time::timeout(SOON, connection.closed()).await.expect("in time");
    assert_eq!(ended, CloseReason::ByPeer(CloseCode::Protocol));
    let known = c.links.report().into_iter().find(|report| report.peer == public(1)).expect("it is known");
    assert!(known.discovered.iter().all(|(address, _)| address.port() == a.port), "{:?}", known.discovered);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mdns_connects_nodes_without_addresses() {
    let a = Node::new(1, &[(2, None)], &[]).await;
    let b = Node::new(2, &[(1, None)], &[1]).await;
    for (n, node) in [(1, &a), (2, &b)] {
        let (links, stop) = (node.links.clone(), node.stop.clone());
        tokio::spawn(async move { mdns::run(public(n), NETWORK, links, stop).await });
    }
    eventually("b to reach a", || b.is_connected(1)).await;
}

/// A scripted peer with a gossip session to node 1.
struct ScriptedPeer {
    writer: FrameWriter,
    _open: (FrameReader, Connection, Network, mpsc::Receiver<Connection>),
}

impl ScriptedPeer {
    /// Reads the `Hello`, and nothing after it.
    async fn new(n: u8, with: &Node) -> Self {
        let (network, incoming) = Network::bind(&key(n), NETWORK, 0).await.expect("a free port");
        let at = NodeEndpoint { host: "127.0.0.1".into(), port: with.port };
        let connection = network.dial(public(1), &[at]).await.expect("a connection");
        let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
        writer.send(&Frame::Hello { seen_at: None }).await.expect("it is sent");
        let hello = tokio::time::timeout(SOON, reader.next()).await.expect("in time");
        assert!(matches!(hello, Ok(Some(Frame::Hello { .. }))));
        Self { writer, _open: (reader, connection, network, incoming) }
    }

    /// Sends an advertisement that node `by` has signed for the log of `author`.
    async fn advertise(&mut self, by: u8, author: u8, version: u64) {
        let head = Head { seq: OpSeq(0), hash: OpHash::from_bytes([author; 32]) };
        let total = Total { items: 1, bytes: 1 };
        let advertisement = Advertisement { author: public(author), log: log_of(author), version, head, total };
        let frame = Frame::Claim(SignedAdvertisement::sign(&key(by), advertisement).raw().clone());
        self.writer.send(&frame).await.expect("it is sent");
    }
}

/// Asserts that node 3's advertisements reach node 4 through the hub, sooner than the hub times out a stuck peer.
async fn assert_gossip_flows(hub: &Node) {
    let gossiping = async {
        let mut replica = ScriptedPeer::new(3, hub).await;
        let reader = Node::new(4, &[(1, Some(hub.port))], &[1]).await;
        // The versions are far enough apart for each to be forwarded.
        for version in [100_000, 200_000, 300_000] {
            replica.advertise(3, 1, version).await;
            eventually("the advertisement to be forwarded", || reader.advertised_version(3, 1) == Some(version)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(15), gossiping).await.expect("gossip is not blocked");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn peer_that_does_not_read_blocks_no_other_gossip() {
    let hub = Node::new(1, &[(2, None), (3, None), (4, None)], &[]).await;
    let _stuck = ScriptedPeer::new(2, &hub).await;
    eventually("it to be admitted", || hub.is_connected(2)).await;
    let connection = hub.links.get(&public(2)).expect("a connection");
    // Three streams fill the connection's window, so every later write blocks.
    let (filling, mut full) = (vec![0_u8; 64 * 1024], Vec::new());
    for _ in 0..3 {
        let (mut send, recv) = connection.open_bi().await.expect("a stream");
        while let Ok(written) = tokio::time::timeout(Duration::from_millis(500), send.write_all(&filling)).await {
            written.expect("it is sent");
        }
        full.push((send, recv));
    }
    assert_gossip_flows(&hub).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flooding_peer_is_rate_limited_and_blocks_no_other_gossip() {
    const FLOOD: u64 = 10_000;
    let hub = Node::new(1, &[(2, None), (3, None), (4, None)], &[]).await;
    let mut flooder = ScriptedPeer::new(2, &hub).await;
    let started = Instant::now();
    for version in 1..=FLOOD {
        flooder.advertise(2, 1, version).await;
    }
    eventually("the flood to arrive", || hub.advertised_version(2, 1).is_some()).await;
    assert_gossip_flows(&hub).await;
    // The read rate is 256 KiB/s, and each frame counts for more than 1 KiB.
    let (count, seconds) =
        (hub.advertised_version(2, 1).expect("an advertisement arrived"), started.elapsed().as_secs() + 1);
    assert!(count <= 256 * seconds, "{count} advertisements within {seconds} s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn advertisements_for_an_unknown_author_are_ignored() {
    let hub = Node::new(1, &[(2, None)], &[]).await;
    let mut replica = ScriptedPeer::new(2, &hub).await;
    replica.advertise(2, UNKNOWN, 1).await;
    replica.advertise(UNKNOWN, UNKNOWN, 1).await;
    replica.advertise(2, 3, 1).await;
    eventually("the last advertisement to arrive", || hub.advertised_version(2, 3).is_some()).await;
    assert_eq!((hub.advertised_version(2, UNKNOWN), hub.advertised_version(UNKNOWN, UNKNOWN)), (None, None));
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "too slow for CI: make test-release"]
    async fn fifty_nodes_with_one_seed_address_connect_and_exchange_advertisements() {
        const NODES: u8 = 50;
        let started = Instant::now();
        let known = |port: Option<u16>| -> Vec<(u8, Option<u16>)> {
            (1..=NODES).map(|n| (n, port.filter(|_| n == 1))).collect()
        };
        let first = Node::new(1, &known(None), &[]).await;
        let port = first.port;
        let mut nodes = vec![first];
        for n in 2..=NODES {
            nodes.push(Node::new(n, &known(Some(port)), &[]).await);
        }
        let missing = || {
            let lacks = |(at, node): (usize, &Node)| {
                (1..=NODES).filter(|n| usize::from(*n) != at + 1 && !node.is_connected(*n)).count()
            };
            nodes.iter().enumerate().map(lacks).sum::<usize>()
        };
        eventually("every node to be connected with every other", || missing() == 0).await;
        let missing_advertisements = || {
            let lacks = |node: &Node| {
                let advertisements = node.advertiser.subscribe();
                let table = advertisements.borrow();
                (1..=NODES).filter(|n| table.get(log_of(*n), &public(*n)).is_none()).count()
            };
            nodes.iter().map(lacks).sum::<usize>()
        };
        eventually("every node to receive every advertisement", || missing_advertisements() == 0).await;
        // To see these figures: `make test-one T=fifty_nodes`.
        let bytes: u64 = nodes.iter().flat_map(|node| node.links.report()).map(|peer| peer.totals.sent).sum();
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let memory = status.lines().find(|line| line.starts_with("VmHWM")).unwrap_or("memory: not known");
        let (nodes, seconds) = (u64::from(NODES), started.elapsed().as_secs_f64());
        println!(
            "{nodes} nodes in {seconds:.1} s, {} KiB sent by each; all of them together: {memory}",
            bytes / nodes / 1024
        );
    }
}
