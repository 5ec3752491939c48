//! Checks for a planned `rhio promote` that the source site is drained: its producers and consumers are idle, and all its
//! messages are replicated here. Each check returns a *blocker*, the message that tells the operator what it waits for.

use std::time::Duration;

use anyhow::{Result, anyhow};
use rhio_messages_proto::consumers::roles::{ConsumerAtSite, Role};
use rhio_replication::consumer_config::{self as config, Config};
use tokio::time::Instant;

use crate::consumer_state::RoundCache;
use crate::{Context, Subscription, describe};

/// How long the source must be unchanged to count as drained.
const QUIET_PERIOD: Duration = Duration::from_secs(2);

/// The counters at the source that must not change.
#[derive(Default, PartialEq)]
struct Activity {
    /// The last published sequence of each stream.
    published: Vec<u64>,
    /// Each consumer that could move, and that is not itself a paused copy of another site's.
    consumers: Vec<ConsumerActivity>,
}

#[derive(PartialEq)]
struct ConsumerActivity {
    name: String,
    site: ConsumerAtSite,
    config: Config,
    floor: u64,
    delivered: u64,
    /// It is not demoted, and an application is connected to it.
    is_in_use: bool,
}

impl Activity {
    fn of(cache: &RoundCache, only: Option<&str>) -> Self {
        let mut activity = Self::default();
        for stream in cache.streams() {
            // If `only` names a single consumer to move, producers may keep running.
            if only.is_none() {
                activity.published.push(stream.last_published);
            }
            for consumer in stream.consumers.iter().filter(|it| only.is_none_or(|only| only == it.name)) {
                let site = stream.site(consumer);
                let can_move =
                    config::check_movable(&consumer.config).is_ok() || config::starts_at_end(&consumer.config);
                if site.role != Role::Copy && can_move {
                    activity.consumers.push(ConsumerActivity {
                        name: consumer.name.clone(),
                        site,
                        config: config::portable(&consumer.config),
                        floor: consumer.floor(),
                        delivered: consumer.delivered,
                        is_in_use: site.role == Role::Active && consumer.is_attached(),
                    });
                }
            }
        }
        activity
    }
}

/// The last activity, when it was first seen, and the blocker that names what changed.
#[derive(Default)]
pub struct QuietPeriod(Option<(Activity, Instant, &'static str)>);

impl QuietPeriod {
    /// Compares the snapshot in `cache`, which must be new, with the last. Returns a blocker until the source is idle.
    pub fn observe(&mut self, cache: &RoundCache, only: Option<&str>) -> Option<String> {
        let activity = Activity::of(cache, only);
        let blocker = match &self.0 {
            None => "checking that the source is idle",
            Some((last, since, blocker)) if *last == activity => {
                return (since.elapsed() < QUIET_PERIOD).then(|| (*blocker).to_owned());
            }
            Some((last, ..)) if last.published != activity.published => {
                "the source stream is still growing; stop its producers"
            }
            Some(_) => "consumers are still active at the source; demote them, and stop their applications",
        };
        self.0 = Some((activity, Instant::now(), blocker));
        Some(blocker.to_owned())
    }
}

/// Waits for every subscription from the same peer into this stream. Returns a blocker if one is behind at the `deadline`.
pub async fn unreplicated(
    cx: &Context,
    subscription: &Subscription,
    cache: &RoundCache,
    deadline: Instant,
) -> Result<Option<String>> {
    for other in cx.registry.subscriptions() {
        if other.author != subscription.author || other.stream != subscription.stream {
            continue;
        }
        // The author's description says where its streams end.
        let description = match &cache.snapshot {
            Some(snapshot) if other.status.id() == subscription.status.id() => snapshot.description.clone(),
            _ => describe::fetch(cx, &other, describe::Consumers::Omitted).await.map_err(|error| anyhow!("{error}"))?,
        };
        if !describe::wait_until_applied(&other, &description, deadline).await {
            let state = if other.control.is_paused() { "is paused and lacks messages" } else { "is still replicating" };
            return Ok(Some(format!("subscription '{}' {state}", other.display_name())));
        }
    }
    Ok(None)
}
