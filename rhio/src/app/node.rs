//! Applies each revision of the configuration in two steps. The first tests new settings while the router runs, and can be
//! cancelled. The second applies those that work: in place if possible, and otherwise by restarting the router.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow};
use futures_util::{StreamExt, stream};
use rhio_api::model::CheckState;
use rhio_config::{Config, SubscribeBucket};
use rhio_nats::listing;
use rhio_router::traces::Traces;
use rhio_router::{Buckets, Diagnostic, ErrorCode};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::info;

use super::instance::Instance;
use super::nats::{self, Connection};
use super::reload_health::ReloadHealth;
use super::revision::{self, Change, Revision, Update};
use super::services::Clients;
use super::{collections, patterns, summary};
use crate::status::checks::{self, Dependencies, Subject};
use crate::status::overview::Overview;
use crate::telemetry::otlp::Export;

/// How often settings that do not work are tested again. It bounds the outage when a server changes a password last.
const RETRY: Duration = Duration::from_secs(2);
/// How long a NATS client may take to send what it has buffered before it is dropped.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for testing all buckets together.
const S3_TEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The most buckets that are tested at once.
const MAX_S3_TESTS: usize = 32;

/// The configuration in effect, and what was opened for it.
pub struct Node {
    overview: Arc<Overview>,
    applied: Revision,
    clients: Clients,
    export: Export,
    /// The health checks, which a standby runs too. `None` until the first revision is applied.
    checks: Option<AbortOnDropHandle<()>>,
}

/// What a reload does with a client.
enum Step<T> {
    Keep,
    /// It takes the new credentials.
    Rotate,
    Replace(T),
}

/// The part of a revision that works.
struct Plan {
    revision: Revision,
    nats: Step<Connection>,
    buckets: Step<Buckets>,
    tracing: Option<(Traces, Export)>,
    /// Why the rest does not.
    pending: Vec<String>,
}

impl Node {
    /// Waits for NATS, always with the latest settings. The router does not run yet.
    /// Fails if the configuration that the process started with names a file that cannot be used.
    pub async fn connect(instance: &Instance, updates: &mut watch::Receiver<Update>) -> Result<Self> {
        let overview = Arc::clone(&instance.host.overview);
        let mut applied = updates.borrow().revision.clone();
        let (traces, export) = export(&overview, &applied.config)
            .map_err(|reason| anyhow!("cannot export traces: {reason}; check the 'tracing' section"))?;
        let buckets = Buckets::open(applied.config.s3.as_ref())?;
        let me = overview.public_key();
        let checks = &overview.checks;
        let nats = loop {
            let Update { revision, why } = updates.borrow_and_update().clone();
            if let Some(why) = why {
                if applied.nats_change(&revision) == Change::None {
                    info!(
                        code = "config_reload_deferred",
                        why, "configuration will be reloaded once startup completes"
                    );
                } else {
                    info!(code = "nats_settings_changed", why, "NATS settings changed; connecting with the new ones");
                }
            }
            applied.take_nats(&revision);
            summary::expect(checks, &revision.config);
            tokio::select! {
                nats = Connection::wait_for(&revision.config.nats, me, instance.id(), checks, why.is_none()) => break nats?,
                Ok(()) = updates.changed() => {}
            }
        };
        Ok(Self { overview, applied, clients: Clients { nats, buckets, traces }, export, checks: None })
    }

    /// Starts the replica, and follows every further revision and change of role.
    pub async fn follow(
        &mut self,
        instance: &mut Instance,
        mut updates: watch::Receiver<Update>,
        health: &ReloadHealth,
    ) -> Result<!> {
        loop {
            let Update { revision, why } = updates.borrow_and_update().clone();
            let plan = tokio::select! {
                plan = self.plan(revision) => plan,
                Ok(()) = updates.changed() => continue,
                () = instance.changed() => {
                    instance.sync(&self.applied.config, &self.clients).await?;
                    continue;
                }
            };
            let is_starting = self.checks.is_none();
            let is_change = plan.revision != self.applied;
            let pending = plan.pending.clone();
            if is_starting || is_change {
                self.apply(instance, plan).await?;
            }
            health.pending(&pending);
            // Set last, so that a client that sees the revision also sees its entries and pending changes.
            self.overview.reload.set_revision(self.applied.config.revision.clone());
            if is_starting {
                instance.await_service().await;
                info!(code = "running", "rhio is running");
            }
            match why {
                Some(why) if is_change => summary::reloaded(&self.applied.config, why),
                Some(why) if !is_starting && pending.is_empty() => {
                    info!(code = "config_unchanged", why, "configuration is unchanged; nothing to reload");
                }
                _ => {}
            }
            let retry = Instant::now() + RETRY;
            loop {
                tokio::select! {
                    Ok(()) = updates.changed() => break,
                    () = tokio::time::sleep_until(retry), if !pending.is_empty() => break,
                    () = instance.changed() => instance.sync(&self.applied.config, &self.clients).await?,
                }
            }
        }
    }

    pub async fn close(self) {
        tokio::join!(self.export.shutdown(), flush(&self.clients.nats));
    }

    async fn plan(&self, mut revision: Revision) -> Plan {
        let (nats, buckets) = tokio::join!(self.plan_nats(&revision), self.plan_s3(&revision));
        let mut pending = Vec::new();
        let nats = nats.unwrap_or_else(|reason| {
            pending.push(format!("new 'nats' settings do not work: {reason}"));
            revision.take_nats(&self.applied);
            Step::Keep
        });
        let buckets = buckets.unwrap_or_else(|reason| {
            pending.push(format!("new 's3' settings do not work: {reason}"));
            revision.take_s3(&self.applied);
            Step::Keep
        });
        let is_other = revision.config.tracing != self.applied.config.tracing;
        let tracing = is_other.then(|| export(&self.overview, &revision.config)).transpose().unwrap_or_else(|reason| {
            pending.push(format!("new 'tracing' settings do not work: {reason}"));
            revision.config.tracing = self.applied.config.tracing.clone();
            None
        });
        Plan { revision, nats, buckets, tracing, pending }
    }

    async fn plan_nats(&self, new: &Revision) -> Result<Step<Connection>, String> {
        let change = self.applied.nats_change(new);
        if change == Change::None {
            return Ok(Step::Keep);
        }
        let mut required = self.healthy(revision::streams(&new.config), Subject::Stream);
        required.extend(collections::streams_in_use(&new.config, &self.overview.collections()));
        let active = patterns::expanded(self.overview.router_status()).filter(|entry| entry.is_active);
        required.extend(active.filter_map(|entry| entry.stream));
        let tested = Connection::test(&new.config.nats, self.overview.public_key(), &required).await?;
        if !new.config.publish.streams.is_empty() || !new.config.subscribe.streams.is_empty() {
            patterns::test_listing(listing::streams(&tested.client), listing::streams(&self.clients.nats.client))
                .await?;
        }
        // Credentials can lead to another account, and a router must not have connections to two.
        let is_same_account = tested.state.is_same_stream(&self.clients.nats.state);
        let can_rotate = change == Change::Credentials && is_same_account;
        Ok(if can_rotate { Step::Rotate } else { Step::Replace(tested) })
    }

    async fn plan_s3(&self, new: &Revision) -> Result<Step<Buckets>, String> {
        let change = self.applied.s3_change(new);
        if change == Change::None {
            return Ok(Step::Keep);
        }
        let buckets = Buckets::open(new.config.s3.as_ref()).map_err(|error| format!("{error:#}"))?;
        // A section that is added has nothing to break, and one that is removed nothing to test.
        if self.applied.config.s3.is_some() && new.config.s3.is_some() {
            let mut required = self.healthy(revision::buckets(&new.config), Subject::Bucket);
            let mut expanded = Vec::new();
            for entry in patterns::expanded(self.overview.router_status()) {
                required.extend(entry.bucket.clone().filter(|_| entry.is_active));
                expanded.extend(entry.bucket.map(|name| (name, entry.prefix)));
            }
            test_s3(&buckets, &new.config, expanded, &required).await?;
            if !new.config.publish.bucket_patterns.is_empty() {
                patterns::test_listing(buckets.names(), self.clients.buckets.names()).await?;
            }
        }
        Ok(if change == Change::Credentials { Step::Rotate } else { Step::Replace(buckets) })
    }

    /// Those of these streams or buckets that pass their health check with the current settings.
    fn healthy(&self, mut names: BTreeSet<String>, subject: fn(String) -> Subject) -> BTreeSet<String> {
        let checks = self.overview.checks.list().into_iter();
        let passing: BTreeSet<Subject> =
            checks.filter(|(_, check)| check.state == CheckState::Ok).map(|(subject, _)| subject).collect();
        names.retain(|name| passing.contains(&subject(name.clone())));
        names
    }

    async fn apply(
        &mut self,
        instance: &mut Instance,
        Plan { revision, nats, buckets, tracing, .. }: Plan,
    ) -> Result<()> {
        let replaces_nats = matches!(nats, Step::Replace(_));
        let restarts =
            replaces_nats || matches!(buckets, Step::Replace(_)) || self.applied.has_other_router_settings(&revision);
        if restarts && instance.is_leading() {
            info!(code = "router_restarting", "restarting replication to apply new settings; peers reconnect");
        }
        if replaces_nats {
            instance.leave().await;
        } else if restarts {
            instance.stop_router().await;
        }
        self.applied = revision;
        let config = &self.applied.config;
        match nats {
            Step::Keep => {}
            Step::Rotate => {
                self.clients.nats.client.set_credentials(config.nats.credentials.clone());
                info!(code = "nats_credentials_rotated", "using the new NATS credentials for new connections");
            }
            Step::Replace(new) => {
                nats::adopt(&new.client, instance.id());
                let old = std::mem::replace(&mut self.clients.nats, new);
                tokio::spawn(async move { flush(&old).await });
            }
        }
        match buckets {
            Step::Keep => {}
            Step::Rotate => {
                self.clients.buckets.set_credentials(config.s3.as_ref().and_then(|s3| s3.credentials.as_ref()));
                info!(code = "s3_credentials_rotated", "using the new S3 credentials");
            }
            Step::Replace(new) => self.clients.buckets = new,
        }
        if let Some((traces, export)) = tracing {
            self.clients.traces = traces;
            tokio::spawn(std::mem::replace(&mut self.export, export).shutdown());
        }
        summary::expect(&self.overview.checks, config);
        instance.sync(config, &self.clients).await?;
        if restarts || self.checks.is_none() {
            let Connection { client, state, .. } = self.clients.nats.clone();
            let poll_interval = config.s3.as_ref().and_then(|s3| s3.poll_interval);
            let needed = Dependencies { client, state, buckets: self.clients.buckets.clone(), poll_interval };
            self.checks = Some(AbortOnDropHandle::new(tokio::spawn(checks::run(needed, self.overview.checks.clone()))));
        }
        Ok(())
    }
}

fn export(overview: &Overview, config: &Config) -> Result<(Traces, Export), String> {
    Export::start(config.tracing.as_ref(), overview.public_key(), &overview.metrics)
}

async fn flush(nats: &Connection) {
    // Everything that counts was acknowledged by JetStream, or is sent again.
    let _ = tokio::time::timeout(FLUSH_TIMEOUT, nats.client.flush()).await;
}

/// Tests new S3 settings. They work if they reach every entry's prefix in a `required` bucket, and at least one
/// entry's. `expanded` has the buckets and prefixes of patterns.
async fn test_s3(
    buckets: &Buckets,
    config: &Config,
    expanded: Vec<(String, String)>,
    required: &BTreeSet<String>,
) -> Result<(), String> {
    let published = config.publish.s3_buckets.iter().map(|entry| (entry.bucket.clone(), entry.filter.prefix.clone()));
    let subscribed = config.subscribe.s3_buckets.iter().filter_map(SubscribeBucket::destination);
    // The new settings may be the first that are allowed to create a bucket.
    let mut creatable = revision::created_buckets(config);
    if config.subscribe.bucket_patterns.iter().any(|entry| entry.create) {
        creatable.extend(expanded.iter().map(|(name, _)| name.clone()));
    }
    creatable.retain(|name| !required.contains(name));
    let scopes: BTreeSet<_> = published.chain(subscribed).chain(expanded).collect();
    let deadline = Instant::now() + S3_TEST_TIMEOUT;
    let check = async |(name, prefix): &(String, String)| {
        let listed = async { buckets.find_in(name, prefix)?.check().await.map_err(|error| Diagnostic::from(&error)) };
        let error = match tokio::time::timeout_at(deadline, listed).await {
            Ok(Err(error)) if error.error_code() == ErrorCode::BucketMissing && creatable.contains(name) => {
                return None;
            }
            Ok(outcome) => outcome.err()?.to_string(),
            Err(_) => format!("bucket '{name}': timed out after {} s", S3_TEST_TIMEOUT.as_secs()),
        };
        Some((required.contains(name), error))
    };
    let outcomes: Vec<_> = stream::iter(&scopes).map(check).buffered(MAX_S3_TESTS).collect().await;
    let all_failed = outcomes.iter().all(Option::is_some);
    let blocking = outcomes.into_iter().flatten().find(|(is_required, _)| *is_required || all_failed);
    blocking.map_or(Ok(()), |(_, error)| Err(error))
}
