//! `rhio promote` and `rhio demote` at one site, in the order of the router's `promotion.rs` and `demotion.rs`.

use rhio_messages_proto::consumers::promotion::{BacklogDifference, PromotionCandidate, PromotionMode, PromotionPlan};
use rhio_messages_proto::consumers::roles::{PromotionKind, Role, SiteRelation, compare};
use rhio_messages_proto::consumers::tally::{Backlog, BacklogScan, Checksum};
use testkit::failover::{CONSUMERS, Command, Consumer, Moved, Verb};

use crate::failover::node::{Node, Snapshot, filters};

/// What a promotion is about to do with one consumer.
struct Case {
    moved: Moved,
    activates: bool,
    kind: Option<PromotionKind>,
}

pub fn demote(node: &mut Node, peer: Option<&Node>, command: Command) -> Vec<Moved> {
    let demote = |consumer| {
        let local = node.describe(consumer).expect("a local consumer");
        if local.site.role == Role::Active {
            node.entry(consumer).demote(local.floor, local.delivered, true);
        }
        node.local(consumer).is_paused = true;
        node.memory.statuses[consumer] = None;
        let source = peer.and_then(|peer| peer.describe(consumer));
        let local = node.describe(consumer).expect("a local consumer").site;
        let yields = |source: Snapshot| {
            PromotionCandidate { local, source: source.site, is_shared: true, is_source_current: true }
                .yields(PromotionMode::Planned)
        };
        let gives_up_position = local.role == Role::Demoted && source.is_none_or(yields);
        Moved { consumer, gives_up_position, ..Moved::default() }
    };
    let moved: Vec<Moved> = command.consumers().map(demote).collect();
    let has_successor = |consumer| {
        let (Some(local), Some(source)) = (node.describe(consumer), peer.and_then(|it| it.describe(consumer))) else {
            return false;
        };
        local.site.role == Role::Demoted && compare(local.site, source.site, true) == SiteRelation::Follows
    };
    if command.consumers().any(has_successor) {
        for consumer in 0..CONSUMERS.len() {
            node.round(consumer, peer, None);
        }
    }
    moved
}

/// Promotes all of the command's consumers, or none.
pub fn promote(node: &mut Node, peer: Option<&Node>, command: Command) -> Result<Vec<Moved>, String> {
    let force = command.verb == Verb::Force;
    if !force && peer.is_none() {
        return Err("the source does not reply".to_owned());
    }
    let results: Vec<_> = command.consumers().map(|consumer| examine(node, peer, command, consumer)).collect();
    let cases = results.into_iter().collect::<Result<Vec<_>, _>>()?;
    if !force && !cases.iter().any(|case| case.activates) {
        let is_forced = |consumer| node.candidate(consumer, true).unwrap().plan(true) == PromotionPlan::RefuseForced;
        if command.consumers().any(is_forced) {
            return Err("already active since a forced promotion".to_owned());
        }
    }
    for case in cases.iter().filter(|case| case.activates) {
        let consumer = case.moved.consumer;
        let source = node.snapshots[consumer].map(|source| source.site);
        let position = node.local(consumer).position();
        node.entry(consumer).promote(case.kind, source, position);
        node.local(consumer).is_paused = false;
        node.memory.statuses[consumer] = None;
    }
    Ok(cases.into_iter().map(|case| case.moved).collect())
}

fn examine(node: &mut Node, peer: Option<&Node>, command: Command, consumer: Consumer) -> Result<Case, String> {
    let force = command.verb == Verb::Force;
    let mode = if force { PromotionMode::Forced } else { PromotionMode::Planned };
    node.round(consumer, peer, Some(mode));
    if !force && prove(node, peer, consumer).is_some_and(|proof| proof.skipped > 0) {
        // The rest of the backlog may lie before the position.
        node.memory.looked_back[consumer] = None;
        node.round(consumer, peer, Some(mode));
    }
    let local = node.describe(consumer).expect("a local consumer");
    let source = node.snapshots[consumer].expect("a snapshot");
    let candidate = node.candidate(consumer, peer.is_some()).expect("a consumer at both sites");
    let leads = candidate.relation() == SiteRelation::Leads;
    let proof = if leads { Some(BacklogDifference::default()) } else { prove(node, peer, consumer) };
    let moved = Moved {
        consumer,
        replayed: Some(if !force || (leads && peer.is_some()) { 0 } else { local.backlog }),
        skipped: proof.map(|proof| proof.skipped),
        is_source_active: peer.is_some() && source.site.role == Role::Active,
        is_source_unknown: peer.is_none(),
        is_lagging: peer.is_some_and(|peer| !node.lacks(peer).is_empty()),
        keeps_position: force && candidate.relation() == SiteRelation::Diverged,
        gives_up_position: false,
    };
    if force {
        let kind = candidate.forced_kind();
        return Ok(Case { moved, activates: kind.is_some() || local.site.role != Role::Active, kind });
    }
    let is_source_idle = node.entry(consumer).source.as_ref().is_some_and(|(_, floor)| *floor == source.delivered);
    let is_idle = source.in_flight == 0 && (candidate.relation() != SiteRelation::Diverged || local.in_flight == 0);
    let activates = match candidate.plan(is_source_idle) {
        PromotionPlan::Resume => true,
        PromotionPlan::Prove
            if is_idle && source.site.role != Role::Active && proof.is_some_and(BacklogDifference::holds) =>
        {
            true
        }
        PromotionPlan::Keep | PromotionPlan::RefuseForced => false,
        plan @ (PromotionPlan::Prove | PromotionPlan::RefuseBothActive) => {
            return Err(format!("{plan:?} {candidate:?} {proof:?}"));
        }
    };
    Ok(Case { moved, activates, kind: Some(candidate.planned_kind()) })
}

fn prove(node: &mut Node, peer: Option<&Node>, consumer: Consumer) -> Option<BacklogDifference> {
    let source = node.snapshots[consumer]?;
    let counted = peer.map(|peer| {
        let mut checksum = Checksum::default();
        let count = peer.stream.matching(consumer, source.floor).inspect(|(seq, _)| checksum.insert(*seq)).count();
        Backlog { count: count as u64, checksum: Some(checksum) }
    });
    let next = node.local(consumer).delivered + 1;
    let mut tally = BacklogScan::new(filters(consumer), source.floor, next, source.last_seq);
    tally.base = node.entry(consumer).base;
    tally.include_drill(node.entry(consumer).drill_start());
    if counted.is_none() {
        tally.limit_in_flight(source.delivered, source.in_flight as u64);
    }
    node.scan(&mut tally, peer);
    let backlog = counted.unwrap_or(Backlog { count: source.backlog, checksum: None });
    BacklogDifference::of(&tally, backlog).filter(|proof| peer.is_some() || proof.skipped > 0 || tally.covers(backlog))
}
