//! The roster: the peers that joined by invite, the open invites, and the rules for changing them. No IO.
//!
//! An invite is a single-use token, of which only a digest is kept. The node that created it is the inviter. Methods
//! take `configured`, the `nodes` list of the configuration file, which has precedence over the roster.

use rhio_api::{CommandError, ErrorKind};
use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;
use rhio_core::settings::router::Node;
use rhio_net::protocol::join::Verdict;
use rhio_net::protocol::sponsorship::{Invited, Pass};
use serde::{Deserialize, Serialize};

const MAX_OPEN_INVITES: usize = 64;

/// Stored as one JetStream message, so that using an invite and adding its peer are one atomic write.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Roster {
    /// Raised by each write, at least to the time in milliseconds, so that it also rises across a loss of the record. If the
    /// stored version is behind the one in memory, the record was lost, restored from a backup or replayed.
    pub version: u64,
    peers: Vec<Peer>,
    invites: Vec<Invite>,
    /// An entry has been without readers while the node had several peers. The last of them must not become its reader.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_allow: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Peer {
    name: String,
    public_key: PublicKey,
    /// Empty at the inviter.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    endpoints: Vec<(String, u16)>,
    /// At the joiner, the digest of the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    joined_with: Option<String>,
    /// A named entry of `nodes` has taken it over, so removing that entry removes the peer.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_adopted: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Invite {
    name: String,
    digest: String,
    /// Milliseconds since the Unix epoch.
    expires: u64,
    /// This node may repeat its join until the invite expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    used_by: Option<PublicKey>,
}

impl Peer {
    fn new(name: &str, public_key: PublicKey) -> Self {
        Self { name: name.to_owned(), public_key, endpoints: Vec::new(), joined_with: None, is_adopted: false }
    }

    fn is_named_in(&self, configured: &[Node]) -> bool {
        configured.iter().any(|node| node.public_key == self.public_key && node.name.is_some())
    }

    fn has_left(&self, configured: &[Node]) -> bool {
        self.is_adopted && !configured.iter().any(|node| node.public_key == self.public_key)
    }

    /// Whether `nodes` gives its name to another key.
    fn is_shadowed(&self, configured: &[Node]) -> bool {
        !self.is_named_in(configured) && configured.iter().any(|node| node.name.as_ref() == Some(&self.name))
    }
}

fn name_in_use(name: &str) -> CommandError {
    CommandError::conflict(format!(
        "the name '{name}' belongs to another peer; choose another name, or remove that peer first"
    ))
}

#[derive(Debug, PartialEq, Eq)]
pub enum Removed {
    Peer { name: String, key: PublicKey },
    Invite,
}

/// What lets a node in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Credential {
    /// A joined peer's key.
    Peer(PublicKey),
    /// An invite's digest.
    Invite(String),
}

impl Roster {
    pub fn credentials(&self) -> Vec<Credential> {
        let invites = self.invites.iter().map(|invite| Credential::Invite(invite.digest.clone()));
        self.peers.iter().map(|peer| Credential::Peer(peer.public_key)).chain(invites).collect()
    }

    pub fn revoke(&mut self, credential: &Credential) {
        match credential {
            Credential::Peer(key) => self.peers.retain(|peer| peer.public_key != *key),
            Credential::Invite(digest) => self.invites.retain(|invite| invite.digest != *digest),
        }
    }

    pub fn drop_expired_invites(&mut self, now: u64) {
        self.invites.retain(|invite| now < invite.expires);
    }

    /// The configured nodes, followed by the joined peers. The configuration wins where both describe a node.
    pub fn nodes(&self, configured: &[Node]) -> Vec<Node> {
        let mut nodes = configured.to_vec();
        for peer in self.peers.iter().filter(|peer| !peer.has_left(configured) && !peer.is_shadowed(configured)) {
            let endpoints = peer.endpoints.iter().map(|(host, port)| NodeEndpoint { host: host.clone(), port: *port });
            let name = Some(peer.name.clone());
            let endpoints = endpoints.collect();
            match nodes.iter_mut().find(|node| node.public_key == peer.public_key) {
                None => nodes.push(Node { name, public_key: peer.public_key, endpoints, max_rate: None }),
                Some(node) => {
                    node.name = node.name.take().or(name);
                    if node.endpoints.is_empty() {
                        node.endpoints = endpoints;
                    }
                }
            }
        }
        nodes
    }

    /// The joined peers that are ignored because `nodes` gives their name to another key.
    pub fn shadowed(&self, configured: &[Node]) -> Vec<(&str, PublicKey)> {
        let shadowed = self.peers.iter().filter(|peer| !peer.has_left(configured) && peer.is_shadowed(configured));
        shadowed.map(|peer| (peer.name.as_str(), peer.public_key)).collect()
    }

    /// Drops expired invites, and adopted peers that have left `nodes`. Marks the peers that `nodes` has adopted.
    pub fn prune(&mut self, configured: &[Node], now: u64) {
        self.peers.retain(|peer| !peer.has_left(configured));
        self.peers.iter_mut().for_each(|peer| peer.is_adopted |= peer.is_named_in(configured));
        self.drop_expired_invites(now);
        let is_peer = |key| self.peers.iter().any(|peer| peer.public_key == key);
        self.invites.retain(|invite| invite.used_by.is_none_or(is_peer));
    }

    /// The name and expiry of each invite that can still be used.
    pub fn open_invites(&self, now: u64) -> impl Iterator<Item = (&str, u64)> {
        let open = self.invites.iter().filter(move |invite| invite.used_by.is_none() && now < invite.expires);
        open.map(|invite| (invite.name.as_str(), invite.expires))
    }

    pub fn has_open_invite(&self, now: u64) -> bool {
        self.open_invites(now).next().is_some()
    }

    /// The peers that this node has invited, and its open invites.
    pub fn invited(&self, configured: &[Node], now: u64) -> Invited {
        let is_guest =
            |peer: &&Peer| peer.joined_with.is_none() && !peer.has_left(configured) && !peer.is_shadowed(configured);
        let open = self.invites.iter().filter(|invite| invite.used_by.is_none() && now < invite.expires);
        Invited {
            nodes: self.peers.iter().filter(is_guest).map(|peer| peer.public_key).collect(),
            passes: open.map(|invite| Pass::of(&invite.digest)).collect(),
        }
    }

    pub fn has_invite(&self, digest: &str) -> bool {
        self.invites.iter().any(|invite| invite.digest == digest)
    }

    /// Opens an invite. It replaces an unused one with the same name.
    pub fn invite(
        &mut self,
        configured: &[Node],
        name: &str,
        digest: String,
        expires: u64,
    ) -> Result<(), CommandError> {
        if self.nodes(configured).iter().any(|node| node.name.as_deref() == Some(name)) {
            return Err(name_in_use(name));
        }
        self.invites.retain(|invite| invite.name != name);
        if self.invites.iter().filter(|invite| invite.used_by.is_none()).count() >= MAX_OPEN_INVITES {
            let reason = format!(
                "{MAX_OPEN_INVITES} invites are open; wait until one is used or expires, or revoke one with `rhio peers \
                 remove NAME`"
            );
            return Err(CommandError::new(ErrorKind::LimitExceeded, reason));
        }
        self.invites.push(Invite { name: name.to_owned(), digest, expires, used_by: None });
        Ok(())
    }

    /// Uses an invite for this peer, and returns the peer's name. Call [`prune`](Self::prune) first.
    pub fn redeem(&mut self, configured: &[Node], peer: PublicKey, digest: &str) -> Result<String, Verdict> {
        let is_match = |invite: &&Invite| invite.digest == digest && invite.used_by.is_none_or(|by| by == peer);
        let Invite { name, used_by, .. } = self.invites.iter().find(is_match).ok_or(Verdict::Invalid)?.clone();
        if used_by.is_none() {
            self.check_unused(configured, &name, peer).map_err(|_| Verdict::Conflict)?;
            if !self.peers.iter().any(|known| known.public_key == peer) {
                self.peers.push(Peer::new(&name, peer));
            }
            self.invites.iter_mut().filter(|invite| invite.digest == digest).for_each(|used| used.used_by = Some(peer));
        }
        Ok(name)
    }

    /// Checks that this node may join the inviter under this name.
    pub fn check_join(
        &self,
        configured: &[Node],
        name: &str,
        inviter: PublicKey,
        digest: &str,
    ) -> Result<(), CommandError> {
        match self.peers.iter().find(|peer| peer.joined_with.as_deref() == Some(digest)) {
            Some(Peer { name, .. }) => {
                Err(CommandError::conflict(format!("the token is already used: this node has joined '{name}' with it")))
            }
            None => self.check_unused(configured, name, inviter),
        }
    }

    /// Adds the inviter, or replaces its endpoints.
    pub fn join(&mut self, name: &str, inviter: PublicKey, digest: String, endpoints: &[NodeEndpoint]) {
        let endpoints = endpoints.iter().map(|endpoint| (endpoint.host.clone(), endpoint.port)).collect();
        self.peers.retain(|peer| peer.public_key != inviter);
        self.peers.push(Peer { endpoints, joined_with: Some(digest), ..Peer::new(name, inviter) });
    }

    /// Checks that the name belongs to no other key, and the key has no other name.
    fn check_unused(&self, configured: &[Node], name: &str, key: PublicKey) -> Result<(), CommandError> {
        for node in self.nodes(configured) {
            match (node.name.as_deref(), node.public_key == key) {
                (Some(other), false) if other == name => return Err(name_in_use(name)),
                (Some(other), true) if other != name => {
                    return Err(CommandError::conflict(format!(
                        "node {key} is already the peer '{other}'; use that name"
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Removes the peer with this name or key, or else revokes the invite with this name.
    pub fn remove(&mut self, configured: &[Node], target: &str) -> Result<Removed, CommandError> {
        let is_target = |name: Option<&str>, key: PublicKey| name == Some(target) || target.parse().ok() == Some(key);
        let is_listed = |key| configured.iter().any(|node| node.public_key == key);
        let is_removable = |peer: &Peer| !is_listed(peer.public_key) || peer.is_shadowed(configured);
        let found =
            self.peers.iter().position(|peer| is_target(Some(&peer.name), peer.public_key) && is_removable(peer));
        if let Some(index) = found {
            let Peer { name, public_key, .. } = self.peers.remove(index);
            self.invites.retain(|invite| invite.used_by != Some(public_key) && invite.name != name);
            return Ok(Removed::Peer { name, key: public_key });
        }
        if self.nodes(configured).iter().any(|node| is_target(node.name.as_deref(), node.public_key)) {
            return Err(CommandError::conflict(format!(
                "peer '{target}' is listed in 'nodes'; remove it from the configuration file"
            )));
        }
        let open = self.invites.iter().position(|invite| invite.name == target && invite.used_by.is_none());
        let unknown =
            || CommandError::not_found(format!("no peer or open invite matches '{target}'; see `rhio peers`"));
        self.invites.remove(open.ok_or_else(unknown)?);
        Ok(Removed::Invite)
    }

    /// Adds the peers of another roster whose names and keys are free, and returns their names. Invites are not copied.
    pub fn inherit(&mut self, configured: &[Node], me: PublicKey, from: &Self) -> Vec<String> {
        let mut names = Vec::new();
        for peer in from.peers.iter().filter(|peer| peer.public_key != me && !peer.has_left(configured)) {
            let is_new = !self.peers.iter().any(|known| known.public_key == peer.public_key);
            if is_new && self.check_unused(configured, &peer.name, peer.public_key).is_ok() {
                self.peers.push(peer.clone());
                names.push(peer.name.clone());
            }
        }
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(fill: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[fill; 32]).verifying_key().into()
    }

    fn node(name: Option<&str>, fill: u8) -> Node {
        Node { name: name.map(Into::into), public_key: key(fill), endpoints: Vec::new(), max_rate: None }
    }

    /// Node 1 has joined as `edge` with the token `t`, which expires at 10.
    fn joined() -> Roster {
        let mut roster = Roster::default();
        roster.invite(&[], "edge", "t".into(), 10).unwrap();
        assert_eq!(roster.redeem(&[], key(1), "t"), Ok("edge".into()));
        roster
    }

    #[test]
    fn only_the_node_that_used_a_token_repeats_it_until_it_expires_or_is_removed() {
        let mut roster = joined();
        assert!(!roster.has_open_invite(0));
        assert_eq!(roster.redeem(&[], key(2), "t"), Err(Verdict::Invalid));
        assert_eq!((roster.redeem(&[], key(1), "t"), &roster), (Ok("edge".into()), &joined()));
        roster.prune(&[], 10);
        assert_eq!(roster.redeem(&[], key(1), "t"), Err(Verdict::Invalid));
        assert_eq!(roster.nodes(&[]), [node(Some("edge"), 1)]);

        let mut roster = joined();
        roster.remove(&[], &key(1).to_string()).unwrap();
        assert_eq!((roster.redeem(&[], key(1), "t"), roster.nodes(&[])), (Err(Verdict::Invalid), vec![]));
    }

    #[test]
    fn invites_are_bounded_replaced_by_name_and_survive_a_conflict() {
        let mut roster = joined();
        assert_eq!(roster.invite(&[], "edge", "u".into(), 10).unwrap_err().kind, ErrorKind::Conflict);
        (0..MAX_OPEN_INVITES).for_each(|n| roster.invite(&[], &format!("n{n}"), format!("t{n}"), 10).unwrap());
        assert_eq!(roster.invite(&[], "more", "u".into(), 10).unwrap_err().kind, ErrorKind::LimitExceeded);
        roster.invite(&[], "n0", "u".into(), 10).unwrap();
        assert_eq!(roster.redeem(&[], key(2), "t0"), Err(Verdict::Invalid));
        assert_eq!(roster.redeem(&[], key(1), "u"), Err(Verdict::Conflict));
        assert_eq!(roster.redeem(&[node(Some("n0"), 3)], key(2), "u"), Err(Verdict::Conflict));
        assert_eq!(roster.redeem(&[], key(2), "u"), Ok("n0".into()));
    }

    #[test]
    fn the_configuration_wins_and_a_peer_that_it_adopts_leaves_with_its_entry() {
        let mut roster = joined();
        roster.prune(&[node(None, 1)], 0);
        assert_eq!((roster.nodes(&[node(None, 1)]), &roster), (vec![node(Some("edge"), 1)], &joined()));

        let other = [node(Some("edge"), 2)];
        assert_eq!((roster.nodes(&other), roster.shadowed(&other)), (other.to_vec(), vec![("edge", key(1))]));
        assert_eq!(joined().remove(&other, "edge").unwrap(), Removed::Peer { name: "edge".into(), key: key(1) });

        let exported = [node(Some("renamed"), 1)];
        roster.prune(&exported, 0);
        assert_eq!(roster.nodes(&exported), exported);
        assert_eq!(roster.remove(&exported, "renamed").unwrap_err().kind, ErrorKind::Conflict);
        assert_eq!(roster.nodes(&[]), []);
    }

    #[test]
    fn inheriting_copies_peers_with_free_names_and_no_invites() {
        let mut old = joined();
        old.join("hub", key(2), "h".into(), &[]);
        old.invite(&[], "next", "n".into(), 10).unwrap();
        let mut roster = Roster::default();
        assert_eq!(roster.inherit(&[node(Some("hub"), 3)], key(9), &old), ["edge"]);
        assert_eq!((roster.nodes(&[]), roster.has_open_invite(0)), (vec![node(Some("edge"), 1)], false));
    }

    #[test]
    fn the_stored_format_is_pinned() {
        let json = format!(
            r#"{{"version":0,"peers":[{{"name":"edge","public_key":"{0}"}}],"invites":[{{"name":"edge","digest":"t","expires":10,"used_by":"{0}"}}]}}"#,
            key(1)
        );
        assert_eq!(serde_json::to_string(&joined()).unwrap(), json);
        assert_eq!(serde_json::from_str::<Roster>(&json).unwrap(), joined());
    }
}
