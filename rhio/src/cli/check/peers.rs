//! Checks the peers: from a running daemon's status, or else by dialling them.

use std::collections::BTreeSet;
use std::time::Duration;

use rhio_api::model::{Check, CheckState, NodeStatus, Peer, Side};
use rhio_config::{Config, NodeEndpoint, PeerRef};
use rhio_core::id::PublicKey;
use rhio_core::settings::patterns::{is_pattern, matches};
use rhio_core::wire::CloseCode;
use rhio_net::connection::{CloseReason, Connection};
use rhio_net::endpoint::NetworkError;
use rhio_net::protocol::{Capabilities, OUTDATED_PEER};
use rhio_net::stream::close;
use rhio_router::ErrorCode;
use tokio::time::{Instant, timeout};

use super::environment::Environment;
use super::nats::NO_NATS;
use super::{CheckResult, Item, Plan, relays};
use crate::cli::render::numbers::round_trip;
use crate::status::health::is_reached_via_replica;

const DIAL_TIMEOUT: Duration = Duration::from_secs(5);
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(11);
/// A peer that refuses this node closes the connection at once. If it stays open for this long, or for three round
/// trips, the peer has accepted it.
const REFUSAL_WINDOW: Duration = Duration::from_millis(700);

/// A peer whose public key the configuration gives.
struct Known {
    key: PublicKey,
    endpoints: Vec<NodeEndpoint>,
    /// This node subscribes to it, and therefore dials it.
    author: bool,
}

pub(super) fn plan(plan: &mut Plan, env: &Environment) {
    let config = &env.config;
    for known in known(config, env.me()) {
        let item = item(&known.key.to_string(), &config.title(&PeerRef::Key(known.key)));
        plan.add(item, |env| async move { check(&env, &known).await });
    }
    for name in unlisted_names(config) {
        plan.add(item(&name, &name), |env| async move { check_joined(&env, &name).await });
    }
}

/// Joined peers that the configuration does not mention. Only a running daemon knows them.
pub(super) async fn joined(env: &Environment) -> Vec<(Item, CheckResult)> {
    let Some(status) = env.daemon().await else { return Vec::new() };
    let keys: BTreeSet<_> = known(&env.config, env.me()).iter().map(|known| known.key.to_string()).collect();
    let names = unlisted_names(&env.config);
    let is_covered =
        |peer: &Peer| keys.contains(&peer.public_key) || peer.name.as_ref().is_some_and(|name| names.contains(name));
    let result = |peer: &Peer| {
        let title = peer.name.as_ref().unwrap_or(&peer.public_key);
        (item(&peer.public_key, title), reported(env, status, peer, peer.wanted))
    };
    status.peers.iter().filter(|peer| peer.joined && !is_covered(peer)).map(result).collect()
}

/// The results of `rhio check --offline` for the names that `nodes` lacks.
pub(super) fn offline(config: &Config) -> impl Iterator<Item = (Item, CheckResult)> {
    unlisted_names(config).into_iter().map(move |name| {
        let checked = unverified(config, &name, "not in 'nodes'; it must be a joined peer, which is not checked");
        (item(&name, &name), checked)
    })
}

/// A name that `nodes` lacks, while the joined peers are unknown.
fn unverified(config: &Config, name: &str, detail: &str) -> CheckResult {
    let mut listed = config.nodes.iter().filter_map(|node| node.name.as_deref());
    match listed.find(|other| other.eq_ignore_ascii_case(name)) {
        Some(other) => CheckResult::warn(format!("{detail}; 'nodes' has '{other}'"), match_case(other)),
        None => CheckResult::warn(detail, link(name)),
    }
}

fn match_case(name: &str) -> String {
    format!("names are case-sensitive; write '{name}' in the configuration")
}

fn item(name: &str, title: &str) -> Item {
    Item { check: "node", name: name.to_owned(), label: format!("node {title}") }
}

fn link(name: &str) -> String {
    format!("to link it, add it to 'nodes', or run `rhio invite --name {name}` or `rhio join TOKEN --name {name}`")
}

/// The nodes that something is replicated from. A name may be a pattern.
fn authors(config: &Config, me: Option<PublicKey>) -> impl Iterator<Item = &PeerRef> {
    let voters = config.validation.iter().flat_map(|validation| &validation.voters);
    let members = config.collections.iter().flat_map(|entry| &entry.members).chain(voters);
    let subjects =
        config.subscribe.nats_subjects.iter().chain(&config.subscribe.subject_patterns).map(|entry| &entry.author);
    let buckets =
        config.subscribe.s3_buckets.iter().chain(&config.subscribe.bucket_patterns).map(|entry| &entry.author);
    let streams = config.subscribe.streams.iter().map(|entry| &entry.author);
    subjects.chain(buckets).chain(streams).chain(members.filter(move |member| !config.is_own(member, me)))
}

fn is_author(config: &Config, me: Option<PublicKey>, name: &str) -> bool {
    authors(config, me).any(|author| matches!(author, PeerRef::Name(pattern) if matches(pattern, name)))
}

/// The entries of `nodes`, and the unlisted authors that are given by key.
fn known(config: &Config, me: Option<PublicKey>) -> Vec<Known> {
    let authors: BTreeSet<_> = authors(config, me).filter_map(|author| author.resolve(&config.nodes)).collect();
    let listed = config.nodes.iter().map(|node| Known {
        key: node.public_key,
        endpoints: node.endpoints.clone(),
        author: authors.contains(&node.public_key)
            || node.name.as_ref().is_some_and(|name| is_author(config, me, name)),
    });
    let missing = authors.iter().filter(|author| !config.nodes.iter().any(|node| node.public_key == **author));
    let missing = missing.map(|author| Known { key: *author, endpoints: Vec::new(), author: true });
    listed.chain(missing).collect()
}

/// The names in entries that `nodes` lacks.
fn unlisted_names(config: &Config) -> BTreeSet<String> {
    let subjects = config.publish.nats_subjects.iter().map(|entry| &entry.allow);
    let buckets = config.publish.s3_buckets.iter().chain(&config.publish.bucket_patterns).map(|entry| &entry.allow);
    let streams = config.publish.streams.iter().map(|entry| &entry.allow);
    let allowed = subjects.chain(buckets).chain(streams).flatten().flatten();
    let members = config
        .subscribe
        .s3_buckets
        .iter()
        .chain(&config.subscribe.bucket_patterns)
        .flat_map(|entry| entry.fetch.members());
    let members = members.filter(|peer| !config.is_own(peer, None));
    let unlisted =
        authors(config, None).chain(allowed).chain(members).filter(|peer| peer.resolve(&config.nodes).is_none());
    unlisted.map(ToString::to_string).filter(|name| !is_pattern(name)).collect()
}

/// A name that only a joined peer can have.
async fn check_joined(env: &Environment, name: &str) -> CheckResult {
    let Some(status) = env.daemon().await else {
        return unverified(&env.config, name, "not in 'nodes', and no daemon is running to tell whether it has joined");
    };
    if let Some(reason) = startup_blocker(status) {
        return CheckResult::skipped(reason);
    }
    let author = is_author(&env.config, env.me(), name);
    match status.peers.iter().find(|peer| peer.name.as_deref() == Some(name)) {
        Some(peer) => reported(env, status, peer, author),
        None => not_joined(status, name, author),
    }
}

/// A name that the running daemon does not know. Nothing is replicated from such an author, so only an open invite excuses it.
fn not_joined(status: &NodeStatus, name: &str, author: bool) -> CheckResult {
    let effect = if author { "its subscriptions wait" } else { "it can read nothing" };
    let detail = format!("not in 'nodes' and has not joined, so {effect}");
    let mut known = status.peers.iter().filter_map(|peer| peer.name.as_deref());
    if status.invites.iter().any(|invite| invite.name == name) {
        CheckResult::warn(format!("{detail}; its invite is open"), "run `rhio join` at the peer")
    } else if let Some(other) = known.find(|other| other.eq_ignore_ascii_case(name)) {
        CheckResult::fail(format!("{detail}; the daemon knows a peer '{other}'"), match_case(other))
    } else if author {
        CheckResult::fail(detail, format!("compare the name with `rhio peers`; {}", link(name)))
    } else {
        CheckResult::warn(detail, link(name))
    }
}

async fn check(env: &Environment, known: &Known) -> CheckResult {
    if env.me() == Some(known.key) {
        return CheckResult::warn("is this node itself", "list other nodes only; a node can't subscribe to itself");
    }
    if let Some(status) = env.daemon().await {
        return from_status(env, status, known);
    }
    let has_relays = !env.config.network.relays.is_empty();
    if known.endpoints.is_empty() && !(known.author && has_relays) {
        return not_dialled(env, known.author, known.endpoints.is_empty());
    }
    let ((mut addresses, unresolved), _) =
        tokio::join!(resolve(&known.endpoints), timeout(RESOLVE_TIMEOUT, relays::resolve(env)));
    if has_relays {
        addresses.push("a relay".to_owned());
    }
    if addresses.is_empty() {
        let detail = format!("cannot resolve any of its endpoints: {}", unresolved.join("; "));
        return CheckResult::fail(detail, "check 'endpoints' and DNS");
    }
    let addresses = addresses.join(", ");
    if env.me().is_none() {
        return CheckResult::warn(
            format!("at {addresses}; not dialled: this node has no usable private key"),
            "run `rhio keygen`, add the public key to the peer's 'nodes', and check again",
        );
    }
    let network = match env.network().await {
        Ok(network) => network,
        Err(reason) => return CheckResult::fail(format!("cannot connect: {reason}"), "see the private key check"),
    };
    let begun = Instant::now();
    let checked = match timeout(DIAL_TIMEOUT, network.dial(known.key, &known.endpoints)).await {
        Ok(Ok(connection)) => connected(env, &connection, &addresses, begun.elapsed()).await,
        Ok(Err(NetworkError::Timeout | NetworkError::NoRelay(_) | NetworkError::NotAtRelay)) | Err(_) => {
            match relays::outage(env).await {
                Some(failure) => CheckResult::fail(
                    format!("connection to {addresses} timed out, and no relay responds: {failure}"),
                    failure.kind.remedy(),
                ),
                None => timed_out(&addresses),
            }
        }
        Ok(Err(error)) => failed(env, &addresses, &error),
    };
    match checked.outcome {
        super::Outcome::Ok if !unresolved.is_empty() => CheckResult::warn(
            format!("{}; but some endpoints do not resolve: {}", checked.detail, unresolved.join("; ")),
            "check 'endpoints' and DNS",
        ),
        _ => checked,
    }
}

/// Why the running daemon has no peers yet: it connects to them only once NATS and the state stream work.
fn startup_blocker(status: &NodeStatus) -> Option<&'static str> {
    let lacks = |check: &Check| check.state != CheckState::Ok;
    match (status.peers.is_empty(), &status.health) {
        (true, health) if lacks(&health.nats) => Some(NO_NATS),
        (true, health) if lacks(&health.state) => Some("the daemon is still waiting for its state stream"),
        _ if status.lacks_leader() => Some("no leader is reachable"),
        _ => None,
    }
}

fn from_status(env: &Environment, status: &NodeStatus, known: &Known) -> CheckResult {
    if let Some(reason) = startup_blocker(status) {
        return CheckResult::skipped(reason);
    }
    let Some(peer) = status.peers.iter().find(|peer| peer.public_key == known.key.to_string()) else {
        return CheckResult::warn(
            "not in the running daemon's configuration",
            "the daemon reloads its file within seconds; check its log for config_reload_failed, or restart it",
        );
    };
    reported(env, status, peer, known.author)
}

/// A peer as the running daemon reports it.
fn reported(env: &Environment, status: &NodeStatus, peer: &Peer, author: bool) -> CheckResult {
    let mut checked = connection(env, status, peer, author);
    if peer.joined {
        checked.detail.insert_str(0, "joined; ");
    }
    checked
}

fn connection(env: &Environment, status: &NodeStatus, peer: &Peer, author: bool) -> CheckResult {
    let cause = peer.code.as_deref().and_then(ErrorCode::find);
    // A daemon that is yet to be upgraded still connects to such a peer.
    let capabilities = peer.capabilities.as_ref().map(|all| all.iter().map(String::as_str).collect::<Capabilities>());
    if cause == Some(ErrorCode::PeerTooOld) || capabilities.is_some_and(|all| all.is_outdated()) {
        return outdated();
    }
    if peer.connected {
        let way = if peer.direction == Some(Side::In) { "inbound" } else { "outbound" };
        let address = peer.remote_address.as_deref().unwrap_or("an unknown address");
        let trip = peer.round_trip_seconds.map(|s| format!(", RTT {}", round_trip(s))).unwrap_or_default();
        return CheckResult::ok(format!("the daemon is connected to {address} ({way}){trip}"));
    }
    let reason = peer.last_error.as_deref().unwrap_or("reason unknown");
    if let Some(cause @ (ErrorCode::RelayTls | ErrorCode::RelayProxy)) = cause
        && peer.wanted
        && (!peer.addresses.is_empty() || !is_reached_via_replica(peer, &status.subscriptions))
    {
        return CheckResult::fail(format!("the daemon is not connected: {reason}"), cause.remedy());
    }
    if peer.wanted && !peer.addresses.is_empty() {
        let me = &status.public_key;
        let remedy = match cause {
            Some(cause @ ErrorCode::PeerRefusesConnection) => format!("{}: {me}", cause.remedy()),
            _ => format!("check that the peer is running, its UDP port is open, and its 'nodes' lists {me}"),
        };
        return CheckResult::fail(format!("the daemon is not connected: {reason}"), remedy);
    }
    if is_reached_via_replica(peer, &status.subscriptions) {
        return CheckResult::ok("not connected; replicas serve its subscriptions");
    }
    if peer.wanted {
        return CheckResult::fail(
            "the daemon is not connected, and has no configured address for it",
            "check that the peer is running; add 'endpoints' to its entry in 'nodes', unless it dials this node",
        );
    }
    if peer.dialling {
        return dialling(peer, cause, &status.public_key);
    }
    not_dialled(env, author, peer.addresses.is_empty())
}

fn outdated() -> CheckResult {
    CheckResult::fail(OUTDATED_PEER, ErrorCode::PeerTooOld.remedy())
}

/// The result for a peer that the daemon dials although it has no subscription to it. A named one may depend on that.
fn dialling(peer: &Peer, cause: Option<ErrorCode>, me: &str) -> CheckResult {
    let reason = peer.last_error.as_deref().unwrap_or("no response yet");
    let detail = format!("not connected; the daemon keeps dialling it: {reason}");
    match cause {
        _ if peer.name.is_none() => CheckResult::ok(detail),
        Some(cause @ (ErrorCode::RelayTls | ErrorCode::RelayProxy)) => CheckResult::warn(detail, cause.remedy()),
        Some(cause @ ErrorCode::PeerRefusesConnection) => {
            CheckResult::warn(detail, format!("{}: {me}", cause.remedy()))
        }
        _ => {
            CheckResult::warn(detail, "check that the peer is running, its address resolves, and its UDP port is open")
        }
    }
}

/// The result for a peer that has to dial this node, or to be discovered.
fn not_dialled(env: &Environment, author: bool, lacks_address: bool) -> CheckResult {
    let network = &env.config.network;
    match (author, lacks_address) {
        (true, true) if network.discovery || network.mdns => CheckResult::warn(
            "publisher without 'endpoints', so it is not tested; its address must come from discovery or mDNS",
            "check again while the daemon is running",
        ),
        (true, _) => CheckResult::warn(
            "publisher without a configured address; nothing is replicated until it connects to this node",
            "add 'endpoints' to its entry in 'nodes', unless it subscribes to this node",
        ),
        (false, true) => CheckResult::ok("inbound only; it has no 'endpoints', so it is not dialled"),
        (false, false) => CheckResult::ok("not connected; this node has no subscription to it and does not dial it"),
    }
}

/// The resolved addresses, and the host names that did not resolve.
async fn resolve(endpoints: &[NodeEndpoint]) -> (Vec<String>, Vec<String>) {
    let lookups = endpoints.iter().map(|endpoint| async move {
        match timeout(RESOLVE_TIMEOUT, rhio_dial::lookup(&endpoint.host, endpoint.port)).await {
            Ok(Ok(found)) => Ok(found.iter().map(ToString::to_string).collect::<Vec<_>>()),
            Ok(Err(error)) => Err(format!("{endpoint}: {error}")),
            Err(_) => Err(format!("{endpoint}: DNS lookup timed out")),
        }
    });
    let mut addresses = Vec::new();
    let mut unresolved = Vec::new();
    for found in futures_util::future::join_all(lookups).await {
        match found {
            Ok(found) => addresses.extend(found),
            Err(reason) => unresolved.push(reason),
        }
    }
    (addresses, unresolved)
}

async fn connected(env: &Environment, connection: &Connection, addresses: &str, took: Duration) -> CheckResult {
    // Making the connection took at least one round trip.
    let window = REFUSAL_WINDOW.max(took * 3).min(DIAL_TIMEOUT);
    let (closed, _) =
        tokio::join!(timeout(window, connection.closed()), timeout(window, connection.receive_capabilities()));
    if connection.is_outdated() {
        close(connection, CloseCode::Done);
        return outdated();
    }
    let Ok(reason) = closed else {
        close(connection, CloseCode::Done);
        let took = round_trip(took.as_secs_f64());
        return CheckResult::ok(format!("reachable at {addresses} and accepts this node (connected in {took})"));
    };
    let CloseReason::ByPeer(code) = reason else {
        return CheckResult::fail(format!("at {addresses}: connection lost: {reason}"), "try again");
    };
    let me = env.me().map_or_else(|| "(no key yet)".to_owned(), |me| me.to_string());
    match code {
        CloseCode::Refused => CheckResult::fail(
            format!("reachable at {addresses}, but refuses this node"),
            format!("add this node's public key to the peer's 'nodes': {me}"),
        ),
        code => CheckResult::warn(
            format!("reachable at {addresses}, but closed the connection: {}", code.reason()),
            "try again",
        ),
    }
}

fn failed(env: &Environment, addresses: &str, error: &NetworkError) -> CheckResult {
    match error {
        NetworkError::Unresolved(reason) => {
            CheckResult::fail(format!("no address: {reason}"), "check 'endpoints' and DNS")
        }
        NetworkError::ProtocolMismatch => CheckResult::fail(
            format!("the endpoint at {addresses} does not belong to network '{}'", env.config.network_id),
            "use the same network_id and compatible rhio versions on both nodes",
        ),
        error => CheckResult::fail(
            format!("at {addresses}: {error}"),
            "check that the entry in 'nodes' has the peer's address and public key (`rhio id`)",
        ),
    }
}

fn timed_out(addresses: &str) -> CheckResult {
    CheckResult::fail(
        format!("connection to {addresses} timed out after {} s", DIAL_TIMEOUT.as_secs()),
        "check that the peer is running, that firewalls allow its UDP port, and that 'nodes' has its public key",
    )
}
