//! Finds out what a promotion does with one stream. It changes nothing.

use rhio_api::model::{ConsumerRole, Move, MovedConsumer};
use rhio_core::id::PublicKey;
use rhio_core::mirrors::StreamState;
use rhio_nats::consumers::ConsumerSnapshot;
use rhio_nats::mirror::fence;
use rhio_nats::mirror::stream::Description;
use rhio_replication::runtime::clock::describe_span;
use rhio_replication::status::State;

use super::proof::{self, Proof, Scope};
use super::rules::{self, Refusal};
use super::selection::{Options, Selected};
use super::{forced, message_ids};
use crate::context::Context;
use crate::error::Error;
use crate::mirror::Mirror;
use crate::roles::{ConsumerIntent, Intent, Phase, Record};
use crate::subscriber::{author, consumers, local, source_config};
use crate::wire::Role;

const FORCE: &str = "run `rhio promote --force` at the site whose data should stay";
const DEMOTE: &str = "run `rhio demote` at the site whose data should go";

pub struct Plan {
    pub action: Action,
    /// In the phase `Promoting`. `None` if the stream is active already.
    pub record: Option<Record>,
    pub report: Move,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The mirror equals its source, which had this state.
    TakeOver(StreamState),
    Force,
    /// A mirror whose source is gone.
    ForceOrphan,
    /// It was demoted here, and no other site has taken it over.
    Cancel,
    /// It takes nothing from the other site.
    Finish,
    /// It is not at this site.
    Skip,
}

pub struct Assessor<'a> {
    cx: &'a Context,
    selected: &'a Selected,
    options: &'a Options,
    /// The source's last sequence at the first attempt of a dry run.
    through: Option<u64>,
}

impl<'a> Assessor<'a> {
    pub fn new(cx: &'a Context, selected: &'a Selected, options: &'a Options) -> Self {
        Self { cx, selected, options, through: None }
    }

    pub async fn assess(&mut self) -> Result<Plan, Refusal> {
        let Self { cx, selected, options, .. } = *self;
        let Some(local) = local::find(cx, &selected.stream).await? else {
            if selected.mirror.as_ref().is_some_and(|mirror| mirror.is_idle()) {
                let mut plan = self.plan(Action::Skip, None, Vec::new());
                plan.report.notes.push("it belongs to a drill at the other site, and is not here".to_owned());
                return Ok(plan);
            }
            let reason = "this site has no mirror of it";
            return Err(if options.force { Refusal::Gap(reason.to_owned()) } else { self.not_a_mirror(reason) });
        };
        let record = cx.roles.of(&local).await.map_err(Error::from)?;
        if let Some(record @ Record { phase: Phase::Promoting(intent), .. }) = record.as_deref() {
            if options.dry_run && !options.force {
                return Err(Refusal::Gap("its promotion is unfinished; repeat `rhio promote`".to_owned()));
            }
            let mut plan = self.plan(Action::Finish, Some(record.clone()), Vec::new());
            let resumed = |name: &String| MovedConsumer {
                name: name.clone(),
                role: ConsumerRole::Promoted,
                ..Default::default()
            };
            plan.report.consumers = intent.consumers.iter().map(|it| resumed(&it.name)).collect();
            plan.report.notes.push("finishes a promotion that was interrupted".to_owned());
            return Ok(plan);
        }
        match local::author(&local) {
            Some(author) if options.force => self.force(&local, author).await,
            Some(_) => self.take_over(&local).await,
            None => self.resume(&local, record.as_deref()).await,
        }
    }

    fn plan(&self, action: Action, record: Option<Record>, consumers: Vec<MovedConsumer>) -> Plan {
        let last_sequence = record.as_ref().and_then(Record::intent).map(|intent| intent.last);
        let drained = !self.options.force && !self.options.dry_run;
        let report =
            Move { dry_run: self.options.dry_run, drained, last_sequence, consumers, ..self.selected.report() };
        Plan { action, record, report }
    }

    fn record(&self, local: &Description, peer: Option<PublicKey>, intent: Intent) -> Option<Record> {
        let stream = self.selected.stream.clone();
        Some(Record { stream, created: local.state.created, peer, phase: Phase::Promoting(intent) })
    }

    fn not_a_mirror(&self, reason: &str) -> Refusal {
        let state = self.selected.mirror.as_ref().map(|mirror| mirror.status.report().state);
        match state {
            Some(State::Waiting(cause)) => Refusal::Wait(format!("{reason} ({cause})")),
            _ => Refusal::Wait(reason.to_owned()),
        }
    }

    async fn take_over(&mut self, local: &Description) -> Result<Plan, Refusal> {
        let Some(mirror) = &self.selected.mirror else {
            return Err(Refusal::Gap("the other site does not publish its source".to_owned()));
        };
        let standing = author::standing(self.cx, mirror, None).await?;
        let through = *self.through.get_or_insert(standing.report.state.last);
        let scope = if self.options.dry_run { Scope::Ready { through } } else { Scope::Exact };
        let proof = proof::prove(self.cx, mirror, &standing, scope).await?;
        Ok(self.proven(mirror, local, proof))
    }

    /// Has the source hand a proven stream over, and checks that nothing has changed since.
    pub async fn hand_over(&self, mirror: &Mirror, proven: StreamState) -> Result<Plan, Refusal> {
        let local = local::describe(self.cx, &mirror.stream).await?;
        let standing = author::standing(self.cx, mirror, Some(local.state.last)).await?;
        let proof = proof::prove(self.cx, mirror, &standing, Scope::Again(proven)).await?;
        if standing.report.role != Role::HandedOver {
            return Err(Refusal::Wait("the source has not handed it over".to_owned()));
        }
        Ok(self.proven(mirror, &local, proof))
    }

    /// Fails unless the other site responds that it takes no writes for a stream that is active here.
    pub async fn confirm_sole(&self) -> Result<(), Refusal> {
        let Self { cx, selected, options, .. } = *self;
        let unconfirmed = |cause: &str| format!("it is active here, but may be so at the other site too: {cause}");
        // Once the source has given way to a mirror, its site no longer publishes it.
        let Some(mirror) = cx.registry.mirrors().into_iter().find(|mirror| mirror.stream == selected.stream) else {
            let is_listed = options.silent.is_empty();
            return if is_listed { Ok(()) } else { Err(Refusal::Gap(unconfirmed("that does not respond"))) };
        };
        match author::standing(cx, &mirror, None).await {
            Ok(standing) if standing.report.role.is_demoted() => Ok(()),
            Ok(_) => Err(Refusal::Gap(format!("it is active at both sites; {DEMOTE}"))),
            Err(error) if options.silent.contains(&mirror.author) => Err(Refusal::Gap(unconfirmed(&error.to_string()))),
            Err(error) => Err(Refusal::Wait(unconfirmed(&error.to_string()))),
        }
    }

    fn proven(&self, mirror: &Mirror, local: &Description, proof: Proof) -> Plan {
        let Proof { source, intent, consumers, notes } = proof;
        let mut plan = self.plan(Action::TakeOver(source), self.record(local, Some(mirror.author), intent), consumers);
        plan.report.notes = notes;
        plan
    }

    /// The mirror as it is, with the last settings that its source has reported.
    async fn force(&self, local: &Description, fed_by: PublicKey) -> Result<Plan, Refusal> {
        let Self { cx, selected, .. } = *self;
        let mirror = selected.mirror.as_deref();
        let peer = mirror.map_or(fed_by, |mirror| mirror.author);
        let is_drill = self.source_is_active().await;
        let Some(config) = source_config::read(cx, &selected.stream, &peer).await? else {
            return Err(Refusal::Gap("its source's settings are unknown".to_owned()));
        };
        let source = Description { config, state: local.state, ..Description::default() };
        let copies = standby_consumers(cx, &selected.stream).await?;
        let (config, mut notes) = forced::config(cx, mirror, &source, local).await?;
        let is_lost = self.options.silent.contains(&peer);
        let age = mirror.and_then(|it| if is_lost { it.freshness.at_risk_if_lost() } else { it.at_risk() });
        notes.push(match age {
            _ if is_drill => "the source is active, so this is a drill; `rhio demote` ends it".to_owned(),
            Some(age) if age.is_zero() => "the source's very last writes may be missing".to_owned(),
            Some(age) => format!("the source's writes of the last {} may be missing", describe_span(age)),
            None => format!("the source's messages after sequence {} are missing, if it had any", local.state.last),
        });
        notes.extend(message_ids::note(cx, &source, local).await.ok().flatten());
        let age_seconds = age.map(|age| age.as_secs());
        let replayed =
            |copy| MovedConsumer { replayed: Some(ConsumerSnapshot::backlog(copy)), age_seconds, ..proof::moved(copy) };
        let mut consumers: Vec<_> = copies.iter().map(replayed).collect();
        let left =
            mirror.into_iter().flat_map(Mirror::followed_consumers).filter(|it| it.role != ConsumerRole::Following);
        consumers.extend(left.map(|it| MovedConsumer {
            name: it.name,
            role: it.role,
            reason: it.reason,
            ..Default::default()
        }));
        let intents = copies.iter().map(rules::continued).collect();
        let intent = Intent { config: Some(config), last: local.state.last, is_drill, consumers: intents };
        let action = if mirror.is_some() { Action::Force } else { Action::ForceOrphan };
        let mut plan = self.plan(action, self.record(local, Some(peer), intent), consumers);
        plan.report.notes = notes;
        Ok(plan)
    }

    /// An ordinary stream: one that was demoted here, or that is active already.
    async fn resume(&self, local: &Description, record: Option<&Record>) -> Result<Plan, Refusal> {
        let Self { cx, selected, options, .. } = *self;
        let is_fenced = fence::of(&local.config).is_some();
        // An application's update lifts the fence, and leaves the consumers paused.
        let latest = cx.roles.named(&selected.stream).await.map_err(Error::from)?;
        let is_demoted = is_fenced || latest.is_some_and(|record| matches!(record.phase, Phase::Demoted { .. }));
        if !options.force {
            self.check_unforced(local, record).await?;
        }
        let is_drill = matches!(record, Some(Record { phase: Phase::Drill { .. }, .. }));
        if !is_demoted && (!options.force || is_drill && self.source_is_active().await) {
            let mut plan = self.plan(Action::Finish, None, Vec::new());
            plan.report.notes.push("it is active here already".to_owned());
            return Ok(plan);
        }
        let promoted_from = record
            .filter(|it| options.force || matches!(it.phase, Phase::Promoted | Phase::Demoted { .. }))
            .and_then(|it| it.peer);
        let forced_over = selected.mirror.as_ref().filter(|_| options.force).map(|mirror| mirror.author);
        let paused = standby_consumers(cx, &selected.stream).await?;
        let is_copy = |consumer: &ConsumerSnapshot| rules::continued(consumer).config.is_some();
        let in_place = |it: &ConsumerSnapshot| ConsumerIntent { name: it.name.clone(), ..ConsumerIntent::default() };
        let intents = paused.iter().map(|it| if is_copy(it) { rules::continued(it) } else { in_place(it) });
        let config = is_fenced.then(|| fence::lifted(&local.config));
        let intent = Intent { config, last: local.state.last, is_drill: false, consumers: intents.collect() };
        let action = if is_fenced && !options.force { Action::Cancel } else { Action::Finish };
        let consumers =
            paused.iter().map(|it| MovedConsumer { replayed: Some(0), skipped: Some(0), ..proof::moved(it) });
        Ok(self.plan(action, self.record(local, forced_over.or(promoted_from), intent), consumers.collect()))
    }

    /// A source that has just listed its streams, and then fails to respond, may well be running.
    async fn source_is_active(&self) -> bool {
        let Some(mirror) = self.selected.mirror.as_ref().filter(|it| !self.options.silent.contains(&it.author)) else {
            return false;
        };
        author::standing(self.cx, mirror, None).await.ok().is_none_or(|it| !it.report.role.is_demoted())
    }

    /// Fails unless the other site is known to have no stream that is active, or newer than this one.
    async fn check_unforced(&self, local: &Description, record: Option<&Record>) -> Result<(), Refusal> {
        let Self { cx, selected, options, .. } = *self;
        let gap = |reason: &str| Err(Refusal::Gap(reason.to_owned()));
        let fence = fence::of(&local.config);
        let is_demoted = fence.is_some() || record.is_some_and(|record| matches!(record.phase, Phase::Demoted { .. }));
        match record.map(|record| &record.phase).filter(|_| fence.is_none()) {
            Some(Phase::Drill { .. }) => return gap("it is active here in a drill; end that with `rhio demote`"),
            Some(Phase::Standby) => return gap("an application has promoted it here; undo that with `rhio demote`"),
            _ if !is_demoted && options.dry_run => return gap("it is active here; run the command at the standby"),
            _ => {}
        }
        let Some(mirror) = &selected.mirror else {
            return match fence {
                Some(fence) if fence.successor.is_some() => gap(&format!(
                    "it was handed over, and no subscription mirrors it back; subscribe to the other site, or {FORCE}"
                )),
                _ if is_demoted && !options.silent.is_empty() => {
                    gap(&format!("the other site may have taken it over; {FORCE}"))
                }
                _ => Ok(()),
            };
        };
        let own = cx.roles.role_for(local, &mirror.author).await.map_err(Error::from)?;
        let standing = match author::standing(cx, mirror, None).await {
            // The source may be giving way to a mirror. `confirm_sole` decides that.
            Err(_) if own == Role::Promoted => return Ok(()),
            standing => standing?,
        };
        match (own, standing.report.role) {
            (Role::Promoted, Role::Demoted | Role::HandedOver) | (Role::Active, Role::HandedOver) => Ok(()),
            (Role::Demoted, Role::HandedOver | Role::Provisional) => Ok(()),
            (Role::HandedOver, Role::Provisional) => {
                gap("the other site is taking it over; repeat `rhio promote` there")
            }
            (Role::HandedOver, Role::Active | Role::Promoted | Role::Demoted) | (Role::Demoted, Role::Promoted) => {
                Err(self.not_a_mirror("it has not become a mirror yet"))
            }
            _ => gap(&format!("both sites have a stream of this name, and neither mirrors the other; {FORCE}")),
        }
    }
}

/// The durable consumers that rhio has paused.
async fn standby_consumers(cx: &Context, stream: &str) -> Result<Vec<ConsumerSnapshot>, Error> {
    Ok(consumers::durable(cx, stream).await?.into_iter().filter(|consumer| consumer.is_standby).collect())
}
