//! Compares a mirror and its consumers with their source, for a planned move and for its dry run.

use rhio_api::model::{ConsumerRole, MovedConsumer};
use rhio_core::headers::HeaderFlags;
use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::history::History;
use rhio_nats::consumers::{self, ConsumerSnapshot};
use rhio_nats::mirror::contents;
use rhio_nats::mirror::stream::{self, Description};
use rhio_replication::runtime::clock::now_nanos;
use rhio_replication::status::State;
use rhio_replication::status::text::counted;

use super::message_ids;
use super::rules::{self, Pair, Refusal};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::queries::Standing;
use crate::roles::Intent;
use crate::settings;
use crate::subscriber::{comparison, removals};
use crate::wire::{Report, displayable};

pub struct Proof {
    pub source: StreamState,
    pub intent: Intent,
    pub consumers: Vec<MovedConsumer>,
    pub notes: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The source may be active. The mirror must have what that had at the start, up to this sequence.
    Ready {
        through: u64,
    },
    Exact,
    /// As `Exact`, and the messages were compared when the source had this state.
    Again(StreamState),
}

pub async fn prove(cx: &Context, mirror: &Mirror, standing: &Standing, scope: Scope) -> Result<Proof, Refusal> {
    let Standing { report, demoted_for } = standing;
    let source = report.description();
    if let Some(unsupported) = rules::unsupported_settings(&source, cx.client.inbox_prefix()).first() {
        return Err(Refusal::Gap(unsupported.gap()));
    }
    let is_exact = !matches!(scope, Scope::Ready { .. });
    if is_exact && !report.role.is_demoted() {
        return Err(Refusal::Gap("the source accepts producers; run `rhio demote` at its site".to_owned()));
    }
    let local = stream::describe_confirmed(&cx.client, &mirror.stream).await.map_err(Error::from)?;
    if scope != Scope::Again(source.state) {
        compare_messages(cx, mirror, &source, &local, scope).await?;
    }
    let originals = followed(mirror, report)?;
    let listing = consumers::listing(&cx.client, &mirror.stream).await.map_err(|it| Refusal::Wait(it.to_string()))?;
    let is_left_over = |copy: &&ConsumerSnapshot| copy.is_standby && originals.iter().all(|it| it.name != copy.name);
    if let Some(copy) = listing.durable.iter().filter(|it| mirror.consumers.matches(&it.name)).find(is_left_over) {
        return Err(Refusal::Wait(format!("consumer '{}' exists only here", copy.name)));
    }
    let config = rules::promoted(&source, &local, &mirror.overrides, &[]);
    let intent = Intent { config: Some(config), last: local.state.last, is_drill: false, consumers: Vec::new() };
    let mut proof = Proof { source: source.state, intent, consumers: Vec::new(), notes: Vec::new() };
    for &original in &originals {
        let pair = Pair { original, copy: listing.durable.iter().find(|it| it.name == original.name), local: &local };
        let copy = pair.checked_copy()?;
        proof.intent.consumers.extend(is_exact.then(|| pair.planned(*demoted_for)).transpose()?);
        proof.consumers.push(MovedConsumer { replayed: Some(0), skipped: Some(0), ..moved(copy) });
    }
    proof.notes.extend(rules::left_out(mirror, report).map_err(Refusal::Gap)?);
    proof.notes.extend(message_ids::note(cx, &source, &local).await?);
    Ok(proof)
}

pub fn moved(copy: &ConsumerSnapshot) -> MovedConsumer {
    MovedConsumer {
        name: copy.name.clone(),
        role: ConsumerRole::Promoted,
        next_sequence: Some(copy.position()),
        pending: Some(copy.backlog()),
        ..MovedConsumer::default()
    }
}

/// The source's consumers that this site follows.
fn followed<'a>(mirror: &Mirror, report: &'a Report) -> Result<Vec<&'a ConsumerSnapshot>, Refusal> {
    if let Some(error) = &report.consumers.error {
        return Err(Refusal::Wait(format!("the source cannot list its consumers: {}", displayable(error))));
    }
    if let Some(name) = report.consumers.unavailable.first() {
        return Err(Refusal::Wait(format!("consumer '{}' has no leader at the source", displayable(name))));
    }
    Ok(report.consumers.listed.iter().filter(|consumer| mirror.consumers.matches(&consumer.name)).collect())
}

async fn compare_messages(
    cx: &Context,
    mirror: &Mirror,
    source: &Description,
    local: &Description,
    scope: Scope,
) -> Result<(), Refusal> {
    let stalled = match mirror.status.report().state {
        State::Paused => return Err(Refusal::Gap(format!("it is paused; run: {}", mirror.command("rhio resume")))),
        State::Waiting(cause) => format!(" ({cause})"),
        State::Starting | State::Active => String::new(),
    };
    let wait = |reason: String| Err(Refusal::Wait(format!("{reason}{stalled}")));
    if mirror.held().is_some() {
        return Err(Refusal::Gap(format!("removals are held; run: {}", mirror.command("rhio confirm-deletes"))));
    }
    let through = if let Scope::Ready { through } = scope { through.min(source.state.last) } else { source.state.last };
    if local.state.last < through {
        return wait(format!("the mirror ends at sequence {}, and its source at {through}", local.state.last));
    }
    if let History::Diverged(divergence) = comparison::judge_history(cx, mirror, local, source).await? {
        return wait(divergence.to_string());
    }
    if let Some(setting) = settings::fixed_difference(local, source) {
        return wait(format!("the source has another '{setting}'"));
    }
    if !local.state.has_same_shape(&source.state) || source.state.holes() > 0 {
        let found = removals::compare(cx, mirror, source.state, through).await?;
        let missing = removals::unexplained_missing(&found, local);
        if !missing.is_empty() {
            return wait(format!("the mirror lacks {}", counted(missing.count(), "message")));
        }
        let is_expired = settings::retention(source).has_expired_first(&local.state, &found.source, now_nanos());
        let extra = found.extra.within(if is_expired { found.source.first } else { 0 }..u64::MAX);
        if !extra.is_empty() && !matches!(scope, Scope::Ready { .. }) {
            mirror.recheck.notify_one();
            return wait(format!("the mirror has {} that the source has removed", counted(extra.count(), "message")));
        }
    }
    refuse_schedules(cx, mirror, source).await
}

async fn refuse_schedules(cx: &Context, mirror: &Mirror, source: &Description) -> Result<(), Refusal> {
    if source.config.get("allow_msg_schedules").is_none_or(|is_allowed| *is_allowed != true) {
        return Ok(());
    }
    let is_schedule = |block: &[u8]| HeaderFlags::of(block).is_schedule;
    match contents::find_by_headers(&cx.client, &mirror.stream, 1, is_schedule).await.map_err(Error::from)? {
        Some(seq) => Err(Refusal::Gap(format!(
            "message {seq} is a schedule, which would not fire here; delete it, and publish it again after the move"
        ))),
        None => Ok(()),
    }
}
