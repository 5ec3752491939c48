//! A TCP proxy that counts bytes and requests.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const BUFFER: usize = 64 * 1024;

/// The counters of one direction.
#[derive(Debug, Default)]
struct Count {
    bytes: AtomicU64,
    requests: AtomicU64,
}

/// A counting proxy for one server. It stops on drop.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    to_server: Arc<Count>,
    sent_by_server: Arc<Count>,
    _task: JoinSet<()>,
}

impl Proxy {
    /// A proxy to a server at `http://127.0.0.1:<port>`.
    pub async fn to(endpoint: &str) -> anyhow::Result<Self> {
        let target: SocketAddr = endpoint.trim_start_matches("http://").parse().context("the address of a server")?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.context("cannot bind a TCP port")?;
        let address = listener.local_addr()?;
        let (to_server, sent_by_server) = <(Arc<Count>, Arc<Count>)>::default();
        let mut task = JoinSet::new();
        task.spawn(serve(listener, target, Arc::clone(&to_server), Arc::clone(&sent_by_server)));
        Ok(Self { address, to_server, sent_by_server, _task: task })
    }

    /// `http://127.0.0.1:<port>`.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Bytes that went to the server.
    pub fn to_server(&self) -> u64 {
        self.to_server.bytes.load(Ordering::Relaxed)
    }

    /// HTTP requests that went there.
    pub fn requests(&self) -> u64 {
        self.to_server.requests.load(Ordering::Relaxed)
    }

    /// Bytes that came from the server.
    pub fn sent_by_server(&self) -> u64 {
        self.sent_by_server.bytes.load(Ordering::Relaxed)
    }
}

async fn serve(listener: TcpListener, target: SocketAddr, to_server: Arc<Count>, sent_by_server: Arc<Count>) {
    let mut copies = JoinSet::new();
    loop {
        let Ok((caller, _)) = listener.accept().await else { continue };
        let Ok(server) = TcpStream::connect(target).await else { continue };
        let _ = (caller.set_nodelay(true), server.set_nodelay(true));
        let ((caller_in, caller_out), (server_in, server_out)) = (caller.into_split(), server.into_split());
        copies.spawn(copy(caller_in, server_out, Arc::clone(&to_server)));
        copies.spawn(copy(server_in, caller_out, Arc::clone(&sent_by_server)));
        while copies.try_join_next().is_some() {}
    }
}

/// Copies until either side closes.
async fn copy(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, count: Arc<Count>) {
    let mut buffer = vec![0; BUFFER];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        count.bytes.fetch_add(read as u64, Ordering::Relaxed);
        // Requests are not pipelined, so each starts at the beginning of a read.
        let begins = |method: &str| buffer[..read].starts_with(method.as_bytes());
        let is_request = ["GET /", "HEAD /", "PUT /", "POST /", "DELETE /"].into_iter().any(begins);
        count.requests.fetch_add(is_request.into(), Ordering::Relaxed);
        if to.write_all(&buffer[..read]).await.is_err() {
            break;
        }
    }
    let _ = to.shutdown().await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn both_directions_are_counted() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let proxy = Proxy::to(&endpoint).await.expect("a proxy");
        let server = async {
            let (mut stream, _) = listener.accept().await.expect("a caller");
            let mut asked = [0; 5];
            stream.read_exact(&mut asked).await.expect("a question");
            stream.write_all(b"and an answer").await.expect("answered");
        };
        let caller = async {
            let mut stream = TcpStream::connect(proxy.address).await.expect("connected");
            stream.write_all(b"hello").await.expect("asked");
            let mut answer = Vec::new();
            stream.read_to_end(&mut answer).await.expect("an answer");
            answer
        };
        let ((), answer) = tokio::join!(server, caller);
        assert_eq!((answer.as_slice(), proxy.to_server(), proxy.sent_by_server()), (&b"and an answer"[..], 5, 13));
    }
}
