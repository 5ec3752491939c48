//! A node on its own runtime, so that it can die without closing its connections.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use p2panda_core::SigningKey;
use rhio_core::id::PublicKey;
use rhio_net::connection::Connection;
use rhio_net::endpoint::Network;
use rhio_net::links::{ConnectionMetrics, ConnectionRefusal, Directory, Incoming, Links};
use tokio::runtime::Runtime;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::failover::soon;

struct Uncounted;

impl ConnectionMetrics for Uncounted {
    fn refused(&self, _by: ConnectionRefusal) {}
}

fn key(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

pub fn id(n: u8) -> PublicKey {
    key(n).verifying_key().into()
}

pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Admits everyone and echoes streams. Dropping it is like `kill -9`.
pub struct Node {
    pub network: Network,
    pub links: Links,
    pub address: SocketAddr,
    runtime: Option<Runtime>,
}

impl Node {
    pub async fn start(n: u8, port: u16) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        let started = runtime.spawn(async move {
            let (network, connections) = Network::bind(&key(n), "network", port).await.unwrap();
            let (sender, mut streams) = mpsc::channel(8);
            let links = Links::new(id(n), network.clone(), Arc::new(Uncounted), sender, CancellationToken::new());
            links.set_directory(Directory { admits_any_node: true, ..Directory::default() });
            let running = links.clone();
            tokio::spawn(async move { running.run(connections).await });
            tokio::spawn(async move {
                while let Some(incoming) = streams.recv().await {
                    tokio::spawn(echo(incoming));
                }
            });
            (network, links)
        });
        let (network, links) = started.await.unwrap();
        Self { address: loopback(network.sockets()[0].port()), network, links, runtime: Some(runtime) }
    }

    /// Keeps a connection with each of these nodes.
    pub fn want(&self, peers: impl IntoIterator<Item = u8>, at: SocketAddr) {
        let wanted: std::collections::BTreeSet<_> = peers.into_iter().map(id).collect();
        let nodes = wanted.iter().map(|peer| (*peer, vec![at.into()])).collect();
        self.links.set_directory(Directory { admits_any_node: true, nodes, authors: wanted, ..Directory::default() });
    }

    /// The link with a node, after data has crossed it.
    pub async fn link(&self, peer: u8) -> Connection {
        let connection = soon(self.links.wait(&id(peer))).await;
        exchange(&connection, 100).await;
        connection
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // Waits for the worker, so that nothing is sent when the connections are dropped.
        let runtime = self.runtime.take();
        std::thread::spawn(move || drop(runtime)).join().unwrap();
    }
}

async fn echo(incoming: Incoming) -> Option<()> {
    let (mut send, mut receive) = (incoming.writer.into_stream().ok()?, incoming.reader.into_stream().ok()?);
    send.write_all(&receive.read_to_end(usize::MAX).await.ok()?).await.ok()
}

/// Sends bytes and expects them back.
pub async fn exchange(connection: &Connection, len: usize) {
    let bytes: Vec<u8> = (0..=250).cycle().take(len).collect();
    let (mut send, mut receive) = soon(connection.open_bi()).await.unwrap();
    soon(send.write_all(&bytes)).await.unwrap();
    send.finish().unwrap();
    assert!(soon(receive.read_to_end(len)).await.unwrap() == bytes);
}
