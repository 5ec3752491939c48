//! The event log that the checker decides from: what apps published and what became of it, which operations are stored
//! where, and what was acknowledged. It is written by the fake servers, never by the machines or the driver. What must
//! hold at every moment is checked here as it happens; what must hold in the end, in [`crate::checker`].

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use rhio_core::codec::Decoder;
use rhio_core::headers;
use rhio_core::id::{LogId, OpHash, OpSeq};
use rhio_core::log::commit::Commit;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::{Head, Operation};
use rhio_core::subject::Filter;

use crate::base::{NodeId, ProcId, name};
use crate::config::Config;
use crate::excuse::ExcuseCounts;
use crate::invariant::{Invariant, Problem};
use crate::model::site::Site;
use crate::model::stream::Message;
use crate::model::writes::WriteLog;

/// A message that an app published.
#[derive(Clone, Debug)]
pub struct Published {
    /// Where.
    pub site: NodeId,
    /// In which life of the stream.
    pub created: u64,
    /// Under which number and time.
    pub place: (u64, u64),
    /// On which subject.
    pub subject: String,
    /// Its stream has it no longer: deleted, expired, forgotten, or gone with the stream.
    pub gone: bool,
    /// It is gone because its stream forgot it.
    pub forgotten: bool,
    /// It was deleted, and its stream forgot the delete: subscribers that have counted it as lost need not get it.
    pub returned: bool,
    /// Subscribers need not get it: it is rejected at the source, or too large for the destination.
    pub is_optional: bool,
    /// Nodes that had it for certain when it went away, so that they must have it still.
    pub kept_by: BTreeSet<NodeId>,
}

/// The last commit on a checkpoint subject.
#[derive(Clone, Copy, Debug)]
struct Checkpoint {
    operation: OpSeq,
    /// When a commit last advanced it.
    advanced: u64,
}

/// Everything that happened.
#[derive(Debug)]
pub struct History {
    wanted: BTreeMap<(NodeId, NodeId), Filter>,
    /// By the number that their payloads begin with.
    pub published: Vec<Published>,
    places: BTreeMap<(NodeId, u64, u64), usize>,
    /// Logs, by the site of their authors.
    pub logs: BTreeMap<LogId, (NodeId, LogDescriptor)>,
    operations: BTreeMap<(LogId, u64), Vec<(NodeId, OpHash)>>,
    /// Authors of catalogs that have run beside another process with their key.
    pub twins: BTreeSet<ProcId>,
    /// Messages that were removed from a reader's stream by others than rhio.
    pub removed: BTreeSet<(NodeId, usize)>,
    /// Readers whose state stream has once lost commits. If it was all of them, what came before the first record that
    /// the reader still held counts as had before, and so not as gone.
    pub lost_commits: BTreeSet<NodeId>,
    /// The highest loss count that each checkpoint subject has ever had.
    pub most_gone: BTreeMap<(NodeId, Rc<str>), u64>,
    /// The writes to each site's stream.
    pub writes: Vec<WriteLog>,
    checkpoints: BTreeMap<(NodeId, Rc<str>), Checkpoint>,
    /// What must never happen and did.
    pub failures: Vec<Problem>,
    /// The anomalies that were accepted as they happened.
    pub excuses: ExcuseCounts,
}

/// The number of the message.
pub fn id_of(message: &Message) -> usize {
    id_in(&message.payload)
}

/// The number of the message with this payload.
pub fn id_in(payload: &[u8]) -> usize {
    payload.first_chunk::<8>().map_or(usize::MAX, |bytes| u64::from_be_bytes(*bytes) as usize)
}

/// Whether the message is a copy of another site's: it came through rhio, or with a backup.
pub fn is_replica(message: &Message) -> bool {
    message.header(headers::PUBLIC_KEY).is_some() || message.is_from_backup
}

impl History {
    /// Nothing has happened.
    pub fn new(config: &Config) -> Self {
        let mut wanted = BTreeMap::new();
        for (reader, node) in config.nodes.iter().enumerate() {
            for (author, filter) in &node.subscriptions {
                wanted.insert((reader, *author), filter.clone());
            }
        }
        Self {
            wanted,
            published: Vec::new(),
            places: BTreeMap::new(),
            logs: BTreeMap::new(),
            operations: BTreeMap::new(),
            twins: BTreeSet::new(),
            removed: BTreeSet::new(),
            lost_commits: BTreeSet::new(),
            most_gone: BTreeMap::new(),
            writes: vec![WriteLog::new(config.destination); config.nodes.len()],
            checkpoints: BTreeMap::new(),
            failures: Vec::new(),
            excuses: ExcuseCounts::default(),
        }
    }

    /// Notes what must never happen.
    pub fn fail(&mut self, invariant: Invariant, detail: String) {
        self.failures.push(invariant.violated(detail));
    }

    /// An app's message was stored.
    pub fn publish(&mut self, site: NodeId, created: u64, message: &Message, is_optional: bool) {
        let id = self.published.len();
        debug_assert_eq!(id, id_of(message));
        self.places.insert((site, message.seq, message.time), id);
        self.published.push(Published {
            site,
            created,
            place: (message.seq, message.time),
            subject: message.subject.to_string(),
            gone: false,
            forgotten: false,
            returned: false,
            is_optional,
            kept_by: BTreeSet::new(),
        });
    }

    /// A message was stored in a users' stream.
    pub fn data_stored(&mut self, site: NodeId, message: &Message) {
        let id = id_of(message);
        if !is_replica(message) {
            self.writes[site].foreign_stored(message.time, message.seq);
        } else if self.published[id].site == site {
            self.failures.push(Invariant::NoEcho.violated(format!("echo: message {id} came back to {}", name(site))));
        }
    }

    /// A message went away from a site's stream: an app's, or one that came through rhio.
    pub fn data_gone(&mut self, site: NodeId, message: &Message, forgotten: bool, sites: &[Site]) {
        let id = id_of(message);
        if is_replica(message) {
            if forgotten {
                // The reader lost it; whether it can get it again depends on the source.
                self.published[id].kept_by.remove(&site);
                self.writes[site].forgotten(message.time);
            } else {
                self.removed.insert((site, id));
            }
            return;
        }
        let readers: Vec<_> =
            self.wanted.keys().filter(|(_, author)| *author == site).map(|(reader, _)| *reader).collect();
        let covered = readers.into_iter().filter(|reader| self.is_committed(*reader, id, sites)).collect();
        let published = &mut self.published[id];
        (published.gone, published.forgotten) = (true, published.forgotten || forgotten);
        published.kept_by = covered;
    }

    /// A queue deleted a message because it was acknowledged. A subscriber must have stored it.
    pub fn consumed(&mut self, site: NodeId, message: &Message, sites: &[Site]) {
        self.data_gone(site, message, false, sites);
        let id = id_of(message);
        if self.published[id].kept_by.is_empty() && self.writes.iter().all(|writes| writes.loss_excuse(id).is_none()) {
            self.fail(
                Invariant::StoredBeforeRelease,
                format!("{} acknowledges message {id}, which no subscriber has stored", name(site)),
            );
        }
    }

    /// A reader took a message out because one that belongs before it was missing. It is written again in its turn,
    /// unless the source has lost it meanwhile: then it is lost here too, for the sake of the order.
    pub fn displaced(&mut self, site: NodeId, message: &Message) {
        self.published[id_of(message)].kept_by.remove(&site);
    }

    /// A delete was forgotten: the message is there again.
    pub fn data_back(&mut self, site: NodeId, message: &Message) {
        let id = id_of(message);
        if is_replica(message) {
            self.removed.remove(&(site, id));
        } else {
            (self.published[id].gone, self.published[id].returned) = (false, true);
        }
    }

    /// Whether a reader's state stream covers the message and its users' stream holds it.
    fn is_committed(&self, reader: NodeId, id: usize, sites: &[Site]) -> bool {
        let published = &self.published[id];
        let site = &sites[reader];
        let held = site.data.received().into_iter().any(|message| id_of(message) == id && is_replica(message));
        let covers = |op: &Operation| {
            self.logs.get(&op.log()).is_some_and(|(author, _)| {
                let mut entries = op.records().iter();
                *author == published.site && entries.any(|e| (e.position.seq.0, e.position.time) == published.place)
            })
        };
        held && site.state.from(0).flat_map(operations_of).any(covers)
    }

    /// A message was stored in a state stream.
    pub fn state_stored(&mut self, site: NodeId, message: &Message, sites: &[Site]) {
        if message.subject.starts_with("log.") {
            let descriptor = LogDescriptor::read(&mut Decoder::new(message.payload.clone()));
            if let Ok(descriptor) = descriptor {
                // Its author is the first to store it.
                self.logs.entry(descriptor.id()).or_insert((site, descriptor));
            }
        }
        self.check_rollback(site, message);
        if message.subject.starts_with("ops.")
            && let Ok(commit) = Commit::decode(message.payload.clone())
        {
            let most = self.most_gone.entry((site, Rc::clone(&message.subject))).or_default();
            *most = commit.gone.max(*most);
        }
        for operation in operations_of(message) {
            let key = (operation.log(), operation.seq().0);
            let there = self.operations.entry(key).or_default();
            if let Some((other, _)) = there.iter().find(|(_, hash)| *hash != operation.hash()) {
                let (seq, other, here) = (operation.seq(), name(*other), name(site));
                self.failures.push(
                    Invariant::NoFork
                        .violated(format!("fork: two operations {seq} of one log, at {other} and at {here}")),
                );
            }
            there.push((site, operation.hash()));
            // A checkpoint of a deleted stream says nothing about its successor.
            if message.subject.ends_with(&format!(".{}", sites[site].destination_id())) {
                self.check_commit(site, operation, message.time, sites);
            }
        }
    }

    /// A subscriber's checkpoint must advance, unless its site has lost data since it last did.
    fn check_rollback(&mut self, site: NodeId, message: &Message) {
        let Some(last) = operations_of(message).last() else { return };
        let author = self.logs.get(&last.log()).map(|(author, _)| *author);
        if author.is_none_or(|author| !self.wanted.contains_key(&(site, author))) {
            return;
        }
        let key = (site, Rc::clone(&message.subject));
        let undone = self.checkpoints.get(&key).copied().filter(|previous| last.seq() <= previous.operation);
        let advanced = undone.map_or(message.time, |previous| previous.advanced);
        self.checkpoints.insert(key, Checkpoint { operation: last.seq(), advanced });
        if let Some(Checkpoint { operation, .. }) = undone
            && !self.excuses.accept(self.writes[site].rollback_excuse(advanced))
        {
            let detail = format!("{} moves its checkpoint from operation {operation} to {}", name(site), last.seq());
            self.fail(Invariant::NoFalseRollback, detail);
        }
    }

    /// A message went away from a state stream.
    pub fn state_gone(&mut self, site: NodeId, message: &Message) {
        let about = message.subject.strip_prefix("log.").or_else(|| message.subject.strip_prefix("ops."));
        let log = about.and_then(|rest| rest.split('.').nth(1));
        let theirs = self.logs.iter().any(|(id, (of, _))| *of != site && log.is_some_and(|log| log == id.to_string()));
        if theirs {
            self.lost_commits.insert(site);
        }
        for operation in operations_of(message) {
            if let Some(there) = self.operations.get_mut(&(operation.log(), operation.seq().0))
                && let Some(at) = there.iter().position(|(of, hash)| *of == site && *hash == operation.hash())
            {
                there.remove(at);
            }
        }
    }

    /// A reader's commit must only cover what its users' stream holds, or what the source has no longer.
    fn check_commit(&mut self, site: NodeId, operation: &Operation, now: u64, sites: &[Site]) {
        let Some((author, _)) = self.logs.get(&operation.log()) else { return };
        let Some(filter) = self.wanted.get(&(site, *author)) else { return };
        let ids = operation
            .records()
            .iter()
            .filter_map(|entry| self.places.get(&(*author, entry.position.seq.0, entry.position.time)));
        for id in ids {
            self.writes[site].checkpointed(now, *id);
        }
        let held: BTreeSet<_> = sites[site].data.received().into_iter().filter(|m| is_replica(m)).map(id_of).collect();
        let skipped = sites[site].skipped().seq;
        for entry in operation.records().iter().filter(|entry| entry.position.seq > skipped) {
            let place = (*author, entry.position.seq.0, entry.position.time);
            let Some(&id) = self.places.get(&place) else { continue };
            let published = &self.published[id];
            let missing =
                filter.matches(&published.subject) && !held.contains(&id) && !published.gone && !published.returned;
            // The final check counts these excuses, if the message is still missing then.
            let is_excused = || {
                published.is_optional
                    || self.removed.contains(&(site, id))
                    || self.writes[site].loss_excuse(id).is_some()
            };
            if missing && !is_excused() && !self.excuses.accept(sites[site].in_flight_excuse(now)) {
                let (seq, site) = (operation.seq(), name(site));
                self.failures.push(
                    Invariant::StoredBeforeCheckpoint
                        .violated(format!("{site} commits operation {seq}, and does not hold message {id}")),
                );
            }
        }
    }

    /// A subscriber has acknowledged a log up to `head`.
    pub fn acknowledged(&mut self, site: NodeId, log: LogId, head: Head, now: u64, sites: &[Site]) {
        let there = self.operations.get(&(log, head.seq.0));
        let stored = there.is_some_and(|there| there.contains(&(site, head.hash)));
        if !stored && !self.excuses.accept(sites[site].in_flight_excuse(now)) {
            self.failures.push(Invariant::CheckpointBeforeAck.violated(format!(
                "{} acknowledges operation {} and has not stored it",
                name(site),
                head.seq
            )));
        }
    }

    /// How many nodes read what, for the final check.
    pub fn subscriptions(&self) -> impl Iterator<Item = (NodeId, NodeId, &Filter)> {
        self.wanted.iter().map(|((reader, author), filter)| (*reader, *author, filter))
    }
}

/// The operations in a message of a state stream.
pub fn operations_of(message: &Message) -> &[Operation] {
    if !message.subject.starts_with("ops.") {
        return &[];
    }
    message.decoded.operations.get_or_init(|| {
        let Ok(commit) = Commit::decode(message.payload.clone()) else { return Vec::new() };
        commit.operations.into_iter().filter_map(|raw| Operation::read_stored(raw).ok()).collect()
    })
}
