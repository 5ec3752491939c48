//! What goes wrong, and when. Each kind of fault strikes at random intervals for as long as the run is faulty.

use bytes::{BufMut, BytesMut};

use crate::base::{MS, NodeId, SECOND, name};
use crate::model::history::{id_of, is_replica};
use crate::model::raft::Raft;
use crate::model::stream::{Forgotten, Message, Stream};
use crate::model::writes::{Incident, POLL_DELAY};
use crate::nats::Which;
use crate::world::World;

type Strike = fn(&mut World);

impl World {
    /// Starts the nodes, the apps and the faults.
    pub fn begin(&mut self) {
        for node in 0..self.sites.len() {
            self.start(node);
        }
        self.publish_later();
        self.begin_objects();
        let f = self.config.faults.clone();
        let kinds: [(u64, Strike); 10] = [
            (f.mean_kill, Self::strike_kill),
            (f.mean_twin, Self::strike_twin),
            (f.mean_blip, Self::strike_blip),
            (f.mean_restart, Self::strike_restart),
            (f.mean_cut, Self::strike_cut),
            (f.mean_recreate, Self::strike_recreate),
            (f.mean_break, Self::strike_break),
            (f.mean_part, Self::strike_part),
            (f.mean_remove, Self::strike_remove),
            (f.mean_restore, Self::strike_restore),
        ];
        kinds.into_iter().filter(|(mean, _)| *mean > 0).for_each(|(mean, strike)| self.strike_later(mean, strike));
        let mean_revoke = self.config.replicas.as_ref().map_or(0, |replicas| replicas.mean_revoke);
        if mean_revoke > 0 {
            self.strike_later(mean_revoke, Self::strike_revoke);
        }
        if let Some(cluster) = self.config.cluster {
            let kinds: [(u64, Strike); 2] =
                [(cluster.mean_election, Self::strike_election), (cluster.mean_partition, Self::strike_partition)];
            kinds.into_iter().filter(|(mean, _)| *mean > 0).for_each(|(mean, strike)| self.strike_later(mean, strike));
        }
        self.begin_discontinuity();
        let active = self.config.active;
        self.after(active, Self::heal);
    }

    pub(crate) fn strike_later(&mut self, mean: u64, strike: Strike) {
        let delay = self.rng.below(2 * mean);
        self.after(delay, move |w| {
            if w.faulty {
                strike(w);
                w.strike_later(mean, strike);
            }
        });
    }

    /// From here on nothing goes wrong any more, and every node runs once.
    fn heal(&mut self) {
        self.note(|| "no more faults".to_owned());
        self.faulty = false;
        self.net.parted.clear();
        self.revoked.clear();
        self.disks.heal();
        self.sites.iter_mut().for_each(|site| site.bucket.hidden = false);
        let leaves = self.config.replicas.as_ref().is_some_and(|replicas| replicas.author_leaves);
        if leaves {
            self.note(|| "the author is gone for good".to_owned());
            let running: Vec<_> = self.procs.iter().filter(|(_, of)| **of == 0).map(|(proc, _)| *proc).collect();
            running.into_iter().for_each(|proc| self.kill(proc));
        }
        for node in usize::from(leaves)..self.sites.len() {
            self.sites[node].up = true;
            let running: Vec<_> = self.procs.iter().filter(|(_, of)| **of == node).map(|(proc, _)| *proc).collect();
            running.iter().skip(1).for_each(|proc| self.kill(*proc));
            if running.is_empty() {
                self.start(node);
            }
        }
    }

    /// Apps publish in bursts and pauses.
    fn publish_later(&mut self) {
        if self.history.published.len() as u64 >= self.config.messages {
            return;
        }
        let mean = self.config.active / (self.config.messages + 1);
        let delay = if self.rng.chance(500) { self.rng.below(MS) } else { self.rng.below(4 * mean) };
        self.after(delay, |w| {
            let site = if !w.config.destination.has_apps || w.rng.chance(700) { 0 } else { w.random_site() };
            let has_leader = w.sites[site].data_raft.leader(w.now).is_some();
            if w.sites[site].up && has_leader {
                w.publish(site);
            }
            w.publish_later();
        });
    }

    fn publish(&mut self, site: NodeId) {
        let subjects = ["a.x", "a.x", "a.y", "b.x"];
        let subject = subjects[self.rng.below(subjects.len() as u64) as usize];
        let id = self.history.published.len();
        let mut payload = BytesMut::new();
        payload.put_u64(id as u64);
        payload.put_bytes(b'.', self.rng.below(20) as usize);
        let now = self.stamp() - self.sites[site].clock_lag;
        let stream = &mut self.sites[site].data;
        if let Ok(message) = stream.append(now, subject, vec![], payload.freeze(), None) {
            let created = stream.life;
            self.note(|| format!("an app publishes message {id} at {}, as {} on {subject}", name(site), message.seq));
            let is_oversized = self.config.destination.max_payload.is_some_and(|max| message.payload.len() > max);
            let is_optional = match &self.config.queue {
                // A replica does not say that the source is a queue.
                Some(queue) => queue.rejects(id) || is_oversized && self.config.replicas.is_some(),
                None => is_oversized,
            };
            self.history.publish(site, created, &message, is_optional);
            self.stored(site, Which::Data, &message);
        }
    }

    fn random_site(&mut self) -> NodeId {
        self.rng.below(self.sites.len() as u64) as NodeId
    }

    fn random_stream(&mut self) -> Which {
        if self.rng.chance(700) { Which::Data } else { Which::State }
    }

    fn strike_election(&mut self) {
        let site = self.random_site();
        let which = self.random_stream();
        self.change_leader(site, which);
    }

    fn strike_partition(&mut self) {
        let site = self.random_site();
        let which = self.random_stream();
        self.isolate_leader(site, which);
    }

    fn random_proc(&mut self) -> Option<u32> {
        let at = self.rng.below(self.procs.len() as u64) as usize;
        self.procs.keys().nth(at).copied()
    }

    fn start_later(&mut self, node: NodeId) {
        let delay = if self.rng.chance(700) { self.rng.below(300 * MS) } else { self.rng.below(6 * SECOND) };
        self.after(delay, move |w| {
            let left =
                !w.faulty && node == 0 && w.config.replicas.as_ref().is_some_and(|replicas| replicas.author_leaves);
            if !left && w.procs.values().all(|running| *running != node) {
                w.start(node);
            }
        });
    }

    fn strike_kill(&mut self) {
        if let Some(proc) = self.random_proc() {
            let node = self.procs[&proc];
            self.kill(proc);
            self.start_later(node);
        }
    }

    /// Later one of the two ends, whichever.
    fn strike_twin(&mut self) {
        let node = self.random_site();
        if self.procs.values().filter(|of| **of == node).count() != 1 {
            return;
        }
        self.start(node);
        let delay = self.rng.between(SECOND / 2, 6 * SECOND);
        self.after(delay, move |w| {
            let running: Vec<_> = w.procs.iter().filter(|(_, of)| **of == node).map(|(proc, _)| *proc).collect();
            if let [first, second] = running[..] {
                let unlucky = if w.rng.chance(500) { first } else { second };
                w.kill(unlucky);
            }
        });
    }

    fn strike_blip(&mut self) {
        let proc = self.random_proc();
        self.break_clients(|client| Some(client.proc) == proc);
    }

    fn strike_restart(&mut self) {
        let site = self.random_site();
        self.restart(site, 0, 0);
    }

    /// The node loses power as a whole, or only its NATS server does.
    fn strike_cut(&mut self) {
        let site = self.random_site();
        let depth = self.config.faults.cut_depth;
        let data = if self.rng.chance(600) { self.rng.between(1, depth) } else { 0 };
        let state = if self.rng.chance(600) { self.rng.between(1, depth) } else { 0 };
        if self.rng.chance(500) {
            let procs: Vec<_> = self.procs.iter().filter(|(_, of)| **of == site).map(|(proc, _)| *proc).collect();
            procs.into_iter().for_each(|proc| self.kill(proc));
            self.start_later(site);
        }
        self.restart(site, if self.sites[site].syncs_data { 0 } else { data as usize }, state as usize);
    }

    fn restart(&mut self, site: NodeId, data: usize, state: usize) {
        if !self.sites[site].up {
            return;
        }
        self.note(|| format!("NATS {} restarts; forgets {data} of data, {state} of state", name(site)));
        self.break_clients(|client| client.site == site);
        let now = self.now;
        let server = &mut self.sites[site];
        server.up = false;
        server.data_raft = Raft::Stable;
        server.state_raft = Raft::Stable;
        server.identity += 1;
        let (data, state) = (server.data.forget(data), server.state.forget(state));
        if !data.is_empty() || !state.is_empty() {
            server.unnoticed = now + 60 * MS;
        }
        self.history.writes[site].record(now, Incident::Restarted);
        self.history.writes[site].record(now, Incident::Interrupted);
        if !state.is_empty() {
            self.history.writes[site].record(now, Incident::StateLost);
        }
        for change in state {
            // A commit whose *delete* was forgotten is back, and its operations do not count in the fork check:
            // the reader may have answered a recall in between, and then the author goes another way. The two notice at
            // the next pull, and a new log is begun.
            if let Forgotten::Message(message) = change {
                self.state_gone(site, &message);
            }
        }
        self.data_forgotten(site, data);
        let delay = self.rng.between(20 * MS, 2 * SECOND);
        self.after(delay, move |w| {
            w.note(|| format!("NATS {} is up", name(site)));
            w.sites[site].up = true;
        });
    }

    fn data_forgotten(&mut self, site: NodeId, changes: Vec<Forgotten>) {
        if !changes.is_empty() {
            self.history.writes[site].record(self.now, Incident::Truncated);
        }
        for change in changes {
            match change {
                Forgotten::Message(message) => {
                    self.note(|| format!("NATS {} forgets data {}", name(site), message.seq));
                    self.history.data_gone(site, &message, true, &self.sites);
                    self.history.writes[site].truncated(self.now, id_of(&message), message.seq);
                }
                Forgotten::Delete(message) => self.history.data_back(site, &message),
            }
        }
    }

    /// The users' stream gets another `Created` time, and half of the time loses its end. Requests in flight fail.
    fn strike_restore(&mut self) {
        let site = self.random_site();
        if !self.sites[site].up {
            return;
        }
        let depth = if self.rng.chance(500) { self.rng.between(1, self.config.faults.cut_depth) } else { 0 };
        self.note(|| format!("the users' stream at {} is restored without its last {depth} changes", name(site)));
        self.break_clients(|client| client.site == site);
        let now = self.stamp();
        self.sites[site].unnoticed = self.sites[site].unnoticed.max(self.now + 60 * MS);
        self.sites[site].data.created = now;
        let changes = self.sites[site].data.forget(depth as usize);
        self.data_forgotten(site, changes);
    }

    /// The author changes its memory about a reader.
    fn strike_revoke(&mut self) {
        let reader = self.rng.between(1, self.sites.len() as u64 - 1) as NodeId;
        let now = self.now;
        if self.revoked.remove(&reader).is_none() {
            self.revoked.insert(reader, now);
        }
        let may = !self.revoked.contains_key(&reader);
        self.note(|| format!("{} {} read", name(reader), if may { "may" } else { "may not" }));
    }

    fn strike_recreate(&mut self) {
        let site = self.random_site();
        if !self.sites[site].up {
            return;
        }
        self.note(|| format!("the users' stream at {} is deleted and created again", name(site)));
        let old = std::mem::replace(&mut self.sites[site].data, Stream::new(self.now));
        self.sites[site].data_raft = Raft::Stable;
        self.clients.all.values_mut().filter(|client| client.site == site).for_each(|client| client.batches.clear());
        self.history.writes[site].recreated(self.now, self.clients.next);
        self.sites[site].unnoticed = self.now + POLL_DELAY;
        for message in old.received() {
            // A reader's stream that is gone is filled again, as after a power cut.
            let forgotten = is_replica(message);
            self.history.data_gone(site, message, forgotten, &self.sites);
        }
    }

    fn strike_break(&mut self) {
        let proc = self.random_proc();
        self.break_conns(|conn| proc.is_some_and(|proc| conn.procs.contains(&proc)));
    }

    fn strike_part(&mut self) {
        let pair = (self.random_site(), self.random_site());
        self.note(|| format!("{} and {} can't reach each other", name(pair.0), name(pair.1)));
        self.net.parted.push(pair);
        self.break_conns(|conn| conn.nodes == [pair.0, pair.1] || conn.nodes == [pair.1, pair.0]);
        let delay = self.rng.between(SECOND / 10, 6 * SECOND);
        self.after(delay, move |w| w.net.parted.retain(|parted| *parted != pair));
    }

    /// Someone deletes a message of an app, or the oldest expire.
    ///
    /// Not at a reader when the message has a number that was given twice: a stream that forgot the end of what was
    /// written to it, grew again to the same length, and then lost just those messages, looks like one that forgot
    /// nothing. What it lost stays lost; there is nothing to see it by.
    fn strike_remove(&mut self) {
        let site = self.random_site();
        if !self.sites[site].up {
            return;
        }
        let reads = !self.config.nodes[site].subscriptions.is_empty();
        let stream = &self.sites[site].data;
        let may_go = |m: &&Message| !is_replica(m) && (!reads || !stream.is_again(m.seq));
        let count = stream.from(0).count() as u64;
        // A grant names only a trimmed range, so a reader without a path to the author waits at a single deleted message.
        let seqs: Vec<_> = if self.config.replicas.is_none() && self.rng.chance(700) {
            let at = self.rng.below(count) as usize;
            stream.from(0).filter(may_go).map(|m| m.seq).skip(at).take(1).collect()
        } else {
            let some = self.rng.below(count / 2 + 1) as usize;
            stream.from(0).take(some).take_while(may_go).map(|m| m.seq).collect()
        };
        for seq in seqs {
            if let Some(message) = self.sites[site].data.delete(seq) {
                self.note(|| format!("data {seq} is removed at {}", name(site)));
                self.history.writes[site].removed(self.now, message.time);
                self.history.data_gone(site, &message, false, &self.sites);
            }
        }
    }
}
