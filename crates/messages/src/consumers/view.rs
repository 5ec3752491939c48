//! Computes the failover status of each consumer after a periodic update (a *round*) of a subscription's consumers.
//!
//! A `Following` consumer is a paused copy that rhio moves along with the source site's. It is *ready* if it could be
//! promoted. Its *shortfall* is the number of the source's pending messages that it lacks, and it is *pinned* by a
//! message that it cannot pass, because the source does not have it or has not located it yet. A `candidate` pairs a
//! local consumer with the source's, and `has_other_owner` means that another subscription manages the consumer.
//! A `cursor` is the scan that moved a copy. It is `completed` once it has passed all that the source has acknowledged.

use rhio_api::model::{ActiveSite, ConsumerRole, FollowedConsumer};
use rhio_core::settings::router::ConsumerPatterns;
use rhio_messages_proto::consumers::cursor::StopReason;
use rhio_messages_proto::consumers::roles::{Role, SiteRelation};
use rhio_nats::consumers::ConsumerSnapshot;
use rhio_replication::consumer_config as config;
use rhio_replication::runtime::clock::now_millis;
use rhio_replication::status::text::counted;

use super::destination::Destination;
use super::outcome::{CONFLICT_REMEDY, Outcome, both_active_remedy};
use crate::consumer_state::{ConsumerStatus, MAX_AGE_SECONDS, RoundCache, age};

/// Replaces the status of all consumers. `is_replicated` means that every message of the source's snapshot is here.
pub fn show(
    destination: &Destination<'_>,
    cache: &RoundCache,
    outcomes: &[Outcome],
    source_replied: bool,
    is_replicated: bool,
) {
    let follower = destination.cx.consumers.follower(destination.subscription.status.id());
    let mut view = follower.view.lock();
    let earlier = std::mem::take(&mut view.rows);
    let round = Round { destination, time: cache.snapshot.as_ref().map(|it| it.time), source_replied, is_replicated };
    for outcome in outcomes {
        let earlier = earlier.iter().find(|row| row.consumer.name == outcome.name && row.consumer.role == outcome.role);
        view.rows.push(round.row(outcome, earlier));
    }
    view.replicated = cache.replicated;
    view.may_be_empty = cache.snapshot.is_some() && destination.subscription.status.pattern().is_some();
    view.unmatched = if cache.snapshot.is_some() { unmatched_in_stream(destination, outcomes) } else { Vec::new() };
}

/// Shows a command's result until the next round has compared it with the source.
pub fn show_moved(destination: &Destination<'_>, name: &str, role: ConsumerRole) {
    let follower = destination.cx.consumers.follower(destination.subscription.status.id());
    let round = Round { destination, time: None, source_replied: false, is_replicated: false };
    let mut row = round.row(&Outcome { name: name.to_owned(), role, ..Outcome::default() }, None);
    row.consumer.reason = None;
    row.consumer.ready = (role == ConsumerRole::Following).then_some(false);
    let rows = &mut follower.view.lock().rows;
    rows.retain(|it| it.consumer.name != name);
    rows.insert(rows.partition_point(|it| it.consumer.name.as_str() < name), row);
}

/// The subscription's patterns that select nothing. One of a pattern's many streams need not have any consumer.
pub fn unmatched(destination: &Destination<'_>, outcomes: &[Outcome]) -> Vec<String> {
    if destination.subscription.status.has_pattern() { Vec::new() } else { unmatched_in_stream(destination, outcomes) }
}

fn unmatched_in_stream(destination: &Destination<'_>, outcomes: &[Outcome]) -> Vec<String> {
    let names = || outcomes.iter().map(|outcome| &outcome.name).chain(destination.consumers.keys());
    let mut patterns = destination.subscription.consumers().0;
    patterns.retain(|pattern| {
        let pattern = ConsumerPatterns(vec![pattern.clone()]);
        !names().any(|name| pattern.matches(name))
    });
    patterns
}

struct Round<'a> {
    destination: &'a Destination<'a>,
    /// When the snapshot of the source's consumers was requested, in milliseconds since the Unix epoch.
    time: Option<u64>,
    source_replied: bool,
    is_replicated: bool,
}

impl Round<'_> {
    fn row(&self, outcome: &Outcome, earlier: Option<&ConsumerStatus>) -> ConsumerStatus {
        let local = self.destination.consumers.get(&outcome.name);
        let active = self.active(outcome);
        let is_compared = self.source_replied && !outcome.has_other_owner && outcome.role != ConsumerRole::Unsupported;
        let is_diverged = is_compared && outcome.relation() == Some(SiteRelation::Diverged);
        let last_shortfall = earlier.and_then(|row| row.shortfall);
        // The sites' counts are not read at one instant, so a shortfall shows as `missing` only in its second round.
        let (shortfall, missing) = match self.shortfall(outcome) {
            Some(count) => (Some(count), Some(if last_shortfall > Some(0) { count } else { 0 })),
            None if outcome.cursor.is_none() => (None, None),
            None => (last_shortfall, earlier.and_then(|row| row.consumer.missing)),
        };
        let blocker = match missing {
            _ if active == ActiveSite::Both && outcome.role != ConsumerRole::Unsupported => {
                outcome.candidate.map(|it| format!("it is active at both sites; {}", both_active_remedy(&it)))
            }
            _ if is_diverged => Some(format!("neither site follows the other; {CONFLICT_REMEDY}")),
            Some(count @ 1..) => {
                Some(format!("this site lacks {} still pending at the source", counted(count, "message")))
            }
            _ if outcome.cursor.is_some() && outcome.differing_setting.is_some() => {
                outcome.differing_setting.as_ref().map(|key| format!("its setting '{key}' differs from the source's"))
            }
            _ => self.standby_problem(outcome, active).map(str::to_owned),
        };
        let ready = match outcome.role {
            _ if blocker.is_some() => Some(false),
            ConsumerRole::Unsupported => Some(false),
            // A shortfall that is not confirmed yet must not make a new standby ready.
            ConsumerRole::Following if shortfall > Some(0) => earlier.and_then(|it| it.consumer.ready).or(Some(false)),
            ConsumerRole::Following => Some(outcome.candidate.is_some()),
            ConsumerRole::Local | ConsumerRole::Promoted => None,
        };
        let cursor = outcome.cursor.as_ref();
        let pin = cursor.filter(|cursor| matches!(cursor.stop, Some(StopReason::Absent | StopReason::Unknown)));
        let consumer = FollowedConsumer {
            name: outcome.name.clone(),
            role: outcome.role,
            active,
            term: self.destination.ownership.term(&outcome.name).number,
            ready,
            missing,
            next_sequence: local.map(ConsumerSnapshot::position),
            source_ack_floor: outcome.source.as_ref().map(|source| source.consumer.floor()),
            age_seconds: None,
            pinned_by: pin.map(|cursor| cursor.next),
            reason: blocker.or_else(|| outcome.reason.clone()),
        };
        let inactive_since = earlier.and_then(|row| row.inactive_since).unwrap_or_else(now_millis);
        ConsumerStatus {
            consumer,
            applied: self.applied(outcome, earlier.and_then(|row| row.applied)),
            since: earlier.map_or_else(now_millis, |row| row.since),
            inactive_since: (active == ActiveSite::Neither && is_compared).then_some(inactive_since),
            is_diverged,
            shortfall,
        }
    }

    fn active(&self, outcome: &Outcome) -> ActiveSite {
        let is_here = self.destination.site(&outcome.name).is_some_and(|site| site.role == Role::Active);
        let source = outcome.source.as_ref().filter(|source| self.source_replied && source.site.role == Role::Active);
        match source {
            // A source without a subscription of its own can only be paused by hand, which leaves its role `Active`.
            Some(source) if is_here && config::paused_until(&source.consumer).is_none() => ActiveSite::Both,
            _ if is_here => ActiveSite::Here,
            Some(_) => ActiveSite::Source,
            None if self.source_replied => ActiveSite::Neither,
            None => ActiveSite::Unknown,
        }
    }

    /// Why the other site could not take over a consumer that is active here.
    fn standby_problem(&self, outcome: &Outcome, active: ActiveSite) -> Option<&'static str> {
        if active != ActiveSite::Here || outcome.has_other_owner || !self.destination.shares(&outcome.name) {
            None
        } else if self.time.is_none_or(|time| age(time) > MAX_AGE_SECONDS) {
            Some("the other site does not reply")
        } else {
            outcome.source.is_none().then_some("the other site has no copy of it")
        }
    }

    /// A lower bound of the source's pending messages that a copy lacks. It needs no scan.
    fn shortfall(&self, outcome: &Outcome) -> Option<u64> {
        outcome.completed().filter(|_| self.is_replicated)?;
        let local = self.destination.consumers.get(&outcome.name)?;
        Some(outcome.source.as_ref()?.consumer.backlog().saturating_sub(local.backlog()))
    }

    /// The time of the last snapshot that was fully applied. A copy that is held back by a message that the source
    /// lacks keeps its earlier time. A consumer that `Leads`, whose position the source takes, has nothing to apply.
    fn applied(&self, outcome: &Outcome, before: Option<u64>) -> Option<u64> {
        let keeps_position = outcome.role == ConsumerRole::Following && outcome.relation() == Some(SiteRelation::Leads);
        match outcome.completed() {
            Some(cursor) if cursor.is_held_back() => before.or(self.time),
            Some(_) => self.time.or(before),
            None if keeps_position => self.time,
            None => before,
        }
    }
}
