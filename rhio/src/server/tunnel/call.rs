//! The caller's end of the tunnel, which carries one HTTP request from a standby or the CLI to the leader over NATS. It probes
//! until the leader replies with a ticket against replays, and opens a link with it: a byte stream over two subjects.

use std::future::{pending, ready};
use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, header};
use futures_util::StreamExt;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use p2panda_core::SigningKey;
use rhio_nats::client::{Client, Subscription};
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::flow::LinkError;
use super::link::{Link, Outbound, pipe};
use super::tickets::Ticket;
use super::wire::{Cipher, Message, leader_subject, reply_subject};
use crate::error_chain::root_cause;
use crate::server::access::Access;
use crate::server::class::Class;

const PROBE_INTERVAL: Duration = Duration::from_millis(100);

/// Whether the called instance still leads.
pub type IsLeader = Arc<dyn Fn() -> bool + Send + Sync>;

/// One attempt to reach the leader.
pub struct Call<'a> {
    pub client: &'a Client,
    pub key: &'a SigningKey,
    /// The leader's instance id; `None` accepts whichever instance leads.
    pub leader: Option<&'a str>,
    /// Ends the wait for a former leader early.
    pub is_leader: IsLeader,
    pub reach_by: Instant,
}

/// The subjects of one request.
pub struct Connection {
    outbound: Outbound,
    from: String,
    replies: Subscription,
    is_leader: IsLeader,
}

impl Call<'_> {
    /// Whether the leader responds.
    pub async fn probe(&self) -> bool {
        matches!(timeout_at(self.reach_by, self.reach()).await, Ok(Some(_)))
    }

    /// Opens a connection for one request. `None` if the leader is unreachable or busy.
    pub async fn connect(&self, access: Access, class: Class) -> Option<Connection> {
        let (mut connection, ticket) = timeout_at(self.reach_by, self.reach()).await.ok()??;
        let open = async {
            connection.outbound.send(Message::Open { ticket, access, class }, &[]).await.ok()?;
            while (self.is_leader)() {
                match connection.next().await {
                    Some(Message::Accepted) => return Some(()),
                    Some(Message::Refused) => break,
                    _ => {}
                }
            }
            None
        };
        timeout_at(self.reach_by, open).await.ok()??;
        Some(connection)
    }

    async fn reach(&self) -> Option<(Connection, Ticket)> {
        let id = fastrand::u128(..);
        let prefix = self.client.inbox_prefix();
        let subject = leader_subject(prefix, self.key);
        let from = reply_subject(prefix, id);
        let replies = self.client.subscribe(&from).await.ok()?;
        let outbound = Outbound { client: self.client.clone(), cipher: Arc::new(Cipher::new(self.key)), subject, id };
        let mut connection = Connection { outbound, from, replies, is_leader: Arc::clone(&self.is_leader) };
        while (self.is_leader)() {
            let probe = Message::Probe { replica: self.leader.map(str::to_owned) };
            connection.outbound.send(probe, &[]).await.ok()?;
            if let Some(Message::Ticket(ticket)) = connection.next().await {
                return Some((connection, ticket));
            }
        }
        None
    }
}

impl Connection {
    /// The next authentic reply; `None` after the probe interval.
    async fn next(&mut self) -> Option<Message> {
        let next = async {
            while let Some(reply) = self.replies.next().await {
                if let Some(((_, message), _)) = self.outbound.cipher.open::<(u128, _)>(&self.from, &reply.payload) {
                    return message;
                }
            }
            pending().await
        };
        timeout(PROBE_INTERVAL, next).await.ok()
    }

    /// Sends the request and returns once the response's head is there. Both bodies stream. Dropping the future or the
    /// response's body cancels the request. After an error, the request may have run.
    pub async fn send(self, mut request: Request<Body>) -> io::Result<Response<Body>> {
        let Self { outbound, from, replies, is_leader } = self;
        let (local, mut remote) = pipe();
        let (mut sender, http) =
            hyper::client::conn::http1::handshake(TokioIo::new(local)).await.map_err(io::Error::other)?;
        let cancel = CancellationToken::new();
        let broken = Arc::new(OnceLock::<LinkError>::new());
        let guard = cancel.clone().drop_guard();
        let explain = {
            let broken = Arc::clone(&broken);
            move |error: hyper::Error| {
                let reason = broken.get().map_or_else(|| root_cause(&error), ToString::to_string);
                io::Error::other(format!("the request over NATS failed: {reason}"))
            }
        };
        tokio::spawn(async move {
            let cipher = Arc::clone(&outbound.cipher);
            let frames = replies.filter_map(move |reply| {
                ready(match cipher.open::<(u128, _)>(&from, &reply.payload) {
                    Some(((_, Message::Frame(frame)), data)) => Some((frame, data)),
                    _ => None,
                })
            });
            let mut link = Link::new(outbound);
            let copy = async {
                if let Err(error) = link.run(&mut remote, frames, &*is_leader).await {
                    let _ = broken.set(error);
                }
                // The pipe stays open: a failed write of the request's body would discard an early response.
                let _ = remote.shutdown().await;
                pending().await
            };
            tokio::select! {
                _ = http => {}
                () = copy => {}
                () = cancel.cancelled() => {}
            }
            link.reset().await;
        });
        request.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        let mut response = sender.send_request(request).await.map_err(&explain)?;
        for hop_by_hop in [header::CONNECTION, header::TRANSFER_ENCODING] {
            response.headers_mut().remove(hop_by_hop);
        }
        Ok(response.map(|body| {
            Body::new(body.map_err(move |error| {
                let _cancels_on_drop = &guard;
                explain(error)
            }))
        }))
    }
}
