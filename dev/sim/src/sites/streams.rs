//! Who feeds each stream subscription: the author's redirects, and the reader's choice of a replica.

use std::collections::BTreeSet;

use rhio_core::id::PublicKey;
use rhio_core::peers::advertisement::MAX_FORWARDED;
use rhio_core::peers::introduction::SignedIntroduction;
use rhio_core::sources::redirect::DEFAULT_MAX_DIRECT;
use rhio_core::sources::redirect::{RedirectRequest, ReplicaCandidate, ReplicaCoverage, redirect_targets};

use super::fleet::{Fleet, Subscription, log_of, total_at};
use super::gossip::Traffic;
use super::limits::{IDLE_TIMEOUT, REDIRECT_INTERVAL};
use super::topology::Detail;

const SCOPE: &str = ">";

impl Fleet {
    fn subscription(&mut self, reader: usize, author: usize) -> &mut Subscription {
        self.sites[reader].subscriptions.get_mut(&author).expect("a subscription of the topology")
    }

    /// Hops from the author; `None` if the chain of providers ends elsewhere or is a cycle.
    pub(super) fn depth(&self, reader: usize, author: usize) -> Option<usize> {
        let chain = std::iter::successors(Some(reader), |site| self.sites[*site].subscriptions.get(&author)?.provider);
        chain.take(self.sites.len()).position(|site| site == author)
    }

    /// One step of a subscription. Returns whether its provider has changed.
    pub(super) fn replicate(&mut self, reader: usize, author: usize, sent: &mut Traffic) -> bool {
        let (now, is_fed) = (self.now, self.depth(reader, author).is_some());
        let of = self.subscription(reader, author);
        of.fed_at = if is_fed { Some(now) } else { of.fed_at };
        let (before, is_idle) = (of.provider, now >= of.since.max(of.fed_at.unwrap_or(0)) + IDLE_TIMEOUT);
        let is_check_due = of.check_at.is_some_and(|at| at <= now);
        let after = match before {
            None if !of.providers.prefers_author(now) => self.seek(reader, author, sent),
            None => self.ask_author(reader, author, sent),
            Some(provider) if provider == author && is_check_due => self.ask_author(reader, author, sent),
            Some(provider) if provider != author && is_idle => {
                let key = self.sites[provider].key;
                self.subscription(reader, author).providers.exhausted(key, now);
                None
            }
            unchanged => unchanged,
        };
        if after == before {
            return false;
        }
        let readers = &mut self.sites[author].readers;
        readers.retain(|other| *other != reader);
        readers.extend((after == Some(author)).then_some(reader));
        let of = self.subscription(reader, author);
        (of.provider, of.since) = (after, now);
        true
    }

    /// The author serves the reader, or introduces it to replicas.
    fn ask_author(&mut self, reader: usize, author: usize, sent: &mut Traffic) -> Option<usize> {
        if !self.connections.exists(reader, author) {
            return None;
        }
        if self.detail == Detail::OneSite && author != 0 {
            return Some(author);
        }
        let (now, key, site) = (self.now, self.sites[reader].key, &self.sites[author]);
        let (author_key, log) = (site.key, log_of(&site.key));
        let candidate = |other: &usize| {
            let peer = self.sites[*other].key;
            let coverage =
                ReplicaCoverage::of_stream(site.claims.get(log, &peer).map(|claim| claim.total), total_at(now));
            ReplicaCandidate { peer, forwards: site.invitations.to_forward(&peer, true, now).is_some(), coverage }
        };
        let candidates: Vec<_> = site.readers.iter().map(candidate).collect();
        let is_back = site.redirects.is_direct(key, SCOPE, now);
        self.subscription(reader, author).check_at = (!is_back).then_some(now + REDIRECT_INTERVAL);
        let site = &mut self.sites[author];
        let request =
            RedirectRequest { subscriber: key, scope: SCOPE, is_granted: true, max_direct: DEFAULT_MAX_DIRECT };
        let replicas = site.redirects.replicas(request, candidates, now);
        if replicas.is_empty() {
            return Some(author);
        }
        site.redirects.fall_back(key, SCOPE, now);
        let introductions = replicas.iter().filter_map(|replica| site.invitations.to_forward(replica, true, now));
        let introductions: Vec<_> = introductions.take(MAX_FORWARDED).collect();
        let claims = site.claims.of(log).filter(|signed| replicas.contains(&signed.by()));
        let claims: Vec<_> = claims.take(MAX_FORWARDED).cloned().collect();
        let site = &mut self.sites[reader];
        for raw in introductions {
            sent.count(raw.len());
            let signed = SignedIntroduction::read_cached(raw, |_, _| true).expect("an introduction that a site signed");
            site.invitations.receive(author_key, signed, now);
        }
        for signed in claims {
            sent.count(signed.raw().len());
            site.claim_changes += u64::from(site.claims.receive(author_key, (*signed).clone(), now));
        }
        self.subscription(reader, author).providers.crowded(now);
        None
    }

    /// A redirected reader tries one replica, or returns to the author if none is left.
    fn seek(&mut self, reader: usize, author: usize, sent: &mut Traffic) -> Option<usize> {
        let (now, site, author_key) = (self.now, &self.sites[reader], self.sites[author].key);
        let introduced: BTreeSet<_> = site.invitations.holders(&author_key, now).map(|(key, _)| key).collect();
        let is_connected = |key: &PublicKey| self.connections.exists(reader, self.index[key]);
        let dialable = self.dialable(reader);
        let can_reach =
            |key: &PublicKey| introduced.contains(key) || is_connected(key) || dialable.contains(&self.index[key]);
        let advertisers = site.claims.of(log_of(&author_key)).map(|signed| signed.by());
        let replicas: BTreeSet<_> =
            advertisers.filter(|key| *key != author_key && *key != site.key).filter(can_reach).collect();
        let replicas = redirect_targets(replicas, &introduced);
        let connected = replicas.iter().copied().filter(is_connected).collect();
        let Some(choice) = self.subscription(reader, author).providers.choose(&replicas, &connected, now) else {
            return self.ask_author(reader, author, sent);
        };
        let replica = self.index[&choice.peer];
        if self.connections.reach(reader, replica, !self.topology.lists(replica, reader)) {
            return Some(replica);
        }
        self.subscription(reader, author).providers.failed(choice.peer, now);
        None
    }
}
