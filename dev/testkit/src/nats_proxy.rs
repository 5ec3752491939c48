//! A proxy that parses the NATS client protocol, to inject a fault at one chosen message.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;

/// What happens to a published message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishFault {
    /// It is lost and later ones arrive, as during a leader election.
    Drop,
    /// It is lost, and a message without headers or reply subject takes its sequence, like another client's.
    Replace,
    /// It is lost, with everything that follows on its connection.
    Blackhole,
    /// Its connection stalls just before it, until [`NatsProxy::release`].
    Hold,
}

/// What happens to a JetStream publish acknowledgement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AckFault {
    /// It is lost and later ones arrive.
    Drop,
    /// Its connection closes just before it.
    Disconnect,
}

/// A port on 127.0.0.1 in front of a NATS server without TLS. Each fault fires once, so a retry succeeds.
#[derive(Debug)]
pub struct NatsProxy {
    port: u16,
    shared: Arc<Shared>,
    /// Aborted on drop.
    _tasks: JoinSet<()>,
}

/// Which message a fault hits.
#[derive(Debug)]
enum Selector {
    Payload(Bytes),
    SubjectContaining(&'static str),
}

impl Selector {
    fn matches(&self, frame: &Frame) -> bool {
        match self {
            Self::Payload(payload) => payload[..] == frame.payload[..],
            Self::SubjectContaining(part) => {
                !frame.payload.is_empty() && String::from_utf8_lossy(frame.subject()).contains(part)
            }
        }
    }
}

#[derive(Debug, Default)]
struct Shared {
    publish_fault: Mutex<Option<(Selector, PublishFault)>>,
    ack_fault: Mutex<Option<(String, u64, AckFault)>>,
    release: Notify,
    connections: AtomicUsize,
    delivered_bytes: AtomicU64,
}

impl NatsProxy {
    /// A proxy for the server at `127.0.0.1:<target>`.
    pub async fn to(target: u16) -> Self {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.expect("a free port");
        let port = listener.local_addr().expect("a bound socket has an address").port();
        let (shared, mut tasks) = (Arc::new(Shared::default()), JoinSet::new());
        tasks.spawn(serve(listener, target, Arc::clone(&shared)));
        Self { port, shared, _tasks: tasks }
    }

    /// `127.0.0.1:<port>`.
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Arms a fault for the next published message with this payload.
    pub fn on_publish(&self, payload: Bytes, fault: PublishFault) {
        *self.shared.publish_fault.lock() = Some((Selector::Payload(payload), fault));
    }

    /// Arms a fault for the next published message whose subject contains `part`.
    pub fn on_subject(&self, part: &'static str, fault: PublishFault) {
        *self.shared.publish_fault.lock() = Some((Selector::SubjectContaining(part), fault));
    }

    /// Arms a fault for the stream's next acknowledgement of `sequence` or later.
    pub fn on_ack(&self, stream: &str, sequence: u64, fault: AckFault) {
        *self.shared.ack_fault.lock() = Some((stream.to_owned(), sequence, fault));
    }

    /// Whether a fault has yet to fire.
    pub fn is_armed(&self) -> bool {
        self.shared.publish_fault.lock().is_some() || self.shared.ack_fault.lock().is_some()
    }

    /// Ends a [`PublishFault::Hold`].
    pub fn release(&self) {
        self.shared.release.notify_one();
    }

    /// Open connections. That of a dead client counts until the server has read all of its data.
    pub fn connections(&self) -> usize {
        self.shared.connections.load(Ordering::SeqCst)
    }

    /// How many bytes the server has sent to all clients.
    pub fn delivered_bytes(&self) -> u64 {
        self.shared.delivered_bytes.load(Ordering::SeqCst)
    }
}

impl Shared {
    fn take_publish_fault(&self, frame: &Frame) -> Option<PublishFault> {
        self.publish_fault.lock().take_if(|(wanted, _)| wanted.matches(frame)).map(|(_, fault)| fault)
    }

    fn take_ack_fault(&self, payload: &[u8]) -> Option<AckFault> {
        let ack: Value = serde_json::from_slice(payload).ok()?;
        let (stream, sequence) = (ack["stream"].as_str()?, ack["seq"].as_u64()?);
        let armed = self.ack_fault.lock().take_if(|(wanted, from, _)| wanted.as_str() == stream && *from <= sequence);
        armed.map(|(.., fault)| fault)
    }
}

async fn serve(listener: TcpListener, target: u16, shared: Arc<Shared>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else { continue };
        while connections.try_join_next().is_some() {}
        let shared = Arc::clone(&shared);
        shared.connections.fetch_add(1, Ordering::SeqCst);
        connections.spawn(async move {
            let _ = forward(client, target, &shared).await;
            shared.connections.fetch_sub(1, Ordering::SeqCst);
        });
    }
}

/// Forwards in both directions until the server closes the connection, or a fault does.
async fn forward(client: TcpStream, target: u16, shared: &Shared) -> io::Result<()> {
    let server = TcpStream::connect((Ipv4Addr::LOCALHOST, target)).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let ((from_client, to_client), (from_server, to_server)) = (client.into_split(), server.into_split());
    let mut replies = std::pin::pin!(forward_replies(from_server, to_client, shared));
    tokio::select! {
        result = &mut replies => result,
        // Dropping `to_server` half-closes the connection.
        _ = forward_requests(from_client, to_server, shared) => replies.await,
    }
}

async fn forward_requests(client: OwnedReadHalf, mut server: OwnedWriteHalf, shared: &Shared) -> io::Result<()> {
    let mut client = BufReader::new(client);
    loop {
        let frame = Frame::read(&mut client).await?;
        match shared.take_publish_fault(&frame) {
            Some(PublishFault::Drop) => continue,
            Some(PublishFault::Replace) => {
                server.write_all(&[b"PUB ", frame.subject(), b" 7\r\nforeign\r\n"].concat()).await?;
                continue;
            }
            Some(PublishFault::Blackhole) => break,
            Some(PublishFault::Hold) => shared.release.notified().await,
            None => {}
        }
        server.write_all(&frame.bytes).await?;
    }
    tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
}

async fn forward_replies(server: OwnedReadHalf, mut client: OwnedWriteHalf, shared: &Shared) -> io::Result<()> {
    let mut server = BufReader::new(server);
    loop {
        let frame = Frame::read(&mut server).await?;
        match shared.take_ack_fault(&frame.payload) {
            Some(AckFault::Drop) => continue,
            Some(AckFault::Disconnect) => return Ok(()),
            None => {}
        }
        shared.delivered_bytes.fetch_add(frame.bytes.len() as u64, Ordering::SeqCst);
        // The server may still be reading what a dead client has sent.
        let _ = client.write_all(&frame.bytes).await;
    }
}

/// A control line, with its message if it has one.
struct Frame {
    bytes: Bytes,
    /// The message without its headers.
    payload: Bytes,
}

impl Frame {
    fn subject(&self) -> &[u8] {
        self.bytes.split(|byte| *byte == b' ').nth(1).unwrap_or_default()
    }

    async fn read(from: &mut BufReader<OwnedReadHalf>) -> io::Result<Self> {
        let mut bytes = Vec::new();
        from.read_until(b'\n', &mut bytes).await?;
        if !bytes.ends_with(b"\n") {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let Some((headers, total)) = message_lengths(&bytes) else {
            return Ok(Self { bytes: bytes.into(), payload: Bytes::new() });
        };
        let start = bytes.len();
        bytes.resize(start + total + "\r\n".len(), 0);
        from.read_exact(&mut bytes[start..]).await?;
        let bytes = Bytes::from(bytes);
        Ok(Self { payload: bytes.slice(start + headers..start + total), bytes })
    }
}

/// The header length and the total length of the message that a control line announces.
fn message_lengths(line: &[u8]) -> Option<(usize, usize)> {
    let line = String::from_utf8_lossy(line);
    let fields: Vec<&str> = line.split_ascii_whitespace().collect();
    match fields[..] {
        ["PUB" | "MSG", .., total] => Some((0, total.parse().ok()?)),
        ["HPUB" | "HMSG", .., headers, total] => Some((headers.parse().ok()?, total.parse().ok()?)),
        _ => None,
    }
}
