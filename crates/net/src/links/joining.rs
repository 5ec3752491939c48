//! Both sides of a join, in which a new node becomes a peer by redeeming a single-use invite token. The joiner opens a
//! connection of its own and sends one [`Proof`], a hash of the token. The inviter responds with a [`Verdict`].
//!
//! While an invite is open, an unknown node gets a short time to send that request. Its connection is never registered,
//! keeps the small initial receive window, and is sent nothing but the verdict.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, FusedFuture as _};
use rhio_core::id::PublicKey;
use rhio_core::peers::record::is_usable;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::wire::CloseCode;
use thiserror::Error;
use tokio::time::timeout;
use tracing::debug;

use super::{Incoming, Links};
use crate::connection::{CloseReason, Connection};
use crate::endpoint::{JoinEndpoint, NetworkError};
use crate::protocol::join::{MAX_FRAME_LEN, Proof, Verdict};
use crate::protocol::sponsorship::{Invited, Pass};
use crate::protocol::token::Token;
use crate::relay::failure::RelayFailure;
use crate::stream::{self, FrameReader, FrameWriter, StreamError};

/// The maximum number of unknown nodes whose join request is awaited at once.
pub(super) const MAX_PENDING_JOINS: usize = 32;
/// How long a request may take to arrive. A dialling node assumes that it is admitted after 5 s without a close, so a
/// refusal must come sooner.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
const REPLY_TIMEOUT: Duration = Duration::from_secs(8);
/// Covers the claim at a relay, and the dial.
const INVITED_DIAL_TIMEOUT: Duration = Duration::from_secs(18);
/// How long the joiner may take to read the verdict and close the connection.
const LINGER: Duration = Duration::from_secs(2);

pub trait Inviter: Send + Sync {
    /// Whether an unused invite is valid now.
    fn has_open_invite(&self) -> bool;
    /// Redeems a token for this peer. It may be dropped at any point.
    fn redeem(&self, peer: PublicKey, proof: Proof) -> BoxFuture<'_, Verdict>;
}

/// Why a join has no verdict.
#[derive(Debug, Error)]
pub enum JoinError {
    #[error(transparent)]
    Dial(#[from] NetworkError),
    /// The inviter may have accepted.
    #[error(transparent)]
    Stream(#[from] StreamError),
}

impl Links {
    pub fn set_inviter(&self, inviter: Weak<dyn Inviter>) {
        let _ = self.inner.inviter.set(inviter);
    }

    /// This node's addresses for a new token, with loopback last.
    pub fn own_endpoints(&self) -> Vec<NodeEndpoint> {
        let others = self.own_addresses().into_iter().filter(|own| is_usable(own) && !own.ip().is_loopback());
        let loopback = self.sockets().into_iter().find_map(|socket| match socket.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Some(SocketAddr::from((Ipv4Addr::LOCALHOST, socket.port()))),
            ip => ip.is_loopback().then_some(socket),
        });
        others.take(Token::MAX_ADDRESSES - 1).chain(loopback).map(NodeEndpoint::from).collect()
    }

    pub fn relays(&self) -> Vec<String> {
        self.inner.network.relays()
    }

    /// Why each relay fails, while this node is connected to none.
    pub fn relay_failures(&self) -> Vec<RelayFailure> {
        self.inner.network.relay_failures()
    }

    /// Presents a token to its inviter, within 26 s. Returns the verdict, and the endpoints that are worth dialling
    /// later.
    pub async fn join(&self, token: &Token) -> Result<(Verdict, Vec<NodeEndpoint>), JoinError> {
        let own: Vec<IpAddr> = self.own_addresses().iter().map(SocketAddr::ip).collect();
        let is_local = |ip: IpAddr| ip.is_loopback() || own.contains(&ip);
        // Two hosts may have the same loopback or bridge address and port. Dialling such an address would reach this
        // node itself, which has the wrong key.
        let mut endpoints = token.endpoints.clone();
        endpoints.retain(|at| !at.host.parse().is_ok_and(|ip| self.inner.network.is_own(SocketAddr::new(ip, at.port))));

        let (connection, _endpoint) = self.dial_inviter(token, &endpoints).await?;
        let is_loopback = |at: &NodeEndpoint| at.host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_same_host = connection.remote_address().is_some_and(|remote| is_local(remote.ip()));
        if !is_same_host && !endpoints.iter().all(is_loopback) {
            endpoints.retain(|at| !is_loopback(at));
        }
        let reply =
            timeout(REPLY_TIMEOUT, request_join(&connection, token.proof())).await.unwrap_or(Err(StreamError::Timeout));
        let verdict = match (reply, connection.close_reason()) {
            // An inviter without an open invite refuses every unknown node.
            (Err(_), Some(CloseReason::ByPeer(CloseCode::Refused))) => Ok(Verdict::Invalid),
            (Err(_), Some(CloseReason::ByPeer(CloseCode::Unavailable))) => Ok(Verdict::Unavailable),
            (reply, _) => reply,
        };
        connection.close(CloseCode::Done);
        Ok((verdict?, endpoints))
    }

    /// Races an ordinary dial against one through a relay that admits this node only for its invite.
    async fn dial_inviter(
        &self,
        token: &Token,
        endpoints: &[NodeEndpoint],
    ) -> Result<(Connection, Option<JoinEndpoint>), NetworkError> {
        let network = &self.inner.network;
        let invited = network.dial_invited(token.inviter, Pass::of(&token.proof().digest()));
        let mut invited = pin!(timeout(INVITED_DIAL_TIMEOUT, Box::pin(invited)).map(|it| it.ok().flatten()).fuse());
        let error = tokio::select! {
            Some((connection, endpoint)) = &mut invited => return Ok((connection, Some(endpoint))),
            dialled = network.dial(token.inviter, endpoints) => match dialled {
                Ok(connection) => return Ok((connection, None)),
                Err(error) => error,
            },
        };
        let dialled = if invited.is_terminated() { None } else { invited.await };
        dialled.map(|(connection, endpoint)| (connection, Some(endpoint))).ok_or(error)
    }

    /// Sets the nodes that a relay should admit on this node's word.
    pub fn set_invited(&self, invited: Invited) {
        self.inner.network.set_invited(invited);
    }

    /// Serves a stream whose [`Incoming::extension_kind`] is a join request.
    pub async fn serve_join(&self, mut incoming: Incoming) -> Result<(), StreamError> {
        let proof = timeout(REQUEST_TIMEOUT, read_proof(&mut incoming)).await.map_err(|_| StreamError::Timeout)??;
        self.respond(incoming, proof).await
    }

    async fn respond(&self, mut incoming: Incoming, proof: Proof) -> Result<(), StreamError> {
        let reply = async {
            let verdict = match self.inviter() {
                Some(inviter) => inviter.redeem(incoming.peer, proof).await,
                None => Verdict::Invalid,
            };
            incoming.writer.send_bytes(verdict.encode()).await
        };
        timeout(REPLY_TIMEOUT, reply).await.map_err(|_| StreamError::Timeout)?
    }

    fn inviter(&self) -> Option<Arc<dyn Inviter>> {
        self.inner.inviter.get()?.upgrade()
    }

    /// Refuses an unknown node, unless an invite is open and it asks to join.
    pub(super) fn refuse_or_await_join(&self, peer: PublicKey, connection: Connection) {
        if !self.inviter().is_some_and(|inviter| inviter.has_open_invite()) {
            return self.refuse_unknown(peer, &connection);
        }
        let Ok(slot) = Arc::clone(&self.inner.join_slots).try_acquire_owned() else {
            debug!(peer = %peer, "rejected a connection: too many unknown nodes are being screened");
            return connection.close(CloseCode::Unavailable);
        };
        let links = self.clone();
        self.inner.tasks.spawn(self.inner.stop.clone().run_until_cancelled_owned(async move {
            match timeout(REQUEST_TIMEOUT, first_request(peer, &connection)).await {
                Ok(Some((incoming, proof))) => {
                    if let Err(error) = links.respond(incoming, proof).await {
                        debug!(peer = %peer, %error, "failed to reply to a join request");
                    }
                    let _ = timeout(LINGER, connection.closed()).await;
                    connection.close(CloseCode::Done);
                }
                // It has joined or been listed in the meantime, and dials again.
                _ if links.admits(&links.inner.directory.read(), &peer) => connection.close(CloseCode::Unavailable),
                _ => links.refuse_unknown(peer, &connection),
            }
            drop(slot);
        }));
    }
}

async fn request_join(connection: &Connection, proof: Proof) -> Result<Verdict, StreamError> {
    let (mut writer, mut reader) = stream::open(connection).await?;
    writer.send_bytes(proof.encode()).await?;
    Ok(Verdict::decode(reader.next_raw(MAX_FRAME_LEN).await?)?)
}

async fn read_proof(incoming: &mut Incoming) -> Result<Proof, StreamError> {
    Ok(Proof::decode(incoming.reader.next_raw(MAX_FRAME_LEN).await?)?)
}

/// `None` unless the first stream of a connection holds a join request.
async fn first_request(peer: PublicKey, connection: &Connection) -> Option<(Incoming, Proof)> {
    let (send, recv) = connection.accept_bi().await.ok()?;
    let writer = FrameWriter::on(connection, send);
    let reader = FrameReader::on(connection, recv);
    let mut incoming = Incoming { peer, writer, reader, connection: connection.clone() };
    let proof = read_proof(&mut incoming).await.ok()?;
    Some((incoming, proof))
}
