//! `rhio demote`: pauses this site's consumers, so that another site can take over. It works without a peer.
//!
//! A demoted consumer keeps its position until the other site is promoted, and then *follows*: rhio moves it along with
//! that site's consumer. A *drill* is a forced promotion while the primary site is still active; demoting ends it.

use std::time::Duration;

use anyhow::{Result, bail};
use rhio_api::CommandError;
use rhio_api::model::{ConsumerRole, Move, MovedConsumer};
use rhio_core::messages::consumers::roles::{PromotionKind, Role, SiteRelation};
use rhio_nats::consumers::{Change, ConsumerSnapshot};
use tracing::info;

use super::batch::Batch;
use super::destination::{Destination, begin_move};
use super::outcome::CONFLICT_REMEDY;
use super::{config, view};
use crate::messages::description::Description;
use crate::messages::{Context, Subscription, describe};

/// How long to wait for the other site's consumers. Only the notes in the report depend on them.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// Demotes the subscription's consumers, or `only` one of them. Safe to cancel and to repeat.
pub async fn demote(
    cx: &Context,
    subscription: &Subscription,
    only: Option<&str>,
    batch: &Batch,
) -> Result<Move, CommandError> {
    let mut report = begin_move(cx, subscription)?;
    let _permit = batch.permit().await;
    let paused = Box::pin(pause_all(cx, subscription, only, batch, &mut report)).await;
    paused.map_err(|error| CommandError::unavailable(format!("failed to demote: {error}; repeat the command")))?;
    // The job judges a pattern's entries together.
    if report.consumers.is_empty() && report.notes.is_empty() && subscription.status.pattern().is_none() {
        let selected = only.map_or_else(|| subscription.consumers().0.join("', '"), str::to_owned);
        let message = format!("nothing to demote: no durable consumer here matches '{selected}'");
        return Err(CommandError::conflict(message));
    }
    info!(parent: subscription.status.span(), code = "consumers_demoted", "paused the consumers");
    Ok(report)
}

async fn pause_all(
    cx: &Context,
    subscription: &Subscription,
    only: Option<&str>,
    batch: &Batch,
    report: &mut Move,
) -> Result<()> {
    let is_selected = |name: &str| only.is_none_or(|only| only == name);
    let record = cx.consumers.record(&subscription.stream);
    let mut destination = Box::pin(Destination::lock(cx, subscription, &record)).await?;
    let consumers: Vec<ConsumerSnapshot> =
        destination.consumers.values().filter(|consumer| is_selected(&consumer.name)).cloned().collect();
    for consumer in &consumers {
        let reason = record_demotion(&mut destination, consumer).err().map(|error| error.to_string());
        let role = if reason.is_none() { ConsumerRole::Following } else { ConsumerRole::Unsupported };
        report.notes.extend(config::pause_warning(consumer).filter(|_| reason.is_none()));
        report.consumers.push(MovedConsumer { name: consumer.name.clone(), role, reason, ..MovedConsumer::default() });
    }
    destination.ownership.entries.retain(|name, entry| {
        let is_deleted = entry.is_promoted && entry.owner == destination.key && is_selected(name);
        report.notes.extend(is_deleted.then(|| format!("consumer '{name}' is no longer promoted here")));
        !is_deleted
    });
    // Stored first, or the periodic update would resume a paused consumer that is still recorded as promoted.
    destination.save().await?;
    for moved in &mut report.consumers {
        if moved.role == ConsumerRole::Following {
            destination.apply(&moved.name, Change::Pause).await?;
            // Disables `inactive_threshold` and heartbeats, which NATS applies even to a paused consumer.
            Box::pin(destination.suspend(&moved.name)).await?;
            view::show_moved(&destination, &moved.name, moved.role);
        }
        let local = destination.consumers.get(&moved.name);
        moved.next_sequence = local.map(ConsumerSnapshot::position);
        moved.pending = local.map(ConsumerSnapshot::backlog);
    }
    if let Some(name) = destination.unavailable.iter().find(|name| is_selected(name)) {
        bail!(
            "consumer '{name}' has no leader and was not paused (if it is ephemeral, name the others with --consumer)"
        );
    }
    if consumers.is_empty() {
        return Ok(());
    }
    // Still under the lock, so that the periodic update replaces no unreported position. `true` includes the consumers.
    let source =
        batch.request(subscription, COMPARE_TIMEOUT, Box::pin(describe::fetch(cx, subscription, true))).await.ok();
    report.notes.extend(consumers.iter().filter_map(|consumer| note(&destination, source.as_ref(), &consumer.name)));
    Ok(())
}

fn record_demotion(destination: &mut Destination<'_>, consumer: &ConsumerSnapshot) -> Result<()> {
    destination.check_retention()?;
    config::check_movable(&consumer.config)?;
    let is_shared = destination.shares(&consumer.name);
    match destination.ownership.role(&consumer.name, consumer.is_standby) {
        Role::Active => {
            let entry = destination.own(&consumer.name)?;
            // If an application is still connected after the other site's promotion, that site is not its successor.
            if consumer.is_attached() {
                entry.observe_application();
            }
            entry.demote(consumer.floor(), consumer.delivered, is_shared);
        }
        // `is_one_way`: this site does not publish the consumer, so no other site can take its position.
        Role::Demoted => destination.own(&consumer.name)?.is_one_way = !is_shared,
        Role::Copy => {}
    }
    Ok(())
}

/// Explains what happens to a demoted consumer's position. `None` if the other site is about to take it, as expected.
/// `yields(false)` is whether a promotion without `--force` would replace it with the other site's position.
fn note(destination: &Destination<'_>, source: Option<&Description>, name: &str) -> Option<String> {
    destination.ownership.entries.get(name).filter(|entry| entry.is_demoted)?;
    let position = destination.consumers.get(name)?.position();
    let mut streams = source.into_iter().flat_map(|description| &description.streams);
    let site = streams.find_map(|stream| stream.consumer(name).map(|consumer| stream.site(consumer)));
    // Pairs the two sites' consumers. `true` says that the other site's state is a fresh reply, not a cached one.
    let candidate = site.and_then(|site| destination.candidate(name, site, true));
    let gives_up = format!("consumer '{name}' gives up its position at sequence {position}");
    Some(match candidate.map(|candidate| (candidate.relation(), candidate.yields(false))) {
        Some((SiteRelation::Follows, _))
            if site.is_some_and(|site| site.promotion() == Some(PromotionKind::Forced)) =>
        {
            format!(
                "{gives_up}, and follows the other site's, which was promoted by force; if that was only a drill, no \
                 application has processed the messages from that sequence on"
            )
        }
        Some((SiteRelation::Follows, _)) => format!("{gives_up}, and follows the other site's"),
        Some((_, true)) => format!("{gives_up} once either site is promoted; 'rhio promote --force' here keeps it"),
        Some((SiteRelation::Diverged, _)) => format!(
            "consumer '{name}' keeps its position, because the other site's is not its successor; {CONFLICT_REMEDY}"
        ),
        None if source.is_none() => {
            format!("the other site did not reply; {gives_up} if that site has taken over, or if this was a drill")
        }
        _ => return None,
    })
}
