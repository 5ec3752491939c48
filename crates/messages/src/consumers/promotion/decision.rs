//! What a promotion has decided to do with each consumer, and the facts on which that rests. A planned command decides
//! for all of its subscriptions before it activates any consumer, so those facts can change in between.

use anyhow::{Result, ensure};
use rhio_api::model::ConsumerRole;
use rhio_messages_proto::consumers::promotion::PromotionMode;
use rhio_messages_proto::consumers::roles::{ConsumerAtSite, Role};
use rhio_nats::consumers::{Change, ConsumerSnapshot, Mode};

use super::verdict::{Action, ConsumerCheck};
use crate::Context;
use crate::consumer_state::RoundCache;
use crate::consumers::destination::Destination;
use crate::consumers::outcome::SourceConsumer;
use crate::consumers::{round, view};

pub struct Decision {
    steps: Vec<Step>,
    sources: Vec<(String, ConsumerAtSite)>,
    /// It holds only while the source stays idle.
    pub needs_drain: bool,
}

struct Step {
    name: String,
    action: Action,
    source: Option<SourceConsumer>,
    local: Option<LocalState>,
}

#[derive(PartialEq)]
struct LocalState {
    role: Role,
    position: u64,
}

/// What a promotion has changed so far.
#[derive(Default)]
pub struct Changes {
    created: Vec<String>,
    /// The consumers whose promotion has been sent to the state stream.
    promoted: Vec<String>,
    /// The state stream has confirmed that.
    pub is_stored: bool,
}

impl Decision {
    pub fn new(
        destination: &Destination<'_>,
        checks: &[ConsumerCheck<'_>],
        sources: Vec<(String, ConsumerAtSite)>,
        mode: PromotionMode,
    ) -> Self {
        let step = |check: &ConsumerCheck<'_>| Step {
            name: check.outcome.name.clone(),
            action: check.action(mode),
            source: check.outcome.source.clone(),
            local: local_state(destination, &check.outcome.name),
        };
        let steps = checks.iter().map(step).filter(|step| step.action != Action::Leave).collect();
        Self { steps, sources, needs_drain: checks.iter().any(ConsumerCheck::needs_drain) }
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }

    pub fn resumes_demoted(&self) -> bool {
        self.steps.iter().any(|step| step.local.as_ref().is_some_and(|local| local.role == Role::Demoted))
    }

    /// Fails if the source's consumers, or their roles, are no longer the same.
    pub fn check_sources(&self, sources: &[(String, ConsumerAtSite)]) -> Result<()> {
        ensure!(self.sources == sources, "the source's consumers have changed");
        Ok(())
    }

    /// Fails if a local consumer is no longer as it was.
    pub fn check_local(&self, destination: &Destination<'_>) -> Result<()> {
        for Step { name, local, .. } in &self.steps {
            ensure!(local_state(destination, name) == *local, "consumer '{name}' has changed here");
        }
        Ok(())
    }

    /// Stores the promotion, then resumes the consumers. After a crash in between, the periodic update resumes them.
    pub async fn commit(
        &self,
        destination: &mut Destination<'_>,
        cache: &mut RoundCache,
        changes: &mut Changes,
    ) -> Result<()> {
        let mut promoted = Vec::new();
        for Step { name, action, source, .. } in &self.steps {
            match (*action, source) {
                (Action::Activate(kind), source) => {
                    // This also restarts the timer of `inactive_threshold`.
                    Box::pin(destination.set_mode(name, Mode::Live)).await?;
                    let position = destination.consumers.get(name).map_or(0, ConsumerSnapshot::position);
                    destination.own(name)?.promote(kind, source.as_ref().map(|source| source.site), position);
                    cache.backward_scans.remove(name);
                    promoted.push(name.as_str());
                }
                // A consumer with deliver policy `new` can have no paused copy, so it is created now, at the end.
                (Action::Create, Some(source)) => {
                    let config = destination.wanted_config(&source.consumer)?;
                    destination.apply(name, Change::CreateActive(&config)).await?;
                    changes.created.push(name.clone());
                }
                _ => {}
            }
        }
        if !promoted.is_empty() {
            changes.promoted = promoted.iter().map(|name| (*name).to_owned()).collect();
        }
        destination.ownership.was_promoted |= is_standby_copy(destination.cx, &destination.subscription.stream);
        destination.save().await?;
        changes.is_stored = true;
        round::resume(destination, promoted.clone()).await?;
        for name in promoted {
            view::show_moved(destination, name, ConsumerRole::Promoted);
        }
        Ok(())
    }
}

impl Changes {
    /// For the error of a promotion that has not completed. `None` if it has changed nothing.
    pub fn describe(&self) -> Option<String> {
        let verb = if self.is_stored { "has promoted" } else { "may have promoted" };
        let parts = [("has created", &self.created), (verb, &self.promoted)].into_iter();
        let parts = parts.filter(|(_, names)| !names.is_empty());
        let parts: Vec<_> = parts.map(|(verb, names)| format!("{verb} '{}'", names.join("', '"))).collect();
        (!parts.is_empty()).then(|| format!("it {}", parts.join(" and ")))
    }
}

/// Whether the stream's local writes wait for a promotion, which must then be stored even if it moves no consumer.
pub fn is_standby_copy(cx: &Context, stream: &str) -> bool {
    cx.registry.publications_of(stream).iter().any(|publication| publication.is_standby_copy())
}

/// The source's own consumers in the snapshot, or `only` one of them.
pub fn sources(cache: &RoundCache, only: Option<&str>) -> Vec<(String, ConsumerAtSite)> {
    let mut sources = Vec::new();
    for stream in cache.streams() {
        let selected = stream.consumers.iter().filter(|it| only.is_none_or(|only| only == it.name));
        sources.extend(selected.map(|it| (it.name.clone(), stream.site(it))).filter(|(_, it)| it.role != Role::Copy));
    }
    sources
}

fn local_state(destination: &Destination<'_>, name: &str) -> Option<LocalState> {
    Some(LocalState { role: destination.site(name)?.role, position: destination.consumers.get(name)?.position() })
}
