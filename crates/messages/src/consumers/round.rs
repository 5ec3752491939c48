//! One periodic update (a *round*) of the paused local copies of a source site's consumers, from a snapshot of them.
//!
//! It assigns roles, creates or updates each copy, and scans the local stream: backwards for messages that the source
//! has not acknowledged, then forwards past those that it has. It then resets the copy to that position. A *demoted*
//! consumer keeps its own position until it has a *successor*: the same consumer at the other site, promoted after that
//! demotion. A *drill* is a forced promotion that was only a test. A `floor` is an ack floor, a `candidate` pairs a
//! local consumer with the source's, and `has_other_owner` means that another subscription manages the consumer.

use std::collections::HashMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use rhio_api::model::ConsumerRole;
use rhio_messages_proto::consumers::cursor::{ConsumerCursor, DestinationVisitor, StopReason};
use rhio_messages_proto::consumers::promotion::PromotionMode;
use rhio_messages_proto::consumers::roles::{Role, SiteRelation};
use rhio_nats::consumers::{Change, Mode};
use rhio_replication::consumer_config as config;
use tokio::time::Instant;

use super::destination::Destination;
use super::outcome::{Outcome, SourceConsumer, effective_floor};
use super::scan::Scanner;
use super::{claims, view};
use crate::consumer_state::{BackwardScan, RoundCache};
use crate::description::DescribedStream;

/// How long a routine round scans. The next one continues from there.
pub const SCAN_BUDGET: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Default)]
pub struct Options<'a> {
    /// The snapshot has just been fetched. Otherwise the source is unreachable, and the snapshot is the last known one.
    pub source_replied: bool,
    /// Every message that the snapshot describes has been replicated.
    pub is_replicated: bool,
    pub promotion: Option<Promoting<'a>>,
    pub budget: Duration,
}

#[derive(Clone, Copy)]
pub struct Promoting<'a> {
    /// The only consumer that it moves.
    pub consumer: Option<&'a str>,
    pub mode: PromotionMode,
}

/// Applies the cached snapshot. One consumer's failure becomes its reason, and does not stop the others.
pub async fn run(
    destination: &mut Destination<'_>,
    cache: &mut RoundCache,
    options: Options<'_>,
) -> Result<Vec<Outcome>> {
    let mut outcomes = claims::claim_all(destination, cache).await;
    record_later_terms(destination, &outcomes)?;
    destination.save().await?;
    let promoted = outcomes.iter().filter(|it| it.role == ConsumerRole::Promoted).map(|it| it.name.as_str()).collect();
    resume(destination, promoted).await?;
    Box::pin(renew(destination, &mut cache.renewals, &mut outcomes)).await;
    // Taken, so that a cancelled round leaves no result that it has not applied.
    let mut backward_scans = std::mem::take(&mut cache.backward_scans);
    let deadline = Instant::now() + options.budget;
    for (index, stream) in cache.streams().iter().enumerate() {
        let mut cursors = Vec::new();
        for outcome in &mut outcomes {
            let is_movable = outcome.role == ConsumerRole::Following && outcome.reason.is_none();
            let Some(source) = outcome.source.as_ref().filter(|it| is_movable && it.stream == index) else { continue };
            let backward = backward_scans.remove(&outcome.name);
            match Box::pin(start(destination, stream, source, backward, options, deadline)).await {
                Ok(None) => {}
                Ok(Some((mut cursor, backward))) => {
                    let is_scanning_back = backward.as_ref().is_some_and(|backward| !backward.is_done);
                    if let Some(earlier) = cache.cursors.get(&outcome.name).filter(|_| !is_scanning_back) {
                        cursor.reuse(earlier);
                    }
                    outcome.backward = backward;
                    let cursor = outcome.cursor.insert(cursor);
                    if !is_scanning_back {
                        cursors.push(cursor);
                    }
                }
                Err(error) => outcome.reason = Some(error.to_string()),
            }
        }
        let scanner = Scanner::new(destination, stream, options.source_replied);
        Box::pin(scanner.advance(cursors, options.budget)).await?;
    }
    for outcome in &mut outcomes {
        if let Err(error) = Box::pin(move_copy(destination, outcome)).await {
            outcome.cursor = None;
            outcome.reason = Some(error.to_string());
        }
        let source = outcome.source.as_ref();
        outcome.candidate = source.and_then(|it| destination.candidate(&outcome.name, it.site, options.source_replied));
        outcome.differing_setting = differing_setting(destination, outcome);
    }
    destination.save().await?;
    cache.cursors = outcomes.iter().filter_map(|it| Some((it.name.clone(), it.cursor.clone()?))).collect();
    cache.backward_scans = outcomes.iter().filter_map(|it| Some((it.name.clone(), it.backward.clone()?))).collect();
    view::show(destination, cache, &outcomes, options.source_replied, options.is_replicated);
    Ok(outcomes)
}

/// Records for each active consumer that the other site was promoted later, which shows in a higher term number.
fn record_later_terms(destination: &mut Destination<'_>, outcomes: &[Outcome]) -> Result<()> {
    for outcome in outcomes.iter().filter(|it| matches!(it.role, ConsumerRole::Local | ConsumerRole::Promoted)) {
        let Some(source) = outcome.source.as_ref().filter(|_| !outcome.has_other_owner) else { continue };
        let is_later = source.site.number() > destination.ownership.term(&outcome.name).number;
        let Some(local) = destination.consumers.get(&outcome.name).filter(|_| is_later).cloned() else { continue };
        let entry = destination.own(&outcome.name)?;
        // The other site was promoted later. These two facts show afterwards whether an application went on here too.
        entry.observe(source.site, local.delivered);
        if local.is_attached() {
            entry.observe_application();
        }
    }
    Ok(())
}

/// Resumes those of these promoted consumers that are still paused. Their role must be stored already.
pub async fn resume(destination: &mut Destination<'_>, names: Vec<&str>) -> Result<()> {
    for name in names {
        if destination.consumers.get(name).is_some_and(|local| local.is_standby) {
            destination.apply(name, Change::Resume).await?;
        }
    }
    Ok(())
}

/// Renews each stand-in threshold once a quarter of it has passed.
async fn renew(destination: &mut Destination<'_>, renewals: &mut HashMap<String, Instant>, outcomes: &mut [Outcome]) {
    let mut earlier = std::mem::take(renewals);
    for outcome in outcomes.iter_mut().filter(|it| !it.has_other_owner) {
        let Some(stand_in) = destination.consumers.get(&outcome.name).and_then(|it| it.stand_in) else { continue };
        let now = Instant::now();
        let mut due = earlier.remove(&outcome.name).unwrap_or(now);
        if due <= now {
            match destination.renew(&outcome.name).await {
                Ok(()) => due = now + stand_in / 4,
                Err(error) => outcome.reason = Some(error.to_string()),
            }
        }
        renewals.insert(outcome.name.clone(), due);
    }
}

/// Compares the source's consumer with the local one, or with the one that a promotion would create.
fn differing_setting(destination: &Destination<'_>, outcome: &Outcome) -> Option<String> {
    let source = outcome.source.as_ref().filter(|it| it.site.role != Role::Copy && !outcome.has_other_owner)?;
    let wanted = destination.wanted_config(&source.consumer).ok()?;
    let local = destination.consumers.get(&outcome.name).map_or(&wanted, |local| &local.config);
    config::differing_setting(&source.consumer.config, &wanted, local)
}

/// Returns where the forward scan starts, and the backward scan that must be done before it. `None` if the consumer keeps
/// its position.
async fn start(
    destination: &mut Destination<'_>,
    stream: &DescribedStream,
    source: &SourceConsumer,
    backward: Option<BackwardScan>,
    options: Options<'_>,
    deadline: Instant,
) -> Result<Option<(ConsumerCursor, Option<BackwardScan>)>> {
    let name = source.consumer.name.as_str();
    let floor = effective_floor(stream, &source.consumer);
    let had_own_position = destination.own(name)?.is_demoted;
    // A local consumer takes the source's position if it `Follows`, as a copy does, or a demoted one with a successor.
    // A promotion can also make a demoted one give up its position (`yields`), for example after a drill.
    if let Some(candidate) = destination.candidate(name, source.site, options.source_replied) {
        let promotion = options.promotion.filter(|it| it.consumer.is_none_or(|only| only == name));
        // An old snapshot may advance a copy, but only a command lets it replace an application's position.
        let follows = candidate.relation() == SiteRelation::Follows && (options.source_replied || !had_own_position);
        if !follows && !promotion.is_some_and(|promotion| candidate.yields(promotion.mode)) {
            return Ok(None);
        }
    }
    become_copy(destination, source).await?;
    let (mut cursor, is_changed) = prepare(destination, stream, source, options.source_replied).await?;
    if !options.source_replied {
        return Ok(Some((cursor, None)));
    }
    // The last round's scan continues, unless the source stream was re-created (a new incarnation) or its floor fell.
    let is_valid = |known: &BackwardScan| known.incarnation == stream.incarnation && known.floor <= floor;
    let mut backward =
        backward.filter(|known| !is_changed && !had_own_position && is_valid(known)).unwrap_or_else(|| BackwardScan {
            incarnation: stream.incarnation.clone(),
            checked: cursor.next,
            ..BackwardScan::default()
        });
    backward.floor = floor;
    backward.is_done |= source.consumer.backlog() == 0;
    if !backward.is_done {
        let scanner = Scanner::new(destination, stream, true);
        Box::pin(scanner.scan_backward(&mut backward, &mut cursor, deadline)).await?;
    }
    // This also discards local acks above the floor, which the source may not have.
    if destination.consumers.get(name).is_some_and(|local| cursor.next <= local.delivered) {
        destination.apply(name, Change::Reset(cursor.next)).await?;
    }
    Ok(Some((cursor, Some(backward))))
}

/// Gives up the consumer's own position, and rewinds it to before what a drill has consumed.
async fn become_copy(destination: &mut Destination<'_>, source: &SourceConsumer) -> Result<()> {
    let name = source.consumer.name.as_str();
    let entry = destination.own(name)?.clone();
    let local = destination.consumers.get(name);
    if let Some(start) = entry.drill_start().zip(local).map(|(start, local)| start.min(local.position())) {
        destination.apply(name, Change::Reset(start)).await?;
    }
    destination.own(name)?.follow(source.site);
    if entry.is_demoted {
        destination.save().await?;
    }
    Ok(())
}

/// Creates, rewinds or updates the copy. Returns a cursor at its position, and whether it has changed.
async fn prepare(
    destination: &mut Destination<'_>,
    stream: &DescribedStream,
    SourceConsumer { consumer: source, site, .. }: &SourceConsumer,
    source_replied: bool,
) -> Result<(ConsumerCursor, bool)> {
    let name = source.name.as_str();
    let wanted = destination.wanted_config(source)?;
    let filters = config::filters(&wanted)?;
    let last = destination.stream.extent().last;
    let replicas = destination.stream.info().replicas;
    let entry = destination.own(name)?;
    // `base` is the sequence up to which this site has acknowledged. It is void if the stream now ends before it.
    if entry.base > last {
        entry.base = 0;
    }
    let base = entry.base;
    // Whether the source's consumer was reset to below the floor that an earlier round stored in `entry.source`.
    let is_rewound = source_replied && entry.is_rewound(&stream.incarnation, source.delivered);
    let mut next = base + 1;
    let mut needs_reset = false;
    let mut needs_config = true;
    if let Some(local) = destination.consumers.get(name) {
        let is_refiltered = config::filters(&local.config)? != filters;
        ensure!(source_replied || !is_refiltered, "its filter differs from the source's");
        needs_reset = is_refiltered || is_rewound || local.floor() > last;
        needs_config = source_replied && config::is_outdated(&local.config, &wanted, replicas);
        next = if needs_reset { next.min(local.position()) } else { local.position() };
    }
    // Rewind before the update: a crash in between must not leave the new filter at the old position.
    if needs_reset {
        destination.apply(name, Change::Reset(next)).await?;
    }
    if needs_config {
        Box::pin(destination.configure(name, &wanted, Mode::Copy)).await?;
    }
    if source_replied {
        destination.own(name)?.source =
            (site.role == Role::Active).then(|| (stream.incarnation.clone(), source.floor()));
    }
    let mut cursor = ConsumerCursor::new(filters, effective_floor(stream, source), next);
    cursor.base = base;
    Ok((cursor, needs_reset || needs_config))
}

/// Keeps a paused consumer from expiring or sending heartbeats, and moves it to where its scan has stopped.
async fn move_copy(destination: &mut Destination<'_>, outcome: &mut Outcome) -> Result<()> {
    if !outcome.has_other_owner {
        destination.suspend(&outcome.name).await?;
    }
    let Some(cursor) = &outcome.cursor else { return Ok(()) };
    let next = cursor.next;
    outcome.reason = match cursor.stop {
        Some(StopReason::Absent) => Some(format!("the source does not have the message at sequence {next}")),
        Some(StopReason::Unknown) => {
            Some(format!("waiting for the source to locate the messages from sequence {next}"))
        }
        _ if !cursor.is_done() => Some(format!("scanning the stream from sequence {next}")),
        _ => None,
    };
    if destination.consumers.get(&outcome.name).is_some_and(|local| next > local.position()) {
        destination.apply(&outcome.name, Change::Reset(next)).await?;
    }
    Ok(())
}
