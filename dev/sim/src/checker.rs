//! Checks the guarantees for messages at the end of a run.

use std::collections::{BTreeMap, BTreeSet};

use rhio_core::id::LogId;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::subject::Filter;
use rhio_messages_proto::identity::source::precedes;

use crate::base::{NodeId, name};
use crate::excuse::{Excuse, Findings};
use crate::invariant::{Invariant, Problem};
use crate::model::history::{id_of, is_replica, operations_of};
use crate::model::stream::Message;
use crate::model::writes::StoredCopy;
use crate::world::World;

/// Adds the violated invariants, and the excuses that were needed.
pub fn check_messages(world: &World, findings: &mut Findings) {
    findings.problems.extend_from_slice(&world.history.failures);
    findings.excuses += &world.history.excuses;
    for (reader, author, filter) in world.history.subscriptions() {
        check(world, reader, author, filter, findings);
    }
    if world.config.queue.is_some() {
        check_drained(world, &mut findings.problems);
    }
}

/// The queue must not keep what a subscriber has stored.
fn check_drained(world: &World, problems: &mut Vec<Problem>) {
    // A subscriber that has finished a closed log reports that only with its first commit of the next one.
    let live = world.history.logs.iter().max_by_key(|(_, (_, log))| log.epoch).map(|(id, _)| *id);
    if !world.sites[0].state.from(0).flat_map(operations_of).any(|operation| Some(operation.log()) == live) {
        return;
    }
    let stored: BTreeSet<_> = world.sites[1..].iter().flat_map(|site| site.data.received()).map(id_of).collect();
    // Below a skip only a receipt releases a message, and receipts are not modelled.
    let skipped = world.sites.iter().map(|site| site.skipped().seq.0).max().unwrap_or_default();
    let kept = world.sites[0].data.from(skipped + 1).map(id_of).filter(|id| stored.contains(id));
    problems.extend(
        kept.map(|id| Invariant::QueueDrained.violated(format!("message {id} is replicated and stays in the queue"))),
    );
}

/// No message may be written twice, even if consumers or rhio have removed the first copy.
fn check_duplicates(world: &World, reader: NodeId, findings: &mut Findings) {
    let history = &world.history;
    let writes = &history.writes[reader];
    let stream = &world.sites[reader].data;
    let stored: BTreeSet<_> = stream.from(0).map(|message| message.time).collect();
    let received: BTreeSet<_> = stream.received().iter().map(|message| message.time).collect();
    let mut latest = BTreeMap::new();
    for copy in writes.copies() {
        let Some(first) = latest.insert(copy.id, copy) else { continue };
        let excuse = if stored.contains(&first.time) {
            None
        } else if received.contains(&first.time) {
            writes.duplicate_excuse(first, copy.time)
        } else if world.config.destination.capabilities.is_queue {
            Some(Excuse::ReplacedInQueue)
        } else {
            // rhio has deleted the first copy, which the stream's consumers may have seen.
            let is_late = |other: &StoredCopy| {
                (first.time..copy.time).contains(&other.time) && other.id < first.id && was_lost(world, other.id)
            };
            let reordering = || writes.copies().iter().any(is_late).then_some(Excuse::RepeatedAfterLateMessage);
            writes.duplicate_excuse(first, copy.time).or_else(reordering)
        };
        if !findings.excuses.accept(excuse) {
            let detail = format!("{} receives message {} twice", name(reader), copy.id);
            findings.problems.push(Invariant::Once.violated(detail));
        }
    }
}

/// Whether a message may have counted as lost, and become available later: the destination's size limit is lifted, or
/// the source has undone its delete.
fn was_lost(world: &World, id: usize) -> bool {
    let published = &world.history.published[id];
    published.is_optional || published.returned
}

/// Messages must be in source order. In a queue, that is the order of their first copies.
fn check_order(world: &World, reader: NodeId, stored: &[usize], findings: &mut Findings) {
    let destination = world.config.destination;
    let writes = &world.history.writes[reader];
    let written: Vec<_> = writes.copies().iter().map(|copy| copy.id).collect();
    let is_final = destination.capabilities.is_queue || destination.options.is_idempotent();
    // Numbers follow the order of publishing, so they must grow within each incarnation of the source stream.
    let mut incarnations: BTreeMap<u64, BTreeSet<usize>> = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for &id in if destination.capabilities.is_queue { &written } else { stored } {
        let published = &world.history.published[id];
        if !seen.insert(id) {
            continue;
        }
        let before = incarnations.entry(published.created).or_default();
        // A message that was deleted before it was signed can only come late when a restore brings it back.
        let is_restored = published.returned && world.config.faults.mean_restore > 0;
        if is_restored || is_final && was_lost(world, id) {
            findings.excuses.accept(before.range(id..).next().map(|_| Excuse::LateAfterLoss));
            continue;
        }
        if let Some(ahead) = before.range(id..).find(|ahead| writes.late_excuse(id, **ahead).is_none()) {
            let detail = format!("{} holds message {id} after message {ahead}", name(reader));
            findings.problems.push(Invariant::Ordered.violated(detail));
        } else {
            findings.excuses.accept(before.range(id..).find_map(|ahead| writes.late_excuse(id, *ahead)));
        }
        before.insert(id);
    }
}

/// Checks one subscription.
fn check(world: &World, reader: NodeId, author: NodeId, filter: &Filter, findings: &mut Findings) {
    let history = &world.history;
    let (from, to) = (name(author), name(reader));
    // A backup has all subjects.
    let is_subscribed = |m: &&Message| is_replica(m) && (!m.is_from_backup || filter.matches(m.subject.as_bytes()));
    let replicas = world.sites[reader].data.received().into_iter().filter(is_subscribed).map(id_of);
    let here: Vec<_> = replicas.filter(|id| history.published[*id].site == author).collect();
    for id in here.iter().filter(|id| !filter.matches(&history.published[**id].subject)) {
        let detail = format!("{to} holds message {id} of {from}, which it did not ask for");
        findings.problems.push(Invariant::Subscribed.violated(detail));
    }
    check_duplicates(world, reader, findings);
    check_order(world, reader, &here, findings);
    let Findings { problems, excuses } = findings;
    let seen: BTreeSet<_> = here.iter().copied().collect();
    if world.config.replicas.as_ref().is_some_and(|replicas| replicas.author_leaves) {
        check_without_author(world, reader, author, &seen, problems);
        return;
    }
    let mut first: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for published in here.iter().map(|id| &history.published[*id]) {
        first.entry(published.created).and_modify(|at| *at = published.place.min(*at)).or_insert(published.place);
    }
    let mut gone = Vec::new();
    let has_current_key = |log| history.logs.get(&log).is_some_and(|(_, log)| log.author == world.public_key(author));
    let listed = covered(world, reader, author, has_current_key);
    let covered = covered(world, reader, author, |_| true);
    for (id, published) in history.published.iter().enumerate() {
        let wanted = published.site == author && filter.matches(&published.subject);
        if !wanted || seen.contains(&id) || history.removed.contains(&(reader, id)) {
            continue;
        }
        let excuse = if published.is_optional {
            Some(Excuse::Unreplicable)
        } else if published.returned {
            Some(Excuse::DeletedAndRestored)
        } else {
            history.writes[reader].loss_excuse(id)
        };
        if excuses.accept(excuse) {
            continue;
        }
        let is_before_first = first.get(&published.created).is_some_and(|first| published.place < *first);
        if !published.gone && published.place.0 > world.sites[reader].skipped().seq.0 {
            problems.push(Invariant::Delivered.violated(format!("{to} lacks message {id} of {from}")));
        } else if published.kept_by.contains(&reader) {
            problems.push(Invariant::Delivered.violated(format!("{to} had message {id} of {from} and lost it")));
        } else if published.forgotten {
            excuses.add(Excuse::LostAtSource);
        } else if covered.contains(&published.place) {
            if is_before_first && history.lost_commits.contains(&reader) {
                excuses.add(Excuse::PresumedExpired);
            } else if !listed.contains(&published.place) {
                excuses.add(Excuse::LostUnderEarlierKey);
            } else {
                gone.push(id);
            }
        }
    }
    let counted = counted(world, reader, author);
    // Under a narrower filter it is unknown whether a lost record matched.
    let published = world.config.nodes[author].publishes.as_ref();
    if published.is_some_and(|all| !filter.covers(all)) {
        return;
    }
    if counted < gone.len() as u64 {
        problems.push(
            Invariant::LossesCounted
                .violated(format!("{to} counts {counted} messages of {from} as gone, and lacks {gone:?}")),
        );
    }
}

/// With the author gone for good, what one reader has all others must have, as far as the author lets it forward that.
fn check_without_author(
    world: &World,
    reader: NodeId,
    author: NodeId,
    seen: &BTreeSet<usize>,
    problems: &mut Vec<Problem>,
) {
    let history = &world.history;
    let liar = world.config.replicas.as_ref().and_then(|replicas| replicas.liar);
    let whole = world.config.nodes[author].publishes.as_ref();
    let wanted = world.config.wanted(reader, author);
    let others = world.config.readers(author).into_iter().filter(|other| *other != reader && Some(*other) != liar);
    for other in others.filter(|other| world.config.wanted(*other, author) == whole) {
        let state = world.sites[other].state.from(0).filter(|message| message.subject.starts_with("grant."));
        let Some(grant) = state.map(Message::grant).next_back() else {
            continue;
        };
        let covered = covered(world, other, author, |log| grant.statement().terms(grant.by(), log).is_some());
        for id in world.sites[other].data.from(0).filter(|message| is_replica(message)).map(id_of) {
            let published = &history.published[id];
            let is_wanted = published.site == author && wanted.is_some_and(|wanted| wanted.matches(&published.subject));
            if is_wanted && !seen.contains(&id) && covered.contains(&published.place) {
                problems.push(Invariant::Delivered.violated(format!(
                    "{} lacks message {id}, which {} has",
                    name(reader),
                    name(other)
                )));
            }
        }
    }
}

/// The places in the author's stream that the reader's cursors cover. (A cursor that went back covers less than what is
/// stored of its log; the rest may be gone together with the author's own copy of that log.)
fn covered(world: &World, reader: NodeId, author: NodeId, counts: impl Fn(LogId) -> bool) -> BTreeSet<(u64, u64)> {
    let site = &world.sites[reader];
    // Copies of earlier lives of the reader's stream say nothing of what it holds now.
    let life = format!(".{}", site.destination_id());
    let copies = site.state.from(0).filter(|message| message.subject.ends_with(&life));
    let operations: Vec<_> = copies.flat_map(operations_of).filter(|operation| counts(operation.log())).collect();
    let cursors: BTreeMap<_, _> = operations.iter().map(|operation| (operation.log(), operation.seq())).collect();
    let mut covered = BTreeSet::new();
    let mut reached = BTreeMap::new();
    for operation in operations.iter().filter(|operation| operation.seq() <= cursors[&operation.log()]) {
        if let Some((site, log)) = world.history.logs.get(&operation.log())
            && *site == author
        {
            // A message that a later log has passed without listing it was deleted before that one was signed.
            let later =
                reached.values().filter(|(of, _): &&(&LogDescriptor, _)| of.same_origin(log) && of.epoch > log.epoch);
            let passed = later.map(|(_, through)| *through).collect::<Vec<_>>();
            let positions = operation.records().iter().map(|entry| entry.position);
            let unpassed = positions.filter(|at| !passed.iter().any(|through| precedes(*at, *through)));
            covered.extend(unpassed.map(|at| (at.seq.0, at.time)));
            reached.insert(operation.log(), (log, operation.through()));
        }
    }
    covered
}

/// How many records the reader says were gone before it got them.
fn counted(world: &World, reader: NodeId, author: NodeId) -> u64 {
    let site = &world.sites[reader];
    let logs = world.history.logs.iter().filter(|(_, (site, _))| *site == author);
    let subjects =
        logs.map(|(id, (_, descriptor))| format!("ops.{}.{id}.{}", descriptor.author, site.destination_id()));
    if world.config.destination.capabilities.is_queue && world.history.lost_commits.contains(&reader) {
        // Without checkpoints, a loss before a queue's first remaining message looks consumed. It was counted earlier.
        return subjects.filter_map(|subject| world.history.most_gone.get(&(reader, subject.into()))).sum();
    }
    let last = subjects.filter_map(|subject| site.state.last_of(&subject));
    last.filter_map(|m| rhio_core::log::commit::Commit::decode(m.payload.clone()).ok()).map(|commit| commit.gone).sum()
}
