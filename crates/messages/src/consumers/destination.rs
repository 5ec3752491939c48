//! Locks a destination stream's consumers for site failover. Every change that rhio makes to one goes through here.
//!
//! A consumer is *active* (an application uses it), *demoted* (paused where its application left it) or a *copy* (paused,
//! and moved along with the source site's consumer). `is_standby` means that rhio has paused it. The ownership record in
//! rhio's state stream has each consumer's subscription, role and *term*, a number that grows with each promotion.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rhio_api::CommandError;
use rhio_api::model::Move;
use rhio_messages_proto::consumers::ownership::{Entry, MAX_ENTRIES, Ownership};
use rhio_messages_proto::consumers::promotion::PromotionCandidate;
use rhio_messages_proto::consumers::roles::{ConsumerAtSite, Role};
use rhio_nats::consumers::{self, Change, ConsumerSnapshot, MINIMUM_VERSION, Mode, THRESHOLD};
use rhio_nats::source::SourceStream;
use rhio_nats::state::RecordGuard;
use rhio_replication::consumer_config::{self as config, Config};
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use serde_json::Value;
use tokio::time::{Instant, sleep, timeout};

use crate::consumer_state::StreamRecord;
use crate::{Context, Subscription};

const LOCK_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a cluster may take to apply a change that it has accepted.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);
const APPLY_POLL: Duration = Duration::from_millis(20);

pub struct Destination<'a> {
    pub cx: &'a Context,
    pub subscription: &'a Subscription,
    /// The subscription's key in the ownership record.
    pub key: String,
    /// Opened after the consumers were listed, so no valid position is beyond its end.
    pub stream: SourceStream,
    /// The durable consumers that the subscription selects.
    pub consumers: BTreeMap<String, ConsumerSnapshot>,
    /// Selected names whose state is unknown. rhio manages none of them.
    pub unavailable: Vec<String>,
    pub ownership: Ownership,
    /// The record as it was last read or written.
    stored: Option<Ownership>,
    guard: RecordGuard<'a, Ownership>,
    record: &'a StreamRecord,
}

impl<'a> Destination<'a> {
    pub async fn lock(cx: &'a Context, subscription: &'a Subscription, record: &'a StreamRecord) -> Result<Self> {
        let locked = timeout(LOCK_TIMEOUT, record.stored.lock(&cx.state)).await;
        let (guard, stored) = locked.context("another command is changing this stream's consumers")??;
        let mut ownership = match &stored {
            Some(stored) => stored.clone(),
            None => record.latest(&cx.state).await?,
        };
        let mut listing = consumers::listing(&cx.client, &subscription.stream).await?;
        let patterns = subscription.consumers();
        listing.durable.retain(|consumer| patterns.matches(&consumer.name));
        listing.unavailable.retain(|name| patterns.matches(name));
        if let Some(name) = listing.unavailable.iter().find(|name| ownership.entries.contains_key(*name)) {
            bail!("consumer '{name}' has no leader");
        }
        let stream = SourceStream::open(&cx.client, &subscription.stream, &subscription.local_filter).await?;
        ownership.set_created(stream.created());
        let consumers = listing.durable.into_iter().map(|consumer| (consumer.name.clone(), consumer)).collect();
        let key = subscription.status.state_key();
        let unavailable = listing.unavailable;
        Ok(Self { cx, subscription, key, stream, consumers, unavailable, ownership, stored, guard, record })
    }

    pub fn site(&self, name: &str) -> Option<ConsumerAtSite> {
        let consumer = self.consumers.get(name)?;
        Some(ConsumerAtSite {
            role: self.ownership.role(name, consumer.is_standby),
            term: self.ownership.term(name),
            is_unused: consumer.is_unused(self.stream.extent().first),
        })
    }

    /// Pairs a local consumer with the source's. `source_replied` is false if `source` is from a cached snapshot.
    /// `is_one_way` means that this site did not publish it at its demotion, so no other site can take its position.
    pub fn candidate(&self, name: &str, source: ConsumerAtSite, source_replied: bool) -> Option<PromotionCandidate> {
        let is_one_way = self.ownership.entries.get(name).is_some_and(|entry| entry.is_one_way);
        let local = self.site(name)?;
        Some(PromotionCandidate { local, source, is_shared: !is_one_way, is_source_current: source_replied })
    }

    /// Whether this site publishes the consumer, so that another site can follow it.
    pub fn shares(&self, name: &str) -> bool {
        let publications = self.cx.registry.publications_of(&self.subscription.stream);
        publications.iter().any(|it| it.consumers().matches(name))
    }

    /// The configuration of a copy of the source's consumer.
    pub fn wanted_config(&self, source: &ConsumerSnapshot) -> Result<Config> {
        let subscription = self.subscription;
        let replicas = self.stream.info().replicas;
        let mut config = config::derive(source, &subscription.filter, &subscription.subjects, replicas)?;
        // NATS would add it.
        if let Some(limit) = self.threshold_limit() {
            config.entry(THRESHOLD).or_insert(consumers::nanos(limit).into());
        }
        Ok(config)
    }

    /// The `inactive_threshold` of the stream's `consumer_limits`.
    fn threshold_limit(&self) -> Option<Duration> {
        self.stream.info().consumer_inactive_threshold
    }

    /// The stream's limit in nanoseconds, if the configuration's `inactive_threshold` exceeds it.
    fn exceeded_limit(&self, config: &Config) -> Option<u64> {
        let threshold = config.get(THRESHOLD).and_then(Value::as_u64)?;
        self.threshold_limit().map(consumers::nanos).filter(|limit| threshold > *limit)
    }

    /// Fails if NATS would accept the paused copy, but not its threshold at the promotion.
    pub fn check_threshold(&self, config: &Config) -> Result<()> {
        ensure!(
            self.exceeded_limit(config).is_none(),
            "its '{THRESHOLD}' exceeds the local stream's 'consumer_limits'"
        );
        Ok(())
    }

    /// Another subscription that owns the consumer and still selects it.
    pub fn other_owner(&self, name: &str) -> Option<Arc<Subscription>> {
        let entry = self.ownership.entries.get(name).filter(|entry| entry.owner != self.key)?;
        let subscriptions = self.cx.registry.subscriptions();
        let owner = subscriptions.iter().find(|other| other.status.state_key() == entry.owner)?;
        owner.consumers().matches(name).then(|| Arc::clone(owner))
    }

    /// Fails if a reset would strand or delete the stream's messages.
    pub fn check_retention(&self) -> Result<()> {
        ensure!(!self.stream.is_queue(), "the destination stream's retention is not 'limits'");
        Ok(())
    }

    /// Assigns a consumer to this subscription, and returns its entry. [`Self::save`] stores that.
    pub fn own(&mut self, name: &str) -> Result<&mut Entry> {
        let entries = &mut self.ownership.entries;
        ensure!(
            entries.len() < MAX_ENTRIES || entries.contains_key(name),
            "the stream already has {MAX_ENTRIES} followed consumers"
        );
        let entry = entries.entry(name.to_owned()).or_default();
        entry.owner.clone_from(&self.key);
        Ok(entry)
    }

    pub async fn save(&mut self) -> Result<()> {
        if self.stored.as_ref() != Some(&self.ownership) {
            self.check_lease()?;
            self.guard.write(&self.ownership).await?;
            self.stored = Some(self.ownership.clone());
        }
        self.record.known.lock().clone_from(&self.stored);
        Ok(())
    }

    /// Disables the settings that NATS applies even to a paused consumer: `inactive_threshold` and heartbeats.
    pub async fn suspend(&mut self, name: &str) -> Result<()> {
        match self.site(name).map(|site| site.role) {
            Some(Role::Demoted) => self.set_mode(name, Mode::Demoted).await,
            Some(Role::Copy) => self.set_mode(name, Mode::Copy).await,
            Some(Role::Active) | None => Ok(()),
        }
    }

    /// Suspends or restores a paused consumer's settings.
    pub async fn set_mode(&mut self, name: &str, mode: Mode) -> Result<()> {
        let Some(local) = self.consumers.get(name).filter(|local| local.is_standby && !local.is_in(mode)) else {
            return Ok(());
        };
        let mut config = local.config.clone();
        // Only a forced promotion gets here with such a threshold.
        config.extend(self.exceeded_limit(&config).map(|limit| (THRESHOLD.to_owned(), limit.into())));
        self.configure(name, &config, mode).await
    }

    /// Restarts the timer of a paused consumer's stand-in threshold.
    pub async fn renew(&mut self, name: &str) -> Result<()> {
        let Some(config) = self.consumers.get(name).map(|local| local.config.clone()) else { return Ok(()) };
        match self.site(name).map(|site| site.role) {
            Some(Role::Demoted) => self.apply(name, Change::Update(&config, Mode::Demoted)).await,
            Some(Role::Copy) => self.apply(name, Change::Update(&config, Mode::Copy)).await,
            Some(Role::Active) | None => Ok(()),
        }
    }

    /// Creates or updates a paused consumer, or re-creates it if NATS cannot update it. After a crash in between, the
    /// next periodic update finds its position again.
    pub async fn configure(&mut self, name: &str, config: &Config, mode: Mode) -> Result<()> {
        let Some(local) = self.consumers.get(name) else { return self.apply(name, Change::Create(config, mode)).await };
        if local.can_update(config, mode) {
            return self.apply(name, Change::Update(config, mode)).await;
        }
        let position = local.position();
        for change in [Change::Delete, Change::Create(config, mode), Change::Reset(position)] {
            self.apply(name, change).await?;
        }
        Ok(())
    }

    /// Changes a consumer and polls until NATS reports the change. Only one that rhio has paused is reset, updated or
    /// deleted.
    pub async fn apply(&mut self, name: &str, change: Change<'_>) -> Result<()> {
        let client = &self.cx.client;
        let stream = self.subscription.stream.as_str();
        if matches!(change, Change::Reset(_) | Change::Update(..) | Change::Delete) {
            ensure!(consumers::info(client, stream, name).await?.is_standby, "it is no longer paused");
        }
        self.check_lease()?;
        let current = self.consumers.get(name).and_then(|local| local.stand_in);
        let stand_in = self.threshold_limit().map(|limit| consumers::next_stand_in(limit, current));
        consumers::apply(client, stream, name, change, stand_in).await?;
        if matches!(change, Change::Delete) {
            self.consumers.remove(name);
            return Ok(());
        }
        let deadline = Instant::now() + APPLY_TIMEOUT;
        loop {
            let consumer = consumers::info(client, stream, name).await?;
            let is_applied = match change {
                Change::Create(..) | Change::CreateActive(_) | Change::Reset(_) | Change::Delete => true,
                Change::Update(_, mode) => consumer.is_in(mode),
                Change::Pause => consumer.is_standby,
                Change::Resume | Change::PauseUntil(_) => !consumer.is_standby,
            };
            self.consumers.insert(name.to_owned(), consumer);
            if is_applied {
                return Ok(());
            }
            ensure!(Instant::now() < deadline, "NATS did not apply the change to consumer '{name}'");
            sleep(APPLY_POLL).await;
        }
    }

    fn check_lease(&self) -> Result<()> {
        ensure!(self.cx.lease.is_held(), "this instance is no longer the leader");
        Ok(())
    }
}

/// Fails if the local NATS cannot move consumers.
pub fn check_server(cx: &Context) -> Result<(), Diagnostic> {
    if consumers::is_supported(&cx.client) {
        return Ok(());
    }
    let version = cx.client.server_info().version;
    let message =
        format!("'consumers' needs CONSUMER.RESET, from nats-server {MINIMUM_VERSION}; this server is {version}");
    Err(Diagnostic::new(ErrorCode::NatsLacksFeature, message))
}

/// Checks that a subscription can be promoted or demoted, and starts the command's report.
pub fn begin_move(cx: &Context, subscription: &Subscription) -> Result<Move, CommandError> {
    if subscription.consumers().is_empty() {
        return Err(CommandError::conflict("the subscription follows no consumers; set 'consumers' on it"));
    }
    check_server(cx).map_err(|problem| CommandError::conflict(problem.to_string()))?;
    Ok(Move { subscription: subscription.display_name(), stream: subscription.stream.clone(), ..Move::default() })
}
