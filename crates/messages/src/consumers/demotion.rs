//! `rhio demote`: pauses this site's consumers, so that another site can take over. It works without a peer.
//!
//! A demoted consumer keeps its position until the other site is promoted, and then *follows*: rhio moves it along with
//! that site's consumer. A *drill* is a forced promotion while the primary site is still active; demoting ends it.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use futures_util::future::BoxFuture;
use rhio_api::CommandError;
use rhio_api::model::{ConsumerRole, Move, MovedConsumer};
use rhio_messages_proto::consumers::promotion::{PromotionCandidate, PromotionMode};
use rhio_messages_proto::consumers::roles::{PromotionKind, Role, SiteRelation};
use rhio_nats::consumers::{Change, ConsumerError, ConsumerSnapshot};
use rhio_replication::consumer_config as config;
use tracing::{debug, info};

use super::batch::Batch;
use super::destination::{Destination, begin_move};
use super::outcome::CONFLICT_REMEDY;
use super::round::{self, Options, SCAN_BUDGET};
use super::{snapshot, view};
use crate::description::Description;
use crate::{Context, Subscription, describe};

/// How long to wait for the other site's consumers. The demotion succeeds without them.
const COMPARE_TIMEOUT: Duration = Duration::from_secs(3);

/// One subscription's demotion: [`Self::check`], then [`Self::pause`]. Each is safe to cancel and to repeat.
pub struct Demotion<'a> {
    cx: &'a Context,
    subscription: &'a Subscription,
    /// The only consumer that it pauses.
    only: Option<&'a str>,
    batch: &'a Batch,
    /// The local stream exists.
    has_stream: bool,
    paused: Vec<String>,
    /// The consumer whose pause NATS has not confirmed.
    unconfirmed: Option<String>,
    report: Move,
}

impl<'a> Demotion<'a> {
    pub fn new(
        cx: &'a Context,
        subscription: &'a Subscription,
        only: Option<&'a str>,
        batch: &'a Batch,
    ) -> Result<Self, CommandError> {
        let report = begin_move(cx, subscription)?;
        Ok(Self { cx, subscription, only, batch, has_stream: true, paused: Vec::new(), unconfirmed: None, report })
    }

    pub fn into_report(self) -> Move {
        self.report
    }

    /// What it has changed, for the error of a demotion that has not completed.
    pub fn changes(&self) -> Option<String> {
        let paused = (!self.paused.is_empty()).then(|| format!("has paused '{}'", self.paused.join("', '")));
        let unconfirmed = self.unconfirmed.as_ref().map(|name| format!("may have paused '{name}'"));
        let parts: Vec<_> = paused.into_iter().chain(unconfirmed).collect();
        (!parts.is_empty()).then(|| format!("it {}", parts.join(" and ")))
    }

    /// Fails if a consumer could not be paused now. It changes nothing.
    pub fn check(&mut self) -> BoxFuture<'_, Result<(), CommandError>> {
        Box::pin(async move {
            let _permit = self.batch.permit().await;
            let record = self.cx.consumers.record(&self.subscription.stream);
            let mut unshared = Vec::new();
            match Box::pin(Destination::lock(self.cx, self.subscription, &record)).await {
                Ok(mut destination) => {
                    unshared = self.unshared(&destination);
                    self.plan(&mut destination).map_err(failed)?;
                }
                Err(error) if matches!(error.downcast_ref(), Some(ConsumerError::NoStream(_))) => {
                    self.has_stream = false
                }
                Err(error) => return Err(failed(error)),
            }
            self.require_at_peer(&unshared).await?;
            // The job judges a pattern's entries together.
            if self.report.consumers.is_empty()
                && self.report.notes.is_empty()
                && self.subscription.status.pattern().is_none()
            {
                let selected = self.only.map_or_else(|| self.subscription.consumers().0.join("', '"), str::to_owned);
                let message = format!("nothing to demote: no durable consumer here matches '{selected}'");
                return Err(CommandError::conflict(message));
            }
            Ok(())
        })
    }

    /// The selected consumers that have only ever run here, and that this site's publication leaves out although it
    /// shares others.
    fn unshared(&self, destination: &Destination<'_>) -> Vec<String> {
        let Self { cx, subscription, only, .. } = *self;
        let publications = cx.registry.publications_of(&subscription.stream);
        if publications.iter().all(|it| it.consumers_for(&subscription.author).is_empty()) {
            return Vec::new();
        }
        let ownership = &destination.ownership;
        let is_unshared = |consumer: &&ConsumerSnapshot| {
            let name = &consumer.name;
            only.is_none_or(|only| only == name)
                && !destination.shares(name)
                && config::check_movable(&consumer.config).is_ok()
                && ownership.role(name, consumer.is_standby) == Role::Active
                && ownership.entries.get(name).is_none_or(|entry| !entry.is_promoted)
        };
        destination.consumers.values().filter(is_unshared).map(|consumer| consumer.name.clone()).collect()
    }

    /// The other site cannot take over from an unshared consumer, so pausing one would leave it without any.
    async fn require_at_peer(&self, unshared: &[String]) -> Result<(), CommandError> {
        let Some(first) = unshared.first() else { return Ok(()) };
        let Self { cx, subscription, batch, .. } = *self;
        let Ok(peer) = batch
            .request(subscription, COMPARE_TIMEOUT, describe::fetch(cx, subscription, describe::Consumers::Included))
            .await
        else {
            return Err(CommandError::unavailable(format!(
                "this site does not publish consumer '{first}', and the other site did not reply whether it has one; repeat \
                 the command, or name the other consumers with --consumer"
            )));
        };
        match unshared.iter().find(|name| peer.streams.iter().all(|stream| stream.consumer(name).is_none())) {
            Some(name) => Err(CommandError::conflict(format!(
                "the other site cannot take over consumer '{name}', because this site does not publish it; add it to the \
                 publication's 'consumers', or leave it out of the subscription's"
            ))),
            None => Ok(()),
        }
    }

    pub fn pause(&mut self) -> BoxFuture<'_, Result<(), CommandError>> {
        Box::pin(async move {
            if !self.has_stream {
                return Ok(());
            }
            let permit = self.batch.permit().await;
            let has_successor = Box::pin(self.pause_all()).await.map_err(failed)?;
            drop(permit);
            let span = self.subscription.status.span();
            info!(parent: span, code = "consumers_demoted", "paused the consumers");
            if has_successor && let Err(error) = Box::pin(self.follow()).await {
                debug!(parent: span, %error, "failed to follow the other site; the periodic update retries");
            }
            Ok(())
        })
    }

    /// Fills the report, and records the demotion without storing it. Returns the selected consumers.
    fn plan(&mut self, destination: &mut Destination<'_>) -> Result<Vec<ConsumerSnapshot>> {
        let is_selected = |name: &str| self.only.is_none_or(|only| only == name);
        if let Some(name) = destination.unavailable.iter().find(|name| is_selected(name)) {
            bail!(
                "consumer '{name}' has no leader and was not paused (if it is ephemeral, name the others with --consumer)"
            );
        }
        let consumers: Vec<ConsumerSnapshot> =
            destination.consumers.values().filter(|consumer| is_selected(&consumer.name)).cloned().collect();
        let mut moved = Vec::new();
        let mut notes = Vec::new();
        for consumer in &consumers {
            let movable = destination.check_retention().and_then(|()| config::check_movable(&consumer.config));
            let reason = movable.err().map(|error| error.to_string());
            if reason.is_none() {
                record_demotion(destination, consumer)?;
                notes.extend(config::pause_warning(consumer));
            }
            let role = if reason.is_none() { ConsumerRole::Following } else { ConsumerRole::Unsupported };
            moved.push(MovedConsumer { name: consumer.name.clone(), role, reason, ..MovedConsumer::default() });
        }
        destination.ownership.entries.retain(|name, entry| {
            let is_deleted = entry.is_promoted && entry.owner == destination.key && is_selected(name);
            notes.extend(is_deleted.then(|| format!("consumer '{name}' is no longer promoted here")));
            !is_deleted
        });
        self.report.consumers = moved;
        self.report.notes = notes;
        Ok(consumers)
    }

    /// Returns whether the other site has taken over from a consumer.
    async fn pause_all(&mut self) -> Result<bool> {
        let Self { cx, subscription, batch, .. } = *self;
        let record = cx.consumers.record(&subscription.stream);
        let mut destination = Box::pin(Destination::lock(cx, subscription, &record)).await?;
        let consumers = self.plan(&mut destination)?;
        // Stored first, or the periodic update would resume a paused consumer that is still recorded as promoted.
        destination.save().await?;
        for moved in &mut self.report.consumers {
            if moved.role == ConsumerRole::Following {
                self.unconfirmed = Some(moved.name.clone());
                destination.apply(&moved.name, Change::Pause).await?;
                self.paused.extend(self.unconfirmed.take());
                // Disables `inactive_threshold` and heartbeats, which NATS applies even to a paused consumer.
                Box::pin(destination.suspend(&moved.name)).await?;
                view::show_moved(&destination, &moved.name, moved.role);
            }
            let local = destination.consumers.get(&moved.name);
            moved.next_sequence = local.map(ConsumerSnapshot::position);
            moved.pending = local.map(ConsumerSnapshot::backlog);
        }
        if consumers.is_empty() {
            return Ok(false);
        }
        // Still under the lock, so that the periodic update replaces no unreported position.
        let source = batch
            .request(subscription, COMPARE_TIMEOUT, describe::fetch(cx, subscription, describe::Consumers::Included))
            .await
            .ok();
        self.report.notes.extend(consumers.iter().filter_map(|it| note(&destination, source.as_ref(), &it.name)));
        let mut candidates = consumers.iter().filter_map(|it| candidate(&destination, source.as_ref(), &it.name));
        Ok(candidates.any(|it| it.local.role == Role::Demoted && it.relation() == SiteRelation::Follows))
    }

    /// Runs a round at once. If the successor were demoted before the next one, it could no longer be told from a drill.
    async fn follow(&self) -> Result<()> {
        let Self { cx, subscription, batch, .. } = *self;
        let follower = cx.consumers.follower(subscription.status.id());
        let record = cx.consumers.record(&subscription.stream);
        let mut cache = follower.cache.lock().await;
        let _permit = batch.permit().await;
        let request = snapshot::refresh(cx, subscription, &mut cache, Duration::MAX);
        batch.request(subscription, COMPARE_TIMEOUT, request).await.map_err(|error| anyhow!("{error}"))?;
        let mut destination = Box::pin(Destination::lock(cx, subscription, &record)).await?;
        let options = Options { source_replied: true, budget: SCAN_BUDGET, ..Options::default() };
        Box::pin(round::run(&mut destination, &mut cache, options)).await.map(drop)
    }
}

fn failed(error: anyhow::Error) -> CommandError {
    CommandError::unavailable(format!("failed to demote: {error}; repeat the command"))
}

fn record_demotion(destination: &mut Destination<'_>, consumer: &ConsumerSnapshot) -> Result<()> {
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

/// Pairs the two sites' consumers.
fn candidate(destination: &Destination<'_>, source: Option<&Description>, name: &str) -> Option<PromotionCandidate> {
    let site = source?.streams.iter().find_map(|stream| stream.consumer(name).map(|consumer| stream.site(consumer)))?;
    let source_replied = true;
    destination.candidate(name, site, source_replied)
}

/// Explains what happens to a demoted consumer's position. `None` if the other site is about to take it, as expected.
fn note(destination: &Destination<'_>, source: Option<&Description>, name: &str) -> Option<String> {
    destination.ownership.entries.get(name).filter(|entry| entry.is_demoted)?;
    let position = destination.consumers.get(name)?.position();
    let candidate = candidate(destination, source, name);
    let gives_up = format!("consumer '{name}' gives up its position at sequence {position}");
    Some(match candidate.map(|candidate| (candidate.relation(), candidate.yields(PromotionMode::Planned))) {
        Some((SiteRelation::Follows, _))
            if candidate.is_some_and(|it| it.source.promotion() == Some(PromotionKind::Forced)) =>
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
