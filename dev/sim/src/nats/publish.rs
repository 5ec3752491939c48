//! How a destination stream handles a subscriber's writes: conditions, message ids and fast ingest batches. Also the
//! workers that consume a queue.

use crate::base::{MS, NodeId, US, name};
use crate::model::clients::{ClientId, Which};
use crate::model::history::{id_in, is_replica};
use crate::model::publish::{Batch, BatchPart, Publish, Rejection, Reply, ReplyTo};
use crate::model::raft::Raft;
use crate::model::stream::{MESSAGE_ID, Message};
use crate::model::writes::Incident;
use crate::world::World;

impl World {
    /// Handles a write that has reached the site.
    pub(super) fn execute_publish(&mut self, client: ClientId, site: NodeId, publish: Publish) {
        self.strike_at_write(site);
        let now = self.now;
        let reply_to = publish.reply_to;
        let mut replies = Vec::new();
        match &mut self.sites[site].data_raft {
            Raft::Stable => replies = self.accept(client, site, publish),
            Raft::Electing(election) if election.replicated > 0 => {
                election.replicated -= 1;
                self.accept(client, site, publish);
                self.ack_lost(client);
            }
            Raft::Electing(election) => {
                if !election.is_silent {
                    replies.push(Reply::Rejected(Rejection::NoResponders));
                }
                self.write_dropped(client, site, &publish);
            }
            Raft::Partitioned(partition) => {
                // The deposed leader checks the condition against its own sequence, and acknowledges nothing.
                let is_rejected = publish.expected_last.is_some_and(|last| last != partition.assigned);
                partition.assigned += u64::from(!is_rejected);
                let wins = partition.wins;
                if now >= partition.elected_at {
                    replies = self.accept(client, site, publish);
                } else {
                    self.write_dropped(client, site, &publish);
                }
                if is_rejected {
                    let at = if self.rng.chance(wins) { 0 } else { replies.len() };
                    replies.insert(at, Reply::Rejected(Rejection::WrongLastSequence));
                }
            }
        }
        replies.into_iter().for_each(|reply| self.reply(client, reply_to, reply));
    }

    /// The leader's handling of a write.
    fn accept(&mut self, client: ClientId, site: NodeId, publish: Publish) -> Vec<Reply> {
        match publish.reply_to {
            ReplyTo::Batch(part) => self.accept_in_batch(client, site, publish, part),
            ReplyTo::Mark(_) => vec![self.store(client, site, publish)],
        }
    }

    /// A batch stores a prefix of its messages: it ends at the first one that is missing or rejected. It skips a
    /// duplicate, and counts it.
    fn accept_in_batch(&mut self, client: ClientId, site: NodeId, publish: Publish, part: BatchPart) -> Vec<Reply> {
        let ended = |batch: Batch| Reply::Ended { count: batch.count, last: batch.last };
        let open = match self.client(client).batches.remove(&part.id) {
            Some(batch) if batch.count == part.index || part.allows_gaps => Ok(batch),
            Some(batch) => Err(ended(batch)),
            None if part.index > 0 => Err(Reply::Rejected(Rejection::UnknownBatch)),
            None if self.faulty && self.rng.chance(self.config.faults.declined_batch) => {
                Err(Reply::Rejected(Rejection::TooManyBatches))
            }
            None => Ok(Batch::default()),
        };
        let mut batch = match open {
            Ok(batch) => batch,
            Err(reply) => {
                self.write_dropped(client, site, &publish);
                return vec![reply];
            }
        };
        match self.store(client, site, publish) {
            Reply::Stored { is_duplicate: true, .. } => {}
            Reply::Stored { seq, .. } => batch.last = seq,
            rejected if part.index == 0 => return vec![rejected],
            rejected => return vec![rejected, ended(batch)],
        }
        batch.count = part.index + 1;
        if part.is_last {
            return vec![ended(batch)];
        }
        self.client(client).batches.insert(part.id, batch);
        Vec::new()
    }

    /// Checks a message's id and condition, and appends it.
    fn store(&mut self, client: ClientId, site: NodeId, publish: Publish) -> Reply {
        let id = id_in(&publish.payload);
        let stream = &self.sites[site].data;
        let message_id = publish.headers.iter().find(|(name, _)| name == MESSAGE_ID);
        if let Some(seq) = message_id.and_then(|(_, message_id)| stream.seq_of_id(message_id)) {
            self.note(|| format!("NATS {}: message {id} is a duplicate of {seq}", name(site)));
            return Reply::Stored { seq, is_duplicate: true };
        }
        if publish.expected_last.is_some_and(|last| last != stream.last()) {
            self.write_dropped(client, site, &publish);
            self.history.writes[site].rejected(client);
            return Reply::Rejected(Rejection::WrongLastSequence);
        }
        let time = self.stamp();
        let Publish { subject, headers, payload, expected_last, reply_to } = publish;
        let appended = self.sites[site].data.append(time, &subject, headers, payload, None);
        let message = appended.expect("an unconditional append");
        let seq = message.seq;
        self.note(|| format!("NATS {}: stores message {id} as {seq}, {expected_last:?}, {reply_to:?}", name(site)));

        let missing = &mut self.client(client).missing;
        missing.remove(&id);
        let overtaken = missing.range(..id).copied().collect();
        self.history.writes[site].stored(time, id, client, overtaken);
        self.stored(site, Which::Data, &message);
        Reply::Stored { seq, is_duplicate: false }
    }

    /// Records a write that is not stored.
    pub(super) fn write_dropped(&mut self, client: ClientId, site: NodeId, publish: &Publish) {
        let id = id_in(&publish.payload);
        self.note(|| format!("NATS {}: does not store message {id}, {:?}", name(site), publish.reply_to));
        self.client(client).missing.insert(id);
        self.history.writes[site].dropped(self.now, id, client);
    }

    /// Records that a reply to a write is lost, although the connection works.
    pub(super) fn ack_lost(&mut self, client: ClientId) {
        let site = self.client(client).site;
        self.history.writes[site].record(self.now, Incident::AckLost);
        self.history.writes[site].reply_lost(client);
    }

    /// Sends a reply to a write, unless it gets lost. A connection's replies arrive in order.
    pub(super) fn reply(&mut self, id: ClientId, reply_to: ReplyTo, reply: Reply) {
        let site = self.client(id).site;
        if self.client(id).broken {
            return self.history.writes[site].reply_lost(id);
        }
        if self.faulty && self.rng.chance(self.config.faults.lost_answer) {
            self.note(|| format!("NATS {}: loses {reply:?} to {reply_to:?}", name(site)));
            return self.ack_lost(id);
        }
        let now = self.now;
        let earliest = now + self.rng.between(50 * US, 1500 * US);
        let client = self.client(id);
        client.replied_at = earliest.max(client.replied_at + 1);
        let arrival = client.replied_at;
        client.replies.push_back((arrival, reply_to, reply));
        let proc = client.proc;
        self.after(arrival - now, move |w| w.wake(proc));
    }

    /// Has a worker take a message later, if the site's stream is a destination queue.
    pub(super) fn dispatch_job(&mut self, site: NodeId, message: &Message) {
        let is_destination = !self.config.nodes[site].subscriptions.is_empty();
        let Some(workers) = self.config.destination.workers.filter(|_| is_destination) else { return };
        let delay = self.rng.below(workers.max_delay);
        let seq = if workers.is_ordered { 0 } else { message.seq };
        self.after(delay, move |w| w.consume(site, seq));
    }

    /// A worker consumes the first message from `seq` on.
    fn consume(&mut self, site: NodeId, seq: u64) {
        let server = &mut self.sites[site];
        if !server.up || server.data_raft.leader(self.now).is_none() {
            self.after(100 * MS, move |w| w.consume(site, seq));
        } else if let Some(message) = server.data.consume(seq) {
            self.note(|| format!("a worker at {} consumes {}", name(site), message.seq));
            if is_replica(&message) {
                self.history.writes[site].processed(id_in(&message.payload));
            }
            self.history.writes[site].removed(self.now, message.time);
        }
    }
}
