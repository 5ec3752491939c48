//! `rhio demote`: pauses this site's consumers and lets them follow the source. It needs no peer.

use anyhow::Result;
use rhio_api::CommandError;
use rhio_api::model::{ConsumerRole, Move, MovedConsumer};
use rhio_nats::consumers::{Change, ConsumerSnapshot};
use tracing::info;

use super::config;
use super::destination::{Destination, begin_move};
use super::round::{self, Outcome};
use crate::messages::context::Context;
use crate::messages::subscription::Subscription;

/// Safe to cancel and to repeat.
pub async fn demote(cx: &Context, subscription: &Subscription, consumer: Option<&str>) -> Result<Move, CommandError> {
    if consumer.is_some() {
        return Err(CommandError::invalid("this node cannot move a single consumer"));
    }
    let mut report = begin_move(cx, subscription)?;
    let paused = Box::pin(pause_all(cx, subscription, &mut report)).await;
    paused.map_err(|error| CommandError::unavailable(format!("failed to demote: {error}; repeat the command")))?;
    info!(parent: subscription.status.span(), code = "consumers_demoted", "paused the consumers; they now follow the source");
    Ok(report)
}

async fn pause_all(cx: &Context, subscription: &Subscription, report: &mut Move) -> Result<()> {
    let record = cx.consumers.record(&subscription.stream);
    let mut destination = Box::pin(Destination::lock(cx, subscription, &record)).await?;
    let consumers: Vec<ConsumerSnapshot> = destination.consumers.values().cloned().collect();
    let mut outcomes = Vec::new();
    for consumer in &consumers {
        let reason = take_over(&mut destination, consumer).err().map(|error| error.to_string());
        let role = if reason.is_none() { ConsumerRole::Following } else { ConsumerRole::Unsupported };
        report.notes.extend(config::pause_warning(consumer).filter(|_| reason.is_none()));
        outcomes.push(Outcome { reason, ..Outcome::new(consumer.name.clone(), role) });
    }
    destination.ownership.promoted.remove(&destination.key);
    destination.ownership.entries.retain(|_, entry| !entry.is_promoted || entry.owner != destination.key);
    // Stored first, or a round would resume a paused consumer that is still recorded as promoted.
    destination.save().await?;
    for Outcome { name, role, reason, .. } in &outcomes {
        if *role == ConsumerRole::Following {
            destination.apply(name, Change::Pause).await?;
        }
        let local = destination.consumers.get(name);
        report.consumers.push(MovedConsumer {
            name: name.clone(),
            role: *role,
            next_sequence: local.map(ConsumerSnapshot::position),
            pending: local.map(ConsumerSnapshot::backlog),
            reason: reason.clone(),
            ..MovedConsumer::default()
        });
    }
    report.notes.extend(destination.unavailable.iter().map(|name| {
        format!("consumer '{name}' has no leader and was not paused; if it is durable, repeat the command")
    }));
    round::show(&destination, &outcomes, None);
    Ok(())
}

fn take_over(destination: &mut Destination<'_>, consumer: &ConsumerSnapshot) -> Result<()> {
    destination.check_retention()?;
    config::check_movable(&consumer.config)?;
    let is_promoted = destination.ownership.entries.get(&consumer.name).is_some_and(|entry| entry.is_promoted);
    if is_promoted || !consumer.is_standby {
        let entry = destination.own(&consumer.name)?;
        (entry.is_promoted, entry.base, entry.source) = (false, consumer.floor(), None);
        entry.is_demoted = true;
    }
    Ok(())
}
