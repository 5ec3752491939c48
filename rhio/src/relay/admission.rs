//! Decides who may use the relay: the listed nodes, and with `relay.admit_invited` those that they have invited. No IO.
//!
//! Times are the relay's uptime in milliseconds.

use std::collections::{HashMap, HashSet, VecDeque};

use rhio_net::protocol::sponsorship::{Claim, Guests, Instance, Pass};

pub(super) type Key = [u8; 32];

/// How long a sponsor's list stays valid. The sponsor renews it every 20 minutes.
const LEASE_MS: u64 = 3_600_000;
/// How long after the relay's response to a ping a statement may name it.
const MAX_DELAY_MS: u64 = 60_000;
/// The keys that one invite admits. A further one replaces the oldest.
const MAX_CLAIMS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Denial {
    /// The statement is for another process, is old, or precedes the one in effect.
    Stale,
    /// Its signer is not listed, or its invite is not open.
    Unknown,
}

struct Sponsor {
    /// The time that its list names.
    issued: u64,
    nodes: Vec<Key>,
    /// The nodes that have claimed each open invite.
    claims: HashMap<Pass, VecDeque<Key>>,
}

pub(super) struct Admission {
    id: u64,
    listed: HashSet<Key>,
    sponsors: HashMap<Key, Sponsor>,
    /// Derived from `sponsors`: the nodes that have joined.
    joined: HashSet<Key>,
    /// Derived too: the sponsors that each holder of an invite may send to.
    joining: HashMap<Key, Vec<Key>>,
}

impl Admission {
    pub(super) fn new(id: u64, listed: HashSet<Key>) -> Self {
        Self { id, listed, sponsors: HashMap::new(), joined: HashSet::new(), joining: HashMap::new() }
    }

    pub(super) fn id(&self) -> u64 {
        self.id
    }

    pub(super) fn admits(&self, node: &Key) -> bool {
        self.listed.contains(node) || self.joined.contains(node) || self.joining.contains_key(node)
    }

    pub(super) fn may_send(&self, from: &Key, to: &Key) -> bool {
        let is_to_sponsor = || self.joining.get(from).is_some_and(|sponsors| sponsors.contains(to));
        self.listed.contains(from) || self.joined.contains(from) || is_to_sponsor()
    }

    /// A node that is no longer listed takes its guests with it.
    pub(super) fn set_listed(&mut self, listed: HashSet<Key>) {
        self.sponsors.retain(|sponsor, _| listed.contains(sponsor));
        self.listed = listed;
        self.derive();
    }

    pub(super) fn expire(&mut self, now: u64) {
        self.sponsors.retain(|_, sponsor| now.saturating_sub(sponsor.issued) < LEASE_MS);
        self.derive();
    }

    pub(super) fn set_guests(&mut self, signer: Key, guests: &Guests, now: u64) -> Result<(), Denial> {
        if !self.listed.contains(&signer) {
            return Err(Denial::Unknown);
        }
        let issued = self.check(guests.relay, now)?;
        if self.sponsors.get(&signer).is_some_and(|previous| issued <= previous.issued) {
            return Err(Denial::Stale);
        }
        let mut claimed = self.sponsors.remove(&signer).map(|previous| previous.claims).unwrap_or_default();
        let claims = guests.invited.passes.iter().map(|pass| (*pass, claimed.remove(pass).unwrap_or_default()));
        let nodes = guests.invited.nodes.iter().map(|node| *node.as_bytes()).collect();
        self.sponsors.insert(signer, Sponsor { issued, nodes, claims: claims.collect() });
        self.derive();
        Ok(())
    }

    pub(super) fn claim(&mut self, signer: Key, claim: &Claim, now: u64) -> Result<(), Denial> {
        self.check(claim.relay, now)?;
        let keys = self.sponsors.values_mut().find_map(|sponsor| sponsor.claims.get_mut(&claim.pass));
        let keys = keys.ok_or(Denial::Unknown)?;
        keys.retain(|key| *key != signer);
        keys.push_front(signer);
        keys.truncate(MAX_CLAIMS);
        self.derive();
        Ok(())
    }

    /// The time that a fresh statement names.
    fn check(&self, named: Instance, now: u64) -> Result<u64, Denial> {
        let is_fresh = |time: &u64| named.id == self.id && (now.saturating_sub(MAX_DELAY_MS)..=now).contains(time);
        named.uptime.filter(is_fresh).ok_or(Denial::Stale)
    }

    fn derive(&mut self) {
        self.joined = self.sponsors.values().flat_map(|sponsor| &sponsor.nodes).copied().collect();
        self.joining.clear();
        for (key, sponsor) in &self.sponsors {
            sponsor.claims.values().flatten().for_each(|node| self.joining.entry(*node).or_default().push(*key));
        }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::PublicKey;
    use rhio_net::protocol::sponsorship::Invited;

    use super::*;

    const HUB: Key = [1; 32];
    const OTHER: Key = [2; 32];

    fn edge() -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[3; 32]).verifying_key().into()
    }

    fn at(time: u64) -> Instance {
        Instance { id: 7, uptime: Some(time) }
    }

    fn guests(time: u64, nodes: &[PublicKey], invites: &[&str]) -> Guests {
        let passes = invites.iter().map(|digest| Pass::of(digest)).collect();
        Guests { relay: at(time), invited: Invited { nodes: nodes.to_vec(), passes } }
    }

    fn admission() -> Admission {
        Admission::new(7, HashSet::from([HUB, OTHER]))
    }

    #[test]
    fn an_invite_leads_only_to_its_sponsor_and_only_while_it_is_open() {
        let (mut admission, key) = (admission(), *edge().as_bytes());
        let claim = |digest| Claim { relay: at(1), pass: Pass::of(digest) };
        admission.set_guests(HUB, &guests(1, &[], &["open"]), 1).unwrap();
        assert_eq!(admission.claim(key, &claim("guessed"), 1), Err(Denial::Unknown));
        assert!(!admission.admits(&key));
        admission.claim(key, &claim("open"), 1).unwrap();
        admission.set_guests(HUB, &guests(2, &[], &["open", "another"]), 2).unwrap();
        assert!(admission.may_send(&key, &HUB) && !admission.may_send(&key, &OTHER));

        (10..20).for_each(|byte| admission.claim([byte; 32], &claim("open"), 2).unwrap());
        assert_eq!(admission.joining.len(), MAX_CLAIMS);
        admission.set_guests(HUB, &guests(3, &[edge()], &[]), 3).unwrap();
        assert!(admission.may_send(&key, &OTHER) && !admission.admits(&[19; 32]));
    }

    #[test]
    fn only_a_listed_node_sponsors_and_no_list_is_replayed() {
        let (mut admission, key) = (admission(), *edge().as_bytes());
        let with_edge = guests(1, &[edge()], &[]);
        admission.set_guests(HUB, &with_edge, 1).unwrap();
        assert_eq!(admission.set_guests(key, &guests(2, &[], &["chain"]), 2), Err(Denial::Unknown));
        admission.set_guests(HUB, &guests(2, &[], &[]), 2).unwrap();
        assert_eq!(admission.set_guests(HUB, &with_edge, 3), Err(Denial::Stale));
        admission.expire(2 * LEASE_MS);
        assert_eq!(admission.set_guests(HUB, &with_edge, 2 * LEASE_MS), Err(Denial::Stale));
        assert_eq!(Admission::new(8, HashSet::from([HUB])).set_guests(HUB, &with_edge, 1), Err(Denial::Stale));
        assert!(!admission.admits(&key));
    }

    #[test]
    fn a_guest_goes_with_its_sponsor() {
        let removals: [fn(&mut Admission); 2] =
            [|it| it.expire(LEASE_MS + 1), |it| it.set_listed(HashSet::from([OTHER]))];
        for remove in removals {
            let mut admission = admission();
            admission.set_guests(HUB, &guests(1, &[edge()], &[]), 1).unwrap();
            admission.expire(LEASE_MS);
            assert!(admission.admits(edge().as_bytes()));
            remove(&mut admission);
            assert!(!admission.admits(edge().as_bytes()));
        }
    }
}
