//! One pass over a subscription's consumers: claim, create or update, scan, and reset.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rhio_api::model::{ConsumerRole, FollowedConsumer};
use rhio_core::messages::consumers::cursor::{Cursor, Stop};
use rhio_core::messages::consumers::ownership::{Claim, Presence};
use rhio_nats::consumers::{Change, ConsumerSnapshot};
use serde_json::Value;
use tokio::time::Instant;

use super::config::{self, Config};
use super::destination::{Destination, display_name};
use super::scan::Scanner;
use crate::messages::consumer_state::{Cache, Lookback, Row};
use crate::messages::description::DescribedStream;
use crate::runtime::clock::now_millis;

/// How long a routine round scans. The next one continues from there.
pub const SCAN_BUDGET: Duration = Duration::from_secs(4);

#[derive(Clone, Copy, Default)]
pub struct Options {
    /// The snapshot has just been fetched.
    pub is_fresh: bool,
    /// Follow the source even if both sites are demoted.
    pub is_promoting: bool,
    /// Scan to the end, to count pending and replayed messages.
    pub counts: bool,
    pub dry_run: bool,
    pub budget: Duration,
}

/// What a round has found for one consumer.
pub struct Outcome {
    pub name: String,
    pub role: ConsumerRole,
    pub reason: Option<String>,
    pub source: Option<ConsumerSnapshot>,
    /// The scan, if its position has been applied.
    pub cursor: Option<Cursor>,
    pub lookback: Option<Lookback>,
}

impl Outcome {
    pub fn new(name: String, role: ConsumerRole) -> Self {
        Self { name, role, reason: None, source: None, cursor: None, lookback: None }
    }

    /// The scan, if it has applied the whole snapshot.
    pub fn completed(&self) -> Option<&Cursor> {
        self.cursor.as_ref().filter(|cursor| cursor.is_complete())
    }
}

/// Applies the cached snapshot. One consumer's failure becomes its reason, and does not stop the others.
pub async fn run(destination: &mut Destination<'_>, cache: &mut Cache, options: Options) -> Result<Vec<Outcome>> {
    let streams: &[DescribedStream] = match &cache.snapshot {
        Some(snapshot) if !destination.is_promoted() => &snapshot.description.streams,
        _ => &[],
    };
    let mut outcomes = claim_all(destination, streams);
    if !options.dry_run {
        destination.save().await?;
        resume_promoted(destination, &outcomes).await?;
    }
    // Taken, so that a cancelled round leaves no result that it has not applied.
    let mut lookbacks = if options.dry_run { cache.lookbacks.clone() } else { std::mem::take(&mut cache.lookbacks) };
    let deadline = Instant::now() + options.budget;
    for stream in streams {
        let mut cursors = Vec::new();
        for outcome in &mut outcomes {
            let is_movable = outcome.role == ConsumerRole::Following && outcome.reason.is_none();
            let Some(source) = find(stream, &outcome.name).filter(|_| is_movable) else { continue };
            let lookback = lookbacks.remove(&outcome.name);
            match Box::pin(start(destination, stream, source, lookback, options, deadline)).await {
                Ok((cursor, Some(lookback))) if !lookback.is_done => {
                    (outcome.cursor, outcome.lookback) = (Some(cursor), Some(lookback));
                }
                Ok((mut cursor, lookback)) => {
                    outcome.lookback = lookback;
                    if let Some(earlier) = cache.cursors.get(&outcome.name) {
                        cursor.reuse(earlier);
                    }
                    cursors.push(outcome.cursor.insert(cursor));
                }
                Err(error) => outcome.reason = Some(error.to_string()),
            }
        }
        let scanner = Scanner::new(destination, stream, options.is_fresh);
        Box::pin(scanner.advance(cursors, options.budget)).await?;
    }
    for outcome in &mut outcomes {
        if options.counts && !options.dry_run {
            check_backlog(outcome);
        }
        if let Err(error) = settle(destination, outcome, options).await {
            (outcome.cursor, outcome.reason) = (None, Some(error.to_string()));
        }
    }
    if !options.dry_run {
        destination.save().await?;
        cache.cursors =
            outcomes.iter().filter_map(|outcome| Some((outcome.name.clone(), outcome.cursor.clone()?))).collect();
        cache.lookbacks =
            outcomes.iter().filter_map(|outcome| Some((outcome.name.clone(), outcome.lookback.clone()?))).collect();
        show(destination, &outcomes, cache.snapshot.as_ref().map(|snapshot| snapshot.time));
    }
    Ok(outcomes)
}

fn find<'a>(stream: &'a DescribedStream, name: &str) -> Option<&'a ConsumerSnapshot> {
    stream.consumers.iter().find(|consumer| consumer.name == name)
}

fn presence(consumer: Option<&ConsumerSnapshot>) -> Presence {
    match consumer {
        None => Presence::Absent,
        Some(consumer) if consumer.is_standby => Presence::Standby,
        Some(_) => Presence::Active,
    }
}

/// Gives a role to each selected consumer of either site, and drops the entries of those that are gone at both.
fn claim_all(destination: &mut Destination<'_>, streams: &[DescribedStream]) -> Vec<Outcome> {
    let patterns = destination.subscription.consumers();
    let all = streams.iter().flat_map(|stream| &stream.consumers).chain(destination.consumers.values());
    let names: BTreeSet<String> =
        all.map(|consumer| consumer.name.clone()).filter(|name| patterns.matches(name)).collect();
    destination.ownership.entries.retain(|name, entry| entry.owner != destination.key || names.contains(name));
    names.into_iter().filter_map(|name| claim(destination, streams, name)).collect()
}

fn claim(destination: &mut Destination<'_>, streams: &[DescribedStream], name: String) -> Option<Outcome> {
    let source = streams.iter().find_map(|stream| find(stream, &name));
    let (local, rival) = (presence(destination.consumers.get(&name)), rival(destination, &name));
    let claim = destination.ownership.claim(&destination.key, &name, (local, presence(source)), rival.is_some());
    let (role, reason) = match claim {
        Claim::Ignore => return None,
        Claim::Taken if source.is_none() => return None,
        Claim::Taken => (ConsumerRole::Local, rival.map(|rival| format!("it belongs to subscription '{rival}'"))),
        Claim::Local if presence(source) == Presence::Active => {
            (ConsumerRole::Local, Some("it is active at both sites; run 'rhio demote' at the standby".to_owned()))
        }
        Claim::Local => (ConsumerRole::Local, None),
        Claim::Promoted => (ConsumerRole::Promoted, None),
        Claim::Follow => match adopt(destination, streams, &name) {
            Ok(()) => (ConsumerRole::Following, None),
            // A paused consumer keeps its role, so that a promotion resumes it.
            Err(error) if local == Presence::Standby => (ConsumerRole::Following, Some(error.to_string())),
            Err(error) => (ConsumerRole::Unsupported, Some(error.to_string())),
        },
    };
    Some(Outcome { reason, source: source.cloned(), ..Outcome::new(name, role) })
}

/// The name of another subscription that owns the consumer and still selects it.
pub fn rival(destination: &Destination<'_>, name: &str) -> Option<String> {
    let entry = destination.ownership.entries.get(name).filter(|entry| entry.owner != destination.key)?;
    let subscriptions = destination.cx.registry.subscriptions();
    let owner = subscriptions.iter().find(|other| other.status.state_key() == entry.owner)?;
    owner.consumers().matches(name).then(|| display_name(owner))
}

/// Takes ownership of a consumer that can follow. The error says why it cannot.
fn adopt(destination: &mut Destination<'_>, streams: &[DescribedStream], name: &str) -> Result<()> {
    let mut sources = streams.iter().filter_map(|stream| Some((stream, find(stream, name)?)));
    let (stream, source) = sources.next().context("the source does not report it")?;
    ensure!(sources.next().is_none(), "several source streams have a consumer of this name");
    let retention = stream.config.get("retention").and_then(Value::as_str);
    ensure!(retention.is_none_or(|retention| retention == "limits"), "the source stream's retention is not 'limits'");
    destination.check_retention()?;
    wanted_config(destination, source)?;
    destination.own(name)?;
    Ok(())
}

fn wanted_config(destination: &Destination<'_>, source: &ConsumerSnapshot) -> Result<Config> {
    let subscription = destination.subscription;
    config::derive(source, &subscription.filter, &subscription.subjects, destination.stream.info().replicas)
}

/// Resumes the promoted consumers that are still paused. Their role must be stored already.
pub async fn resume_promoted(destination: &mut Destination<'_>, outcomes: &[Outcome]) -> Result<()> {
    for Outcome { name, role, .. } in outcomes {
        if *role == ConsumerRole::Promoted && presence(destination.consumers.get(name)) == Presence::Standby {
            destination.apply(name, Change::Resume).await?;
        }
    }
    Ok(())
}

/// Whether the source consumer's position and configuration replace those of the local one.
fn is_authoritative(stream: &DescribedStream, source: &ConsumerSnapshot, is_demoted: bool, options: Options) -> bool {
    let is_source_demoted = stream.demoted.contains(&source.name);
    // A copy may lag or be ahead, so it never overrides a demoted consumer. Between equals, the promotion decides.
    let prevails = if is_source_demoted == is_demoted { options.is_promoting } else { is_source_demoted };
    options.is_fresh && (!source.is_standby || prevails)
}

/// Returns where the forward scan starts, and the backward scan that must be done before it.
async fn start(
    destination: &mut Destination<'_>,
    stream: &DescribedStream,
    source: &ConsumerSnapshot,
    lookback: Option<Lookback>,
    options: Options,
    deadline: Instant,
) -> Result<(Cursor, Option<Lookback>)> {
    let (name, floor) = (source.name.as_str(), source.floor());
    let is_demoted = destination.own(name)?.is_demoted;
    let is_authoritative = is_authoritative(stream, source, is_demoted, options);
    if let Some(local) = destination.consumers.get(name).filter(|_| is_demoted && !is_authoritative) {
        let mut unmoved = Cursor::new(Vec::new(), floor, local.position(), false);
        unmoved.finish(local.floor());
        unmoved.pending = local.backlog();
        return Ok((unmoved, None));
    }
    let (mut cursor, is_changed) = prepare(destination, stream, source, is_authoritative, options).await?;
    if !is_authoritative {
        return Ok((cursor, None));
    }
    let mut lookback = lookback
        .filter(|known| !is_changed && known.incarnation == stream.incarnation && known.floor <= floor)
        .unwrap_or_else(|| Lookback {
            incarnation: stream.incarnation.clone(),
            checked: cursor.next,
            ..Lookback::default()
        });
    lookback.floor = floor;
    lookback.is_done |= source.backlog() == 0;
    if !lookback.is_done {
        let scanner = Scanner::new(destination, stream, true);
        Box::pin(scanner.look_back(&mut lookback, &mut cursor, deadline)).await?;
    }
    // This also discards local acks above the floor, which the source may not have.
    if destination.consumers.get(name).is_some_and(|local| cursor.next <= local.delivered) && !options.dry_run {
        destination.apply(name, Change::Reset(cursor.next)).await?;
    }
    destination.own(name)?.is_demoted = false;
    Ok((cursor, Some(lookback)))
}

/// Starts an exhaustive backward scan if part of the drained source's backlog is not after the position.
fn check_backlog(outcome: &mut Outcome) {
    let Outcome { cursor: Some(cursor), source: Some(source), lookback: Some(lookback), .. } = outcome else { return };
    if cursor.is_complete() && cursor.unacknowledged < source.backlog() && !lookback.is_exhaustive {
        (lookback.checked, lookback.is_exhaustive, lookback.is_done) = (cursor.next, true, false);
        *cursor = Cursor::new(cursor.filters.clone(), cursor.floor, cursor.next, true);
    }
}

/// Creates, rewinds or updates the local consumer. Returns a cursor at its position, and whether it has changed.
async fn prepare(
    destination: &mut Destination<'_>,
    stream: &DescribedStream,
    source: &ConsumerSnapshot,
    is_authoritative: bool,
    options: Options,
) -> Result<(Cursor, bool)> {
    let (name, wanted) = (source.name.as_str(), wanted_config(destination, source)?);
    let (filters, last) = (config::filters(&wanted)?, destination.stream.extent().last);
    let entry = destination.own(name)?;
    if entry.base > last {
        entry.base = 0;
    }
    let base = entry.base;
    let is_rewound = is_authoritative && entry.is_rewound(&stream.incarnation, source.delivered);
    let (mut next, mut changes) = (base + 1, Vec::new());
    if let Some(local) = destination.consumers.get(name) {
        let is_refiltered = config::filters(&local.config)? != filters;
        ensure!(is_authoritative || !is_refiltered, "its filter differs from the source's");
        // Rewind before the update: a crash in between must not leave the new filter at the old position.
        if is_refiltered || is_rewound || local.floor() > last {
            next = next.min(local.position());
            changes.push(Change::Reset(next));
        } else {
            next = local.position();
        }
        if is_authoritative && config::portable(&local.config) != config::portable(&wanted) {
            changes.push(Change::Update(&wanted));
        }
    } else {
        changes.push(Change::Create(&wanted));
    }
    let is_changed = !changes.is_empty();
    if !options.dry_run {
        for change in changes {
            destination.apply(name, change).await?;
        }
    }
    if options.is_fresh {
        destination.own(name)?.source = (!source.is_standby).then(|| (stream.incarnation.clone(), source.floor()));
    }
    let mut cursor = Cursor::new(filters, source.floor(), next, options.counts);
    cursor.base = base;
    Ok((cursor, is_changed))
}

/// Moves the consumer to where its scan has stopped.
async fn settle(destination: &mut Destination<'_>, outcome: &mut Outcome, options: Options) -> Result<()> {
    let Some(cursor) = &outcome.cursor else { return Ok(()) };
    let next = cursor.next;
    outcome.reason = match cursor.stop {
        Some(Stop::Absent) => Some(format!("the source does not have the message at sequence {next}")),
        Some(Stop::Unknown) => Some(format!("waiting for the source to locate the messages from sequence {next}")),
        _ if !cursor.is_done() => Some(format!("scanning the stream from sequence {next}")),
        _ => None,
    };
    let Some(local) = destination.consumers.get(&outcome.name) else { return Ok(()) };
    if next > local.position() && !options.dry_run {
        destination.apply(&outcome.name, Change::Reset(next)).await?;
    }
    Ok(())
}

/// Publishes the outcomes to status. `time` is that of the snapshot behind them.
pub fn show(destination: &Destination<'_>, outcomes: &[Outcome], time: Option<u64>) {
    let follower = destination.cx.consumers.follower(destination.subscription.status.id());
    let mut view = follower.view.lock();
    let earlier = std::mem::take(&mut view.rows);
    view.is_promoted = destination.is_promoted();
    for outcome in outcomes {
        let earlier = earlier.iter().find(|row| row.consumer.name == outcome.name && row.consumer.role == outcome.role);
        let pin = outcome.cursor.as_ref().filter(|cursor| matches!(cursor.stop, Some(Stop::Absent | Stop::Unknown)));
        let consumer = FollowedConsumer {
            name: outcome.name.clone(),
            role: outcome.role,
            next_sequence: destination.consumers.get(&outcome.name).map(ConsumerSnapshot::position),
            source_ack_floor: outcome.source.as_ref().map(ConsumerSnapshot::floor),
            age_seconds: None,
            pinned_by: pin.map(|cursor| cursor.next),
            reason: outcome.reason.clone(),
            ..FollowedConsumer::default()
        };
        let before = earlier.and_then(|row| row.applied);
        let applied = match outcome.completed() {
            Some(cursor) if cursor.is_held_back() => before.or(time),
            Some(_) => time.or(before),
            None => before,
        };
        view.rows.push(Row { consumer, applied, since: earlier.map_or_else(now_millis, |row| row.since) });
    }
}
