//! Keeps a paused copy of each shared consumer at the source's position. The mirror has the same sequences.

use rhio_api::model::{ActiveSite, ConsumerRole, FollowedConsumer};
use rhio_core::settings::streams::is_jetstream_name;
use rhio_core::subject::Filter;
use rhio_core::subject::map::SubjectMap;
use rhio_nats::consumers::{self, Change, ConsumerError, ConsumerSnapshot, Mode};
use rhio_nats::mirror::stream::{Description, describe};
use rhio_replication::consumer_config::{self as config, Config};
use rhio_replication::status::ErrorCode;

use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::wire::{Consumers, displayable};

/// The deliver policies with which NATS can move a consumer, each with the setting that it needs.
const MOVABLE: [(&str, Option<&str>); 3] =
    [("all", None), ("by_start_sequence", Some("opt_start_seq")), ("by_start_time", Some("opt_start_time"))];

/// The deliver policies that only choose a start. Their copies have the policy `all`, so that NATS can move them.
const REPLACED: [&str; 2] = ["new", "last"];

/// Moves every consumer that it can, and then fails if there was one that it could not.
pub async fn follow(cx: &Context, mirror: &Mirror, source: &Consumers, local: &Description) -> Result<(), Error> {
    if let Some(error) = &source.error {
        let message = format!("the author cannot list its consumers: {}", displayable(error));
        return Err(Error::failed(ErrorCode::SourceUnavailable, message));
    }
    let is_wanted = |name: &str| is_jetstream_name(name) && mirror.consumers.matches(name);
    let wanted: Vec<_> = source.listed.iter().filter(|consumer| is_wanted(&consumer.name)).collect();
    if wanted.is_empty() && (local.consumers == 0 || mirror.consumers.is_empty()) {
        mirror.set_followed_consumers(Vec::new());
        return Ok(());
    }
    cx.require_lease()?;
    let follower = Follower { cx, stream: &mirror.stream, local };
    let listing = consumers::listing(&cx.client, &mirror.stream).await?;
    let mut outcome = Ok(());
    let is_at_source = |name: &String| wanted.iter().any(|it| it.name == *name) || source.unavailable.contains(name);
    // First, because a work queue allows no two consumers of one subject.
    for copy in listing.durable.iter().filter(|it| it.is_standby && is_wanted(&it.name) && !is_at_source(&it.name)) {
        outcome = outcome.and(follower.apply(&copy.name, Change::Delete).await);
    }
    let mut followed = Vec::new();
    for original in wanted {
        let mut status = FollowedConsumer {
            name: original.name.clone(),
            active: ActiveSite::Source,
            source_ack_floor: Some(original.floor()),
            ..FollowedConsumer::default()
        };
        let copy = listing.durable.iter().find(|copy| copy.name == original.name);
        let moved = match derive(original, local.replicas()) {
            _ if listing.unavailable.contains(&original.name) => Err(ConsumerError::NoLeader(original.name.clone())),
            _ if copy.is_some_and(|copy| !copy.is_standby) => {
                status.role = ConsumerRole::Local;
                status.active = ActiveSite::Both;
                status.reason = Some("an application has created it here; delete it to let it follow".to_owned());
                Ok(None)
            }
            Err(reason) => {
                status.role = ConsumerRole::Unsupported;
                status.reason = Some(reason);
                Ok(None)
            }
            Ok(config) => follower.follow(original, &config, copy).await.map(Some),
        };
        match moved {
            Ok(next) => status.next_sequence = next,
            Err(error) => {
                status.reason = Some(error.to_string());
                outcome = outcome.and(Err(error));
            }
        }
        status.reason = status.reason.or(unmovable(original).map(str::to_owned));
        status.ready = Some(status.reason.is_none());
        followed.push(status);
    }
    mirror.set_followed_consumers(followed);
    Ok(outcome?)
}

/// The name of a durable consumer of a stream that rhio has not paused.
pub async fn first_active(cx: &Context, stream: &str) -> Result<Option<String>, Error> {
    let listing = consumers::listing(&cx.client, stream).await?;
    let active = listing.durable.into_iter().filter(|consumer| !consumer.is_standby).map(|consumer| consumer.name);
    Ok(active.chain(listing.unavailable).next())
}

/// All durable consumers of a stream. Fails if one has no leader.
pub async fn durable(cx: &Context, stream: &str) -> Result<Vec<ConsumerSnapshot>, Error> {
    let listing = consumers::listing(&cx.client, stream).await?;
    match listing.unavailable.into_iter().next() {
        Some(name) => Err(Error::failed(ErrorCode::StreamFailed, ConsumerError::NoLeader(name).to_string())),
        None => Ok(listing.durable),
    }
}

/// Whether a stream has a durable consumer, or may have one.
pub async fn has_durable(cx: &Context, stream: &str) -> Result<bool, Error> {
    let listing = consumers::listing(&cx.client, stream).await?;
    Ok(!listing.durable.is_empty() || !listing.unavailable.is_empty())
}

/// The durable consumers of a local stream that would not come back from the source, if a mirror replaced the stream.
pub async fn unfollowed(cx: &Context, mirror: &Mirror, source: &Consumers) -> Result<Vec<ConsumerSnapshot>, Error> {
    let mut all = durable(cx, &mirror.stream).await?;
    let is_at_source =
        |name: &String| source.listed.iter().any(|it| it.name == *name) || source.unavailable.contains(name);
    all.retain(|consumer| !mirror.consumers.matches(&consumer.name) || !is_at_source(&consumer.name));
    Ok(all)
}

/// Gives a stream with the same sequences a paused copy of each of these consumers.
pub async fn keep(cx: &Context, stream: &str, originals: &[ConsumerSnapshot]) -> Result<(), Error> {
    let local = describe(&cx.client, stream).await?;
    let follower = Follower { cx, stream, local: &local };
    let listing = consumers::listing(&cx.client, stream).await?;
    for original in originals {
        let mut movable = original.clone();
        movable.config.insert("deliver_policy".to_owned(), "all".into());
        // The server's own consumers for a mirror or a source deliver to a reserved subject.
        let Ok(config) = derive(&movable, local.replicas()) else { continue };
        follower.follow(&movable, &config, listing.durable.iter().find(|copy| copy.name == original.name)).await?;
    }
    Ok(())
}

/// Why a planned move cannot take a consumer, although its copy follows.
pub fn unmovable(original: &ConsumerSnapshot) -> Option<&'static str> {
    let reason = "NATS cannot move a consumer with the deliver policy 'last'";
    original.config.get("deliver_policy").is_some_and(|policy| policy == "last").then_some(reason)
}

/// The copy's configuration, or why there can be none.
pub fn derive(original: &ConsumerSnapshot, replicas: u64) -> Result<Config, String> {
    let policy = original.config.get("deliver_policy").and_then(|policy| policy.as_str()).unwrap_or_default();
    let policy = if REPLACED.contains(&policy) { "all" } else { policy };
    let Some((_, start)) = MOVABLE.iter().find(|(movable, _)| *movable == policy) else {
        return Err("NATS cannot move a consumer with its deliver policy".to_owned());
    };
    let mut derived = config::derive(original, &Filter::all(), &SubjectMap::default(), replicas)
        .map_err(|error| error.to_string())?;
    derived.insert("deliver_policy".to_owned(), policy.into());
    derived.extend(start.and_then(|key| Some((key.to_owned(), original.config.get(key)?.clone()))));
    Ok(derived)
}

struct Follower<'a> {
    cx: &'a Context,
    stream: &'a str,
    local: &'a Description,
}

impl Follower<'_> {
    /// Returns the sequence at which the copy continues.
    async fn follow(
        &self,
        original: &ConsumerSnapshot,
        wanted: &Config,
        copy: Option<&ConsumerSnapshot>,
    ) -> Result<u64, ConsumerError> {
        let name = &original.name;
        let has_same_start = |copy: &ConsumerSnapshot| {
            MOVABLE.iter().filter_map(|(_, key)| *key).all(|key| copy.config.get(key) == wanted.get(key))
        };
        let position = match copy {
            Some(copy) if copy.can_update(wanted, Mode::Copy) && has_same_start(copy) => {
                if config::is_outdated(&copy.config, wanted, self.local.replicas()) {
                    self.apply(name, Change::Update(wanted, Mode::Copy)).await?;
                }
                copy.position()
            }
            _ => {
                if copy.is_some() {
                    self.apply(name, Change::Delete).await?;
                }
                self.apply(name, Change::Create(wanted, Mode::Copy)).await?;
                consumers::info(&self.cx.client, self.stream, name).await?.position()
            }
        };
        let state = &self.local.state;
        let target = original.position().min(state.last + 1).max(state.first);
        // A copy whose own start lies beyond the mirror's end cannot be moved back to that.
        let awaits_start = target < position && original.floor() > state.last;
        if target == position || awaits_start {
            return Ok(position);
        }
        self.apply(name, Change::Reset(target)).await.map(|()| target)
    }

    async fn apply(&self, name: &str, change: Change<'_>) -> Result<(), ConsumerError> {
        consumers::apply(&self.cx.client, self.stream, name, change, None).await
    }
}
