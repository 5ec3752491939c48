//! Elections and partitions of a site's replicated streams, and which server responds to a request meanwhile.

use super::server::read;
use crate::base::{MS, NodeId, name};
use crate::model::clients::{Request, Response, Which};
use crate::model::publish::{BatchPart, Reply, ReplyTo};
use crate::model::raft::{
    Election, HEARTBEAT, MAX_ELECTION_TIMEOUT, MIN_ELECTION_TIMEOUT, Partition, QUORUM_CHECK, Raft,
};
use crate::model::writes::Incident;
use crate::world::World;

impl World {
    /// The first response to a request; `None` if no server responds.
    pub(super) fn respond(&mut self, site: NodeId, request: Request) -> Option<Response> {
        let now = self.now;
        let which = request.stream();
        let raft = self.sites[site].raft(which);
        if matches!(request, Request::Leaders(_)) {
            let term = self.sites[site].terms[which as usize];
            let current = raft.leader(now).map(|leader| (term, leader));
            let deposed = raft.deposed(now).map(|leader| (term - 1, leader));
            return Some(Response::Leaders(current.into_iter().chain(deposed).collect()));
        }
        let partition = match raft {
            Raft::Stable => return Some(self.execute_request(site, request)),
            // A follower responds to `STREAM.INFO` with its own state, and to nothing else.
            Raft::Electing(election) => {
                let mut info = self.sites[site].stream(which).info(None);
                info.last = info.last.saturating_sub(election.lag);
                return matches!(request, Request::Info(_)).then_some(Response::Info(info));
            }
            Raft::Partitioned(partition) => partition,
        };
        let stale = match &request {
            Request::Append { subject, expected: Some(expected), .. } => {
                let last = partition.stream.last_of(subject).map_or(0, |last| last.seq);
                (last != *expected).then_some(Response::Refused)
            }
            request => read(&partition.stream, raft.deposed(now), request),
        };
        let wins = partition.wins;
        let current = (now >= partition.elected_at).then(|| self.execute_request(site, request));
        if stale.is_some() && (current.is_none() || self.rng.chance(wins)) {
            self.note(|| format!("NATS {}: the deposed leader of {which:?} responds", name(site)));
            return stale;
        }
        current
    }

    /// Sometimes changes the destination's leader just before a write. Faults at random times would rarely hit a burst.
    pub(super) fn strike_at_write(&mut self, site: NodeId) {
        let Some(cluster) = self.config.cluster.filter(|_| self.faulty) else { return };
        if self.rng.chance(cluster.election_at_write) {
            self.change_leader(site, Which::Data);
        } else if self.rng.chance(cluster.partition_at_write) {
            self.isolate_leader(site, Which::Data);
        }
    }

    /// The leader steps down or crashes. It has replicated some writes that it never acknowledges.
    pub fn change_leader(&mut self, site: NodeId, which: Which) {
        let is_silent = self.rng.chance(250);
        let duration = match self.rng.chance(500) {
            _ if is_silent => self.rng.between(MIN_ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT),
            // Shorter than a burst, so that the stream drops one write and stores the next.
            true => self.rng.below(MS),
            false => self.rng.between(MS, 300 * MS),
        };
        let election = Election { replicated: self.rng.below(4), is_silent, lag: self.rng.below(6) };
        if self.disturb(site, which, Raft::Electing(election), duration) {
            self.note(|| format!("NATS {}: {which:?} has no leader: {election:?}", name(site)));
        }
    }

    /// The leader loses contact with its followers, and clients reach both sides.
    pub fn isolate_leader(&mut self, site: NodeId, which: Which) {
        let last_contact = self.now - self.now % HEARTBEAT;
        // A follower that was cut off earlier can win the vote of the second one at once.
        let is_staggered = self.config.cluster.is_some_and(|cluster| self.rng.chance(cluster.staggered));
        let elected_at = match is_staggered {
            true => self.now + self.rng.below(300 * MS),
            false => last_contact + self.rng.between(MIN_ELECTION_TIMEOUT, MAX_ELECTION_TIMEOUT),
        };
        let stream = self.sites[site].stream(which).clone();
        let wins = self.rng.between(300, 1000);
        let partition = Partition { assigned: stream.last(), stream, last_contact, elected_at, wins };
        let duration = last_contact + self.rng.between(QUORUM_CHECK, 2 * QUORUM_CHECK) - self.now;
        if self.disturb(site, which, Raft::Partitioned(Box::new(partition)), duration) {
            let millis = (elected_at - self.now) / MS;
            self.note(|| format!("NATS {}: the leader of {which:?} is cut off; successor in {millis} ms", name(site)));
        }
    }

    /// Puts a stable stream into another state for some time. Returns whether it was stable.
    fn disturb(&mut self, site: NodeId, which: Which, raft: Raft, duration: u64) -> bool {
        let server = &mut self.sites[site];
        if !server.up || !matches!(server.raft(which), Raft::Stable) {
            return false;
        }
        *server.raft_mut(which) = raft;
        server.terms[which as usize] += 1;
        let term = server.terms[which as usize];
        if which == Which::Data {
            self.history.writes[site].record(self.now, Incident::LeaderChanged);
        }
        self.after(duration, move |w| {
            // A restart may have ended this state, and a later fault begun another.
            if w.sites[site].terms[which as usize] == term {
                w.stabilise(site, which);
            }
        });
        true
    }

    /// The stream has a sole leader again, which reports the progress of each open batch.
    fn stabilise(&mut self, site: NodeId, which: Which) {
        self.note(|| format!("NATS {}: {which:?} has a sole leader", name(site)));
        *self.sites[site].raft_mut(which) = Raft::Stable;
        if which == Which::State {
            return;
        }
        self.history.writes[site].record(self.now, Incident::LeaderChanged);
        self.wake_consumers(site);
        let clients = self.clients.all.iter().filter(|(_, client)| client.site == site);
        let open = clients.flat_map(|(client, of)| of.batches.iter().map(|(id, batch)| (*client, *id, batch.count)));
        for (client, id, count) in open.collect::<Vec<_>>() {
            let part = BatchPart { id, index: count - 1, is_last: false, allows_gaps: false };
            self.reply(client, ReplyTo::Batch(part), Reply::Flow(count));
        }
    }
}
