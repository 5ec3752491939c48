//! The first step of each periodic update for site failover: assigns a role to every consumer that a subscription selects.
//!
//! A consumer is `Following` (a paused local copy that rhio moves along with the source's consumer), `Promoted` (handed
//! to this site's application), `Local` (it belongs to an application or another subscription) or `Unsupported`. The
//! stream's ownership record stores which subscription manages which consumer.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use futures_util::future::join_all;
use rhio_api::model::ConsumerRole;
use rhio_messages_proto::consumers::ownership::ConsumerAction;
use rhio_messages_proto::consumers::roles::Role;
use rhio_nats::client::inspector::AccountInspector;
use rhio_replication::consumer_config as config;
use rhio_replication::runtime::clock::now_millis;

use super::destination::Destination;
use super::outcome::{Outcome, SourceConsumer};
use crate::consumer_state::{RoundCache, age};
use crate::description::DescribedStream;

/// How long the check of a delivery subject is reused.
const TARGET_TTL_SECONDS: u64 = 10;
const TARGET_TIMEOUT: Duration = Duration::from_secs(2);

/// Assigns a role to each selected consumer of either site. Drops the ownership of those that are gone at both.
pub async fn claim_all(destination: &mut Destination<'_>, cache: &mut RoundCache) -> Vec<Outcome> {
    check_targets(destination, cache).await;
    let patterns = destination.subscription.consumers();
    let all = cache.streams().iter().flat_map(|stream| &stream.consumers).chain(destination.consumers.values());
    let names: BTreeSet<String> =
        all.map(|consumer| consumer.name.clone()).filter(|name| patterns.matches(name)).collect();
    destination.ownership.entries.retain(|name, entry| entry.owner != destination.key || names.contains(name));
    names.into_iter().filter_map(|name| claim(destination, cache, name)).collect()
}

/// Finds the local streams that capture the delivery subjects of the source's push consumers.
async fn check_targets(destination: &Destination<'_>, cache: &mut RoundCache) {
    cache.targets.retain(|_, (checked, _)| age(*checked) < TARGET_TTL_SECONDS);
    let consumers = cache.streams().iter().flat_map(|stream| &stream.consumers);
    let targets = consumers.filter_map(|consumer| config::target(&consumer.config));
    let due: BTreeSet<String> = targets.filter(|it| !cache.targets.contains_key(*it)).map(str::to_owned).collect();
    let inspector = AccountInspector::new(&destination.cx.client, TARGET_TIMEOUT);
    let checks: Vec<_> = due.iter().map(|target| inspector.captured_by(target.clone(), TARGET_TIMEOUT)).collect();
    let streams = join_all(checks).await;
    cache.targets.extend(due.into_iter().zip(streams).map(|(target, stream)| (target, (now_millis(), stream))));
}

fn find(streams: &[DescribedStream], name: &str) -> Option<SourceConsumer> {
    streams.iter().enumerate().find_map(|(index, stream)| {
        let consumer = stream.consumer(name)?;
        Some(SourceConsumer { stream: index, consumer: consumer.clone(), site: stream.site(consumer) })
    })
}

fn claim(destination: &mut Destination<'_>, cache: &RoundCache, name: String) -> Option<Outcome> {
    let source = find(cache.streams(), &name);
    let local = destination.site(&name).map(|site| site.role);
    let other_owner = destination.other_owner(&name);
    let claim =
        destination.ownership.claim(&name, local, source.as_ref().map(|it| it.site.role), other_owner.is_some());
    let is_unmovable = source.as_ref().is_some_and(|it| config::check_movable(&it.consumer.config).is_err());
    let (role, reason) = match claim {
        // It does not exist here, and the source has at most a copy, which must not bring back a deleted consumer.
        ConsumerAction::Ignore => return None,
        ConsumerAction::Taken if source.is_none() => return None,
        ConsumerAction::Taken => (
            ConsumerRole::Local,
            other_owner.as_ref().map(|it| format!("it belongs to subscription '{}'", it.display_name())),
        ),
        ConsumerAction::Deleted => {
            let reason = "it was promoted and then deleted here; run 'rhio demote NAME' here to follow it again";
            (ConsumerRole::Unsupported, Some(reason.to_owned()))
        }
        ConsumerAction::Promoted => (ConsumerRole::Promoted, None),
        // `check_movable` fails if NATS could not reset a copy. Such a consumer is reported with that reason.
        ConsumerAction::Local if !is_unmovable => (ConsumerRole::Local, None),
        ConsumerAction::Local | ConsumerAction::Follow => match adopt(destination, cache, &name, source.as_ref()) {
            Ok(()) => (ConsumerRole::Following, None),
            // A paused consumer keeps its role, so that a promotion resumes it.
            Err(error) if is_resumable(cache, local, source.as_ref()) => {
                (ConsumerRole::Following, Some(error.to_string()))
            }
            Err(error) => (ConsumerRole::Unsupported, Some(error.to_string())),
        },
    };
    // A consumer with the deliver policy `new` cannot follow, but a promotion can create it at the stream's end.
    let starts_at_end = role == ConsumerRole::Unsupported
        && source.as_ref().is_some_and(|source| {
            config::starts_at_end(&source.consumer.config) && check_copyable(destination, cache, source).is_ok()
        });
    let has_other_owner = claim == ConsumerAction::Taken;
    let subscription = destination.subscription;
    let has_name_clash = has_other_owner
        && other_owner
            .is_some_and(|it| it.author != subscription.author || it.source_stream != subscription.source_stream);
    let is_copy = local == Some(Role::Copy);
    Some(Outcome {
        name,
        role,
        reason,
        source,
        has_other_owner,
        has_name_clash,
        is_copy,
        starts_at_end,
        ..Outcome::default()
    })
}

/// Whether rhio has paused the local consumer, and a promotion may resume it. A copy may not be resumed if a local
/// stream captures its delivery subject.
fn is_resumable(cache: &RoundCache, local: Option<Role>, source: Option<&SourceConsumer>) -> bool {
    match local {
        Some(Role::Demoted) => true,
        Some(Role::Copy) => source.is_none_or(|source| capturing_stream(cache, source).is_none()),
        Some(Role::Active) | None => false,
    }
}

fn capturing_stream<'a>(cache: &'a RoundCache, source: &SourceConsumer) -> Option<&'a str> {
    cache.targets.get(config::target(&source.consumer.config)?)?.1.as_deref()
}

/// Takes ownership of a consumer that can follow. The error says why it cannot.
fn adopt(
    destination: &mut Destination<'_>,
    cache: &RoundCache,
    name: &str,
    source: Option<&SourceConsumer>,
) -> Result<()> {
    let source = source.context("the source does not report it")?;
    config::check_movable(&source.consumer.config)?;
    check_copyable(destination, cache, source)?;
    destination.own(name)?;
    Ok(())
}

fn check_copyable(destination: &Destination<'_>, cache: &RoundCache, source: &SourceConsumer) -> Result<()> {
    let with_name = cache.streams().iter().filter(|stream| stream.consumer(&source.consumer.name).is_some()).count();
    ensure!(with_name == 1, "several source streams have a consumer of this name");
    ensure!(!source.stream(cache)?.is_queue(), "the source stream's retention is not 'limits'");
    destination.check_retention()?;
    destination.check_threshold(&destination.wanted_config(&source.consumer)?)?;
    let capturing = capturing_stream(cache, source);
    ensure!(capturing.is_none(), "local stream '{}' captures its delivery subject", capturing.unwrap_or_default());
    Ok(())
}
