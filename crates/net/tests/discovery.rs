//! Nodes find each other, all in one process.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a test fails by a panic"
)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use p2panda_core::SigningKey;
use rhio_core::id::{LogId, OpHash, OpSeq, PublicKey};
use rhio_core::log::operation::Head;
use rhio_core::log::total::Total;
use rhio_core::peers::access::Readers;
use rhio_core::peers::advertisement::{Advertisement, SignedAdvertisement};
use rhio_core::peers::record::{PeerRecord, SignedPeerRecord};
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::wire::{CloseCode, Frame};
use rhio_net::connection::{Connection, Ended};
use rhio_net::discovery::Discovery;
use rhio_net::discovery::advertiser::{AdvertisedLogs, Advertiser, Held};
use rhio_net::discovery::gossip::{Gossip, Topics};
use rhio_net::discovery::introducer::Introducer;
use rhio_net::discovery::mdns;
use rhio_net::discovery::own_addresses::Place;
use rhio_net::endpoint::Network;
use rhio_net::links::discovered::Origin;
use rhio_net::links::{Counters, Directory, Incoming, Links, TurnedAway};
use rhio_net::stream::{self, FrameReader, FrameWriter};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// Fifty nodes have more than a thousand connections with each other, and two cores may be busy with something else.
const SOON: Duration = Duration::from_secs(200);
const NETWORK: &str = "discovery";
/// An author that nobody follows.
const UNKNOWN: u8 = 200;

struct Uncounted;

impl Counters for Uncounted {
    fn refused(&self, _by: TurnedAway) {}
}

fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

/// Made once: to look at who is connected takes thousands of them.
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

/// A node that has a log of its own, and wants to know who holds any but those of [`UNKNOWN`].
struct OwnLog(u8);

fn log_of(n: u8) -> LogId {
    LogId::from_bytes([n; 32])
}

impl AdvertisedLogs for OwnLog {
    fn holds(&self) -> Vec<Held> {
        let head = Head { seq: OpSeq(0), hash: OpHash::from_bytes([self.0; 32]) };
        vec![Held { author: public(self.0), log: log_of(self.0), head, total: Total { items: 1, bytes: 1 } }]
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
    discovery: Arc<Discovery>,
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

/// Hands over what nodes begin to tell.
async fn serve(gossip: Arc<Gossip>, mut streams: mpsc::Receiver<Incoming>) {
    while let Some(mut incoming) = streams.recv().await {
        let gossip = Arc::clone(&gossip);
        tokio::spawn(async move {
            if let Ok(Some(Frame::Hello { seen_at })) = incoming.reader.next().await {
                let connection = incoming.connection.clone();
                if let Err(error) = gossip.answer(incoming, seen_at).await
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
            wanted: wants.iter().map(|n| public(*n)).collect(),
            keeps_company: true,
            ..Directory::default()
        });
        let place = Arc::new(Place::new(links.clone(), Vec::new()));
        let discovery = Arc::new(Discovery::new(key(n), links.clone(), Arc::clone(&place)));
        let advertiser = Arc::new(Advertiser::new(key(n), Arc::new(OwnLog(n))));
        let introducer = Arc::new(Introducer::new(key(n), links.clone(), Arc::clone(&place), Arc::new(OwnLog(n))));
        let (telling, showing) = (Some(Arc::clone(&discovery)), Some(Arc::clone(&advertiser)));
        let topics = Topics { discovery: telling, advertiser: showing, introducer: Some(Arc::clone(&introducer)) };
        let gossip = Arc::new(Gossip::new(links.clone(), place, topics));
        let (running, saying, token) = (links.clone(), Arc::clone(&discovery), stop.clone());
        let (holding, until) = (Arc::clone(&advertiser), stop.clone());
        tokio::spawn(async move { holding.run(until).await });
        tokio::spawn(async move { running.run(connections).await });
        tokio::spawn(async move { saying.run(token).await });
        tokio::spawn(Arc::clone(&gossip).run(stop.clone()));
        tokio::spawn(serve(gossip, streams));
        Self { links, discovery, advertiser, introducer, stop, port }
    }

    /// The version of what it has heard that a node holds of an author's log.
    fn heard(&self, by: u8, author: u8) -> Option<u64> {
        let claims = self.advertiser.subscribe();
        let heard = claims.borrow();
        heard.get(log_of(author), &public(by)).map(|claim| claim.version)
    }

    fn is_connected(&self, n: u8) -> bool {
        self.links.get(&public(n)).is_some()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_is_found_through_another_one_and_found_again_after_it_moved() {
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
async fn two_nodes_of_which_one_moves_need_no_third() {
    let a = Node::new(1, &[(2, None)], &[]).await;
    let b = Node::new(2, &[(1, Some(a.port))], &[1]).await;
    eventually("b to reach a", || b.is_connected(1)).await;
    // What a would have kept over a restart: where the others are.
    eventually("a to hear where b is", || a.links.can_dial(&public(2))).await;
    let kept: Vec<_> = a.discovery.book().borrow().known_records().map(|signed| (**signed).clone()).collect();
    drop(a);
    let a = Node::new(1, &[(2, None)], &[]).await;
    assert!(kept.into_iter().all(|signed| a.discovery.remember(signed)));
    eventually("b to be found by a, and a by b", || a.is_connected(2) && b.is_connected(1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_author_tells_others_where_a_reader_is_only_while_that_is_here() {
    let a = Node::new(1, &[(2, None)], &[]).await;
    let b = Node::new(2, &[(1, Some(a.port))], &[1]).await;
    let is_named = || a.introducer.to_forward(&public(2), true).is_some();
    eventually("b to let a tell of it", is_named).await;
    drop(b);
    eventually("a to tell of it no more", || !is_named()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_with_a_node_that_an_author_has_named_outlives_the_authors_word() {
    let (a, b) = tokio::join!(Node::new(1, &[], &[]), Node::new(2, &[(1, None)], &[]));
    let at = ([127, 0, 0, 1], b.port).into();
    a.links.learn(Origin::Introduction, BTreeMap::from([(public(2), vec![at])]));
    let connection = tokio::time::timeout(SOON, a.links.reach(&public(2))).await.expect("it is found");
    a.links.learn(Origin::Introduction, BTreeMap::new());
    // Every two seconds it is looked at who may be here.
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(connection.close_reason(), None);
}

/// Whom a node is told of, until nothing more comes for two seconds.
async fn told(connection: &Connection) -> BTreeSet<PublicKey> {
    let (mut writer, mut reader) = stream::open(connection).await.expect("a stream");
    writer.send(&Frame::Hello { seen_at: None }).await.expect("it is sent");
    let mut told = BTreeSet::new();
    while let Ok(Ok(Some(frame))) = tokio::time::timeout(Duration::from_secs(2), reader.next()).await {
        if let Frame::Whereabouts(raw) = frame {
            told.insert(SignedPeerRecord::read(raw).expect("it is signed").by());
        }
    }
    told
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_may_connect_and_says_nothing_of_itself_hears_of_nobody_else() {
    let b = Node::new(2, &[(1, None), (3, None)], &[]).await;
    let a = Node::new(1, &[(2, Some(b.port)), (3, None)], &[]).await;
    eventually("b to hear where a is", || b.links.can_dial(&public(1))).await;
    let (network, _incoming) = Network::bind(&key(3), NETWORK, 0).await.expect("a free port");
    let at = NodeEndpoint { host: "127.0.0.1".into(), port: b.port };
    let connection = network.dial(public(2), &[at]).await.expect("a connection");
    assert_eq!(told(&connection).await, BTreeSet::from([public(2)]));
    drop(a);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_liar_changes_nothing_and_who_brings_what_nobody_signed_is_cut_off() {
    let c = Node::new(3, &[(1, None), (2, None)], &[1]).await;
    let a = Node::new(1, &[(3, Some(c.port)), (2, None)], &[]).await;
    eventually("c to hear where a is", || c.links.can_dial(&public(1))).await;
    let (network, _incoming) = Network::bind(&key(2), NETWORK, 0).await.expect("a free port");
    let at = NodeEndpoint { host: "127.0.0.1".into(), port: c.port };
    let connection = network.dial(public(3), &[at]).await.expect("a connection");
    let (mut writer, _reader) = stream::open(&connection).await.expect("a stream");
    writer.send(&Frame::Hello { seen_at: None }).await.expect("it is sent");
    let elsewhere = |version| PeerRecord::new(version, &Readers::Anyone, [0; 16], &[([10, 9, 9, 9], 9).into()]);
    // What a itself said long ago.
    let old = SignedPeerRecord::sign(&key(1), elsewhere(1)).raw().clone();
    writer.send(&Frame::Whereabouts(old)).await.expect("it is sent");
    // What it never said.
    let mut forged = SignedPeerRecord::sign(&key(2), elsewhere(u64::MAX)).raw().to_vec();
    forged[1..33].copy_from_slice(public(1).as_bytes());
    writer.send(&Frame::Whereabouts(forged.into())).await.expect("it is sent");
    let ended = tokio::time::timeout(SOON, connection.closed()).await.expect("in time");
    assert_eq!(ended, Ended::ByPeer(CloseCode::Protocol));
    let known = c.links.report().into_iter().find(|report| report.peer == public(1)).expect("it is known");
    assert!(known.discovered.iter().all(|(address, _)| address.port() == a.port), "{:?}", known.discovered);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_on_one_network_find_each_other_without_any_address() {
    let a = Node::new(1, &[(2, None)], &[]).await;
    let b = Node::new(2, &[(1, None)], &[1]).await;
    for (n, node) in [(1, &a), (2, &b)] {
        let (links, stop) = (node.links.clone(), node.stop.clone());
        tokio::spawn(async move { mdns::run(public(n), NETWORK, links, stop).await });
    }
    eventually("b to reach a", || b.is_connected(1)).await;
}

/// A node that a test plays, in a conversation with node 1.
struct Talker {
    writer: FrameWriter,
    _open: (FrameReader, Connection, Network, mpsc::Receiver<Connection>),
}

impl Talker {
    /// It reads the greeting, and nothing after it.
    async fn new(n: u8, with: &Node) -> Self {
        let (network, incoming) = Network::bind(&key(n), NETWORK, 0).await.expect("a free port");
        let at = NodeEndpoint { host: "127.0.0.1".into(), port: with.port };
        let connection = network.dial(public(1), &[at]).await.expect("a connection");
        let (mut writer, mut reader) = stream::open(&connection).await.expect("a stream");
        writer.send(&Frame::Hello { seen_at: None }).await.expect("it is sent");
        let greeting = tokio::time::timeout(SOON, reader.next()).await.expect("in time");
        assert!(matches!(greeting, Ok(Some(Frame::Hello { .. }))));
        Self { writer, _open: (reader, connection, network, incoming) }
    }

    /// Brings a node's word that it holds an author's log.
    async fn claim(&mut self, by: u8, author: u8, version: u64) {
        let head = Head { seq: OpSeq(0), hash: OpHash::from_bytes([author; 32]) };
        let total = Total { items: 1, bytes: 1 };
        let claim = Advertisement { author: public(author), log: log_of(author), version, head, total };
        let frame = Frame::Claim(SignedAdvertisement::sign(&key(by), claim).raw().clone());
        self.writer.send(&frame).await.expect("it is sent");
    }
}

/// What node 3 says reaches node 4 through node 1, several times, and sooner than that gives up on a node that is stuck.
async fn others_are_heard(hub: &Node) {
    let talking = async {
        let mut holder = Talker::new(3, hub).await;
        let reader = Node::new(4, &[(1, Some(hub.port))], &[1]).await;
        // Far enough apart for each to be handed on.
        for version in [100_000, 200_000, 300_000] {
            holder.claim(3, 1, version).await;
            eventually("it to be handed on", || reader.heard(3, 1) == Some(version)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(15), talking).await.expect("nobody holds them up");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_takes_nothing_holds_up_no_gossip_of_others() {
    let hub = Node::new(1, &[(2, None), (3, None), (4, None)], &[]).await;
    let _stuck = Talker::new(2, &hub).await;
    eventually("it to be admitted", || hub.is_connected(2)).await;
    let connection = hub.links.get(&public(2)).expect("a connection");
    // Three streams take more than their connection does: after them, whatever it is told waits.
    let (filling, mut full) = (vec![0_u8; 64 * 1024], Vec::new());
    for _ in 0..3 {
        let (mut send, recv) = connection.open_bi().await.expect("a stream");
        while let Ok(written) = tokio::time::timeout(Duration::from_millis(500), send.write_all(&filling)).await {
            written.expect("it is sent");
        }
        full.push((send, recv));
    }
    others_are_heard(&hub).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_floods_is_heard_slowly_and_holds_up_no_gossip_of_others() {
    const FLOOD: u64 = 10_000;
    let hub = Node::new(1, &[(2, None), (3, None), (4, None)], &[]).await;
    let mut loud = Talker::new(2, &hub).await;
    let begun = Instant::now();
    for version in 1..=FLOOD {
        loud.claim(2, 1, version).await;
    }
    eventually("the flood to arrive", || hub.heard(2, 1).is_some()).await;
    others_are_heard(&hub).await;
    // 256 KiB are read in a second, and a frame counts for more than one of them.
    let (heard, seconds) = (hub.heard(2, 1).expect("it was heard"), begun.elapsed().as_secs() + 1);
    assert!(heard <= 256 * seconds, "{heard} claims within {seconds} s");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn claims_about_an_unknown_author_are_ignored() {
    let hub = Node::new(1, &[(2, None)], &[]).await;
    let mut holder = Talker::new(2, &hub).await;
    holder.claim(2, UNKNOWN, 1).await;
    holder.claim(UNKNOWN, UNKNOWN, 1).await;
    holder.claim(2, 3, 1).await;
    eventually("what came after them to be heard", || hub.heard(2, 3).is_some()).await;
    assert_eq!((hub.heard(2, UNKNOWN), hub.heard(UNKNOWN, UNKNOWN)), (None, None));
}

mod release {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "too slow for CI: make test-release"]
    async fn fifty_nodes_that_have_the_address_of_one_find_each_other_and_hear_who_holds_what() {
        const NODES: u8 = 50;
        let begun = Instant::now();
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
        let unheard = || {
            let lacks = |node: &Node| {
                let claims = node.advertiser.subscribe();
                let heard = claims.borrow();
                (1..=NODES).filter(|n| heard.get(log_of(*n), &public(*n)).is_none()).count()
            };
            nodes.iter().map(lacks).sum::<usize>()
        };
        eventually("every node to hear of every log", || unheard() == 0).await;
        // For whoever wants to know: `make test-one T=fifty_nodes`.
        let bytes: u64 = nodes.iter().flat_map(|node| node.links.report()).map(|peer| peer.record.sent).sum();
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        let memory = status.lines().find(|line| line.starts_with("VmHWM")).unwrap_or("memory: not known");
        let (nodes, seconds) = (u64::from(NODES), begun.elapsed().as_secs_f64());
        println!(
            "{nodes} nodes in {seconds:.1} s, {} KiB sent by each; all of them together: {memory}",
            bytes / nodes / 1024
        );
    }
}
