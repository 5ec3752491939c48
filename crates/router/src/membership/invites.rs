//! Adds and removes peers at run time, without a change of the configuration.
//!
//! `rhio invite` creates a single-use token at the inviter. `rhio join` presents it from another node, and each then
//! stores the other in its [roster](crate::roster).

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use rhio_api::{CommandError, ErrorKind};
use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::settings::router::{Node, Settings, check_name};
use rhio_nats::state::StateError;
use rhio_net::endpoint::NetworkError;
use rhio_net::links::{Inviter, JoinError};
use rhio_net::protocol::join::{Proof, Verdict};
use rhio_net::protocol::token::Token;
use rhio_replication::context::Context;
use rhio_replication::runtime::clock::now_millis;
use tokio::sync::Mutex;
use tracing::{info, warn};

use super::second_peer::Peers;
use super::store::RosterStore;
use crate::reconcile::Reconciler;
use crate::reply::Reply;
use crate::roster::{Removed, Roster};

const DEFAULT_TTL: Duration = Duration::from_secs(15 * 60);
const MAX_TTL: Duration = Duration::from_secs(7 * 86_400);
/// Beyond this size, invites and joins are refused. Even with the peers of all open invites, the roster then stays
/// below the 64 KiB limit of a state record.
const MAX_ROSTER_BYTES: usize = 48 * 1024;

pub struct Membership {
    pub store: RosterStore,
    cx: Arc<Context>,
    reconciler: Arc<Reconciler>,
    /// A checksum of the `network_id`.
    network: u64,
    addresses: Vec<NodeEndpoint>,
    /// One join at a time, so that two cannot spend their tokens on one name.
    joining: Mutex<()>,
}

fn check_peer_name(name: &str) -> Result<(), CommandError> {
    check_name(name).map_err(|problem| CommandError::invalid(format!("the peer name {problem}")))
}

fn state_error(error: StateError) -> CommandError {
    CommandError::unavailable(format!("failed to access the joined peers: {error}; try again"))
}

fn check_size(roster: &Roster) -> Result<(), CommandError> {
    if serde_json::to_vec(roster).is_ok_and(|json| json.len() <= MAX_ROSTER_BYTES) {
        return Ok(());
    }
    Err(CommandError::conflict("too many joined peers; remove one, or list the new peer in 'nodes'"))
}

impl Membership {
    pub fn new(cx: Arc<Context>, reconciler: Arc<Reconciler>, settings: &Settings, blobs_dir: &Path) -> Self {
        Self {
            store: RosterStore::new(Arc::clone(&cx.state), cx.key.clone(), Arc::clone(&reconciler), blobs_dir),
            cx,
            reconciler,
            network: Token::network_check(&settings.network_id),
            addresses: settings.addresses.clone(),
            joining: Mutex::default(),
        }
    }

    async fn update<T>(
        &self,
        change: impl FnOnce(&mut Roster, &[Node]) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        self.store.update(change).await.map_err(state_error)?
    }

    /// Applies a change that adds a peer or an invite. The roster must not be stored if it fails.
    fn add<T>(
        &self,
        roster: &mut Roster,
        change: impl FnOnce(&mut Roster) -> Result<T, CommandError>,
    ) -> Result<T, CommandError> {
        let before = self.peers(roster);
        let outcome = change(roster)?;
        self.check_readers(&before, roster)?;
        check_size(roster).map(|()| outcome)
    }

    fn peers(&self, roster: &Roster) -> Peers {
        self.reconciler.with_configured(|configured| Peers::of(roster, configured, self.cx.me))
    }

    fn check_readers(&self, before: &Peers, changed: &Roster) -> Result<(), CommandError> {
        self.reconciler.with_configured(|configured| before.check(changed, configured, self.cx.me))
    }

    pub async fn invite(
        &self,
        name: &str,
        ttl: Option<Duration>,
        endpoints: Vec<NodeEndpoint>,
    ) -> Result<Reply, CommandError> {
        check_peer_name(name)?;
        let ttl = ttl.unwrap_or(DEFAULT_TTL);
        if !(Duration::from_secs(1)..=MAX_TTL).contains(&ttl) {
            return Err(CommandError::invalid("an invite's lifetime must be between 1 second and 7 days"));
        }
        let configured = self.addresses.iter().take(Token::MAX_ADDRESSES).cloned().collect();
        let endpoints = [endpoints, configured].into_iter().find(|endpoints| !endpoints.is_empty());
        if let Some(endpoint) = endpoints.iter().flatten().find(|endpoint| !endpoint.is_dialable()) {
            return Err(CommandError::invalid(format!(
                "a peer cannot dial {endpoint}; give this node's host name or IP address with --endpoint or in \
                 'network.addresses'"
            )));
        }
        let token = Token {
            inviter: self.cx.me,
            network: self.network,
            expires: now_millis() + ttl.as_millis() as u64,
            secret: Token::random_secret()
                .ok_or_else(|| CommandError::new(ErrorKind::Internal, "failed to generate a random secret"))?,
            endpoints: endpoints.unwrap_or_else(|| self.cx.links.own_endpoints()),
            relays: self.cx.links.relays().into_iter().take(Token::MAX_ADDRESSES).collect(),
        };
        let text =
            token.encode().map_err(|error| CommandError::invalid(format!("cannot create the token: {error}")))?;
        self.update(|roster, nodes| {
            self.add(roster, |roster| roster.invite(nodes, name, token.proof().digest(), token.expires))
        })
        .await?;
        info!(code = "peer_invited", peer_name = name, ttl_seconds = ttl.as_secs(), "created an invite");
        Ok(Reply::Invite { token: text, expires: UNIX_EPOCH + Duration::from_millis(token.expires) })
    }

    pub async fn join(&self, token: &str, name: &str) -> Result<Reply, CommandError> {
        check_peer_name(name)?;
        let token = Token::parse(token.trim()).map_err(|error| {
            CommandError::invalid(format!("invalid token: {error}; copy the whole output of `rhio invite`"))
        })?;
        let inviter = token.inviter;
        let digest = token.proof().digest();
        if inviter == self.cx.me {
            return Err(CommandError::invalid("this node issued the token; run `rhio join` at the other site"));
        }
        if token.network != self.network {
            return Err(CommandError::invalid(
                "the inviter has a different 'network_id'; set the same one on both nodes",
            ));
        }
        let add = |roster: &mut Roster, nodes: &[Node], endpoints: &[NodeEndpoint]| {
            self.add(roster, |roster| {
                roster.check_join(nodes, name, inviter, &digest)?;
                roster.join(name, inviter, digest.clone(), endpoints);
                Ok(())
            })
        };
        let _joining = self.joining.lock().await;
        // A dry run, so that the token is not spent on a join that this node would refuse.
        self.update(|roster, nodes| add(&mut roster.clone(), nodes, &token.endpoints)).await?;
        let (verdict, endpoints) = self.cx.links.join(&token).await.map_err(|error| self.join_error(&token, &error))?;
        check_verdict(verdict, &token)?;
        failpoint::hit("join-accepted");
        self.update(|roster, nodes| add(roster, nodes, &endpoints)).await?;
        info!(code = "peer_joined", peer = %inviter, peer_name = name, "linked with a peer by invite");
        Ok(Reply::Peer { name: name.to_owned(), public_key: inviter })
    }

    fn join_error(&self, token: &Token, error: &JoinError) -> CommandError {
        let reason = match error {
            JoinError::Stream(_) => format!("no reply from the inviter: {error}; repeat the join with the same token"),
            JoinError::Dial(_) if token.expires <= now_millis() => return expired(),
            JoinError::Dial(NetworkError::NoRelay(failure)) => {
                format!("cannot reach the inviter directly or through {failure}; {}", failure.kind.remedy())
            }
            JoinError::Dial(_) => {
                let addresses: Vec<_> = token.endpoints.iter().map(ToString::to_string).collect();
                let own = self.cx.links.relays();
                let relay = match token.relays.first() {
                    Some(relay) if !token.relays.iter().any(|relay| own.contains(relay)) => {
                        format!(", or add its relay {relay} to 'network.relays'")
                    }
                    _ => String::new(),
                };
                format!(
                    "cannot reach the inviter at {}: {error}; check that it is running and reachable over UDP{relay}",
                    addresses.join(", ")
                )
            }
        };
        CommandError::unavailable(reason)
    }

    pub async fn remove(&self, target: &str) -> Result<Reply, CommandError> {
        if target.parse::<PublicKey>().is_err() {
            check_peer_name(target)?;
        }
        let removed = self.update(|roster, nodes| roster.remove(nodes, target)).await?;
        if let Some(failure) = self.store.unsaved_revocations() {
            return Err(CommandError::unavailable(format!(
                "removed '{target}', but a power cut in the next minutes can undo that: {failure}; {}",
                failure.remedy()
            )));
        }
        let Removed::Peer { name, key } = removed else {
            info!(code = "peer_invite_revoked", peer_name = target, "revoked an invite");
            return Ok(Reply::Text(format!("revoked the invite for '{target}'")));
        };
        info!(code = "peer_removed", peer = %key, peer_name = name, "removed a joined peer");
        let remaining = if self.cx.links.configured_peers().contains(&key) {
            "; the configuration file still refers to its public key, and that access remains"
        } else {
            ""
        };
        Ok(Reply::Text(format!("removed peer '{name}' ({key}){remaining}")))
    }

    /// Copies the joined peers of a previous key. Never automatic: in a state stream, a node's previous key cannot be
    /// distinguished from another node that shares the stream.
    pub async fn inherit(&self, previous: PublicKey) -> Result<Reply, CommandError> {
        let stored = self.store.of_previous_key(previous).await.map_err(state_error)?;
        let stored =
            stored.map_err(|error| CommandError::conflict(format!("cannot inherit from {previous}: {error}")))?;
        let missing = || CommandError::not_found(format!("the state stream has no joined peers under key {previous}"));
        let from = stored.ok_or_else(missing)?;
        let inherit = |roster: &mut Roster, nodes: &[Node]| {
            self.add(roster, |roster| Ok(roster.inherit(nodes, self.cx.me, &from)))
        };
        let names = self.update(inherit).await?.join(", ");
        if names.is_empty() {
            return Ok(Reply::Text(format!("key {previous} has no further peers to inherit")));
        }
        info!(code = "peers_inherited", previous_key = %previous, names, "inherited the joined peers of a previous key");
        Ok(Reply::Text(format!("inherited peers: {names}")))
    }

    async fn admit(&self, peer: PublicKey, digest: &str) -> Result<String, Verdict> {
        // An unknown token causes no request to NATS.
        if peer == self.cx.me || !self.reconciler.with_roster(|roster| roster.has_invite(digest)) {
            return Err(Verdict::Invalid);
        }
        // The configuration may have changed since the invite.
        let redeem = |roster: &mut Roster, nodes: &[Node]| {
            let before = self.peers(roster);
            let name = roster.redeem(nodes, peer, digest)?;
            self.check_readers(&before, roster).map(|()| name).map_err(|error| {
                warn!(code = "peer_join_needs_allow", peer = %peer, reason = error.reason, "refused a join request");
                Verdict::Unavailable
            })
        };
        self.store.update(redeem).await.unwrap_or_else(|error| {
            warn!(code = "peer_join_failed", peer = %peer, %error, "failed to store a joining peer; repeat `rhio join`");
            Err(Verdict::Unavailable)
        })
    }
}

impl Inviter for Membership {
    fn has_open_invite(&self) -> bool {
        self.reconciler.with_roster(|roster| roster.has_open_invite(now_millis()))
    }

    /// Serves a peer's `rhio join`. `proof` shows that it has a token, and its digest identifies the invite.
    fn redeem(&self, peer: PublicKey, proof: Proof) -> BoxFuture<'_, Verdict> {
        Box::pin(async move {
            let verdict = match self.admit(peer, &proof.digest()).await {
                Ok(name) => {
                    failpoint::hit("join-stored");
                    info!(code = "peer_joined", peer = %peer, peer_name = name, "linked with a peer by invite");
                    return Verdict::Accepted;
                }
                Err(verdict) => verdict,
            };
            let reason = match verdict {
                Verdict::Invalid => "the token is used, expired, revoked or altered",
                Verdict::Conflict => "its name or key belongs to another peer",
                Verdict::Accepted | Verdict::Unavailable => return verdict,
            };
            if self.cx.log_throttle.should_log(peer, "join") {
                warn!(code = "peer_join_refused", peer = %peer, reason, "refused a join request; if you expected it, run `rhio invite` again");
            }
            verdict
        })
    }
}

fn expired() -> CommandError {
    CommandError::new(ErrorKind::Forbidden, "the token has expired; create a new one with `rhio invite`")
}

fn check_verdict(verdict: Verdict, token: &Token) -> Result<(), CommandError> {
    let (kind, reason) = match verdict {
        Verdict::Accepted => return Ok(()),
        // The inviter's clock decides. This node's only picks the message.
        Verdict::Invalid if token.expires <= now_millis() => return Err(expired()),
        Verdict::Invalid => (
            ErrorKind::Forbidden,
            "the inviter refused the token: it is used, expired, revoked or altered; create a new one with `rhio invite`",
        ),
        Verdict::Conflict => (
            ErrorKind::Conflict,
            "the inviter knows this node by another name, or the invite's name is taken; see `rhio peers` there",
        ),
        Verdict::Unavailable => {
            (ErrorKind::Unavailable, "the inviter cannot accept a join now; check its log, and repeat the join")
        }
    };
    Err(CommandError::new(kind, reason))
}
