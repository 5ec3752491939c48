//! Two modelled sites and their link. Replication and rounds advance at random between the script's steps.

use rhio_sim::rng::Rng;
use testkit::failover::{CONSUMERS, Command, Consumer, Hold, Id, Moved, Site, Sites, Status, Verb};

use crate::failover::commands;
use crate::failover::jetstream::{self, Message};
use crate::failover::node::{Memory, Node};

pub struct Pair {
    nodes: [Node; 2],
    is_running: [bool; 2],
    is_linked: bool,
    rng: Rng,
    /// How likely each background task is to run before a step, per mille.
    pace: u64,
}

impl Pair {
    pub fn new(seed: u64, declared: &[Consumer]) -> Self {
        let nodes = [0, 1].map(|site| {
            let consumers = [0, 1].map(|it| (site == 0 || declared.contains(&it)).then(jetstream::Consumer::default));
            Node { site, consumers, ..Node::default() }
        });
        let mut rng = Rng::new(seed);
        let pace = rng.below(800);
        Self { nodes, is_running: [true; 2], is_linked: true, rng, pace }
    }

    /// A site, and the other if it is reachable.
    fn at(&mut self, site: Site) -> (&mut Node, Option<&Node>) {
        let is_connected = self.is_linked && self.is_running == [true; 2];
        let [node, peer] = self.nodes.get_disjoint_mut([site, 1 - site]).unwrap();
        (node, is_connected.then_some(peer))
    }

    fn replicate(&mut self, site: Site, count: usize) {
        if let (node, Some(peer)) = self.at(site) {
            let messages = node.lacks(peer);
            node.stream.history.extend(messages.into_iter().take(count));
        }
    }

    fn round(&mut self, site: Site) {
        if self.is_running[site] {
            let (node, peer) = self.at(site);
            for consumer in 0..CONSUMERS.len() {
                node.round(consumer, peer, None);
            }
        }
    }

    fn background(&mut self) {
        for site in 0..2 {
            if self.rng.chance(self.pace) {
                let count = self.rng.between(1, 8) as usize;
                self.replicate(site, count);
            }
            if self.rng.chance(self.pace) {
                self.round(site);
            }
        }
    }
}

impl Sites for Pair {
    async fn publish(&mut self, site: Site, id: Id) {
        self.background();
        let stream = &mut self.nodes[site].stream;
        stream.history.push(Message { id, origin: site, origin_seq: stream.last() + 1 });
    }

    async fn receive(&mut self, site: Site, consumer: Consumer, count: usize, hold: Hold) -> Vec<Id> {
        self.background();
        let Node { stream, consumers, .. } = &mut self.nodes[site];
        let Some(local) = consumers[consumer].as_mut().filter(|local| !local.is_paused) else { return Vec::new() };
        let mut ids = Vec::new();
        for (seq, message) in stream.matching(consumer, local.delivered).take(count) {
            local.delivered = seq;
            local.has_delivered = true;
            local.ack_pending.extend(hold.includes(ids.len()).then_some(seq));
            ids.push(message.id);
        }
        ids
    }

    async fn acknowledge(&mut self, site: Site, consumer: Consumer) {
        self.nodes[site].local(consumer).ack_pending.clear();
    }

    async fn stored(&mut self, site: Site) -> Vec<Id> {
        self.nodes[site].stream.after(0).map(|(_, message)| message.id).collect()
    }

    async fn evict(&mut self, site: Site, count: usize) {
        let Node { stream, consumers, .. } = &mut self.nodes[site];
        stream.evicted += count as u64;
        consumers.iter_mut().flatten().for_each(|consumer| consumer.purge(stream.evicted));
    }

    async fn set_link(&mut self, is_up: bool) {
        self.background();
        self.is_linked = is_up;
    }

    async fn stop(&mut self, site: Site) {
        self.background();
        self.is_running[site] = false;
    }

    async fn start(&mut self, site: Site) {
        self.is_running[site] = true;
        self.restart(site).await;
    }

    async fn restart(&mut self, site: Site) {
        self.nodes[site].memory = Memory::default();
    }

    async fn tick(&mut self) {
        let first = self.rng.below(2) as usize;
        (0..2).for_each(|site| self.replicate(site, usize::MAX));
        [first, 1 - first, first].into_iter().for_each(|site| self.round(site));
    }

    async fn command(&mut self, command: Command) -> Result<Vec<Moved>, String> {
        self.background();
        if command.verb == Verb::Promote {
            self.replicate(command.site, usize::MAX);
        }
        let (node, peer) = self.at(command.site);
        match command.verb {
            Verb::Demote => Ok(commands::demote(node, peer, command)),
            Verb::Promote | Verb::Force => commands::promote(node, peer, command),
        }
    }

    async fn status(&mut self, site: Site, consumer: Consumer) -> Status {
        let node = &self.nodes[site];
        node.memory.statuses[consumer].unwrap_or_else(|| node.status(consumer, None, None))
    }
}
