//! Decides what `rhio promote` does with each consumer, what blocks that, and which notes the operator gets. No IO.
//!
//! A paused local consumer *follows* if rhio moves it along with the source site's consumer. A [`BacklogDifference`] counts the
//! messages that a promotion would skip or replay. A *drill* is a forced promotion while the source is still active.
//! Each promotion starts a new numbered *term*, which shows whose position is newer. `is_source_current` means that the
//! source has just replied. A consumer with deliver policy `new` (`starts_at_end`) cannot follow, but can be created.

use rhio_api::model::ConsumerRole;
use rhio_messages_proto::consumers::promotion::{BacklogDifference, PromotionCandidate, PromotionMode, PromotionPlan};
use rhio_messages_proto::consumers::roles::{PromotionKind, Role, SiteRelation};
use rhio_nats::consumers::ConsumerSnapshot;
use rhio_replication::consumer_config as config;
use rhio_replication::status::text::counted;

use crate::consumers::outcome::{CONFLICT_REMEDY, Outcome, both_active_remedy};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Leave,
    /// Makes it active. With a kind, which records whether the promotion was planned or forced, it starts a new term.
    Activate(Option<PromotionKind>),
    /// Creates it at the end of the stream.
    Create,
}

/// Why a consumer cannot move.
pub struct Blocker {
    pub text: String,
    /// Retrying does not help.
    pub is_final: bool,
}

/// A selected consumer, and the evidence about it.
pub struct ConsumerCheck<'a> {
    pub outcome: &'a Outcome,
    pub local: Option<&'a ConsumerSnapshot>,
    /// The source's consumer is where it was when the local one last followed it.
    pub is_source_idle: bool,
    /// This site publishes the consumer too, so the source is set up to be demoted.
    pub is_shared: bool,
    /// The comparison of the two backlogs. It `holds` if no message would be skipped or replayed.
    pub proof: Option<BacklogDifference>,
    /// `proof` is provisional: a scan is still looking before the local position for the messages it counts as skipped.
    pub is_searching: bool,
}

impl ConsumerCheck<'_> {
    /// What a planned promotion needs for a consumer that it manages and that exists at both sites (a `candidate`):
    /// nothing if it is active (`Keep`) or paused at the newest position (`Resume`), or else equal backlogs (`Prove`).
    /// It refuses if both sites are active, or if an earlier promotion was forced and lost the source's position.
    pub fn plan(&self) -> Option<PromotionPlan> {
        let is_managed = !self.outcome.has_other_owner && self.outcome.role != ConsumerRole::Unsupported;
        self.outcome.candidate.filter(|_| is_managed).map(|candidate| candidate.plan(self.is_source_idle))
    }

    /// Whether it follows a source consumer whose backlog has not been compared with its own.
    pub fn lacks_proof(&self) -> bool {
        let follows = self.outcome.role == ConsumerRole::Following
            && self.outcome.source.is_some()
            && self.outcome.relation().is_none_or(|relation| relation == SiteRelation::Follows);
        follows && self.final_proof().is_none()
    }

    /// The proof, if no search is running and rhio has `completed` moving the copy past the acknowledged messages.
    fn final_proof(&self) -> Option<BacklogDifference> {
        self.proof.filter(|_| self.outcome.completed().is_some() && !self.is_searching)
    }

    fn is_paused(&self) -> bool {
        self.outcome.role == ConsumerRole::Following && self.local.is_some()
    }

    /// What to do if nothing blocks the promotion. `forced_kind` is `None` if no new term may start, as when this site
    /// is already active and the source is unreachable. A paused consumer without a plan resumes where it is.
    pub fn action(&self, mode: PromotionMode) -> Action {
        let Outcome { candidate, starts_at_end, .. } = self.outcome;
        match (self.plan(), candidate) {
            _ if *starts_at_end && self.local.is_none() => Action::Create,
            (Some(_), Some(candidate)) if mode.is_forced() => match candidate.forced_kind() {
                None if !self.is_paused() => Action::Leave,
                kind => Action::Activate(kind),
            },
            (Some(PromotionPlan::Resume | PromotionPlan::Prove), Some(candidate)) => {
                Action::Activate(Some(candidate.planned_kind()))
            }
            (None, _) if self.is_paused() => {
                Action::Activate(Some(if mode.is_forced() { PromotionKind::Forced } else { PromotionKind::Planned }))
            }
            _ => Action::Leave,
        }
    }

    /// Why a planned promotion could skip or repeat messages. In a dry run, the application may still be running.
    pub fn blocker(&self, dry_run: bool) -> Option<Blocker> {
        let blocker = self.position_blocker(dry_run).or_else(|| self.differing_setting());
        let blocker = blocker.or_else(|| self.unfenced().filter(|_| !dry_run))?;
        Some(Blocker { text: format!("consumer '{}' {}", self.outcome.name, blocker.text), ..blocker })
    }

    fn position_blocker(&self, dry_run: bool) -> Option<Blocker> {
        let Outcome { role, candidate, .. } = self.outcome;
        match (self.plan(), candidate) {
            (Some(PromotionPlan::RefuseBothActive), Some(candidate)) => {
                Some(refuse(format!("is already active here and at the source; {}", both_active_remedy(candidate))))
            }
            (Some(PromotionPlan::Prove), Some(candidate)) => self.unproven(candidate, dry_run),
            (Some(_), _) => None,
            (None, _) if self.outcome.has_name_clash => self.name_clash(),
            (None, _) if *role == ConsumerRole::Unsupported => self.unsupported(dry_run),
            (None, _) if *role == ConsumerRole::Following => self.unpaired(dry_run),
            (None, _) => None,
        }
    }

    /// Whether it takes over from the source's consumer, so that the source must be idle.
    pub fn needs_drain(&self) -> bool {
        self.plan() == Some(PromotionPlan::Prove) || self.outcome.starts_at_end
    }

    fn differing_setting(&self) -> Option<Blocker> {
        let key = self.outcome.differing_setting.as_ref().filter(|_| self.needs_drain())?;
        Some(refuse(format!(
            "would not have the source's setting '{key}' here; change it at the source, leave the consumer out of \
             'consumers', or use --force"
        )))
    }

    /// The blocker of a consumer that the source can still deliver from. An application that polls does not show as
    /// attached, so that has to be enough only where the source cannot be demoted.
    fn unfenced(&self) -> Option<Blocker> {
        let moves = self.plan().is_some() || self.outcome.starts_at_end;
        let source = &self.outcome.source.as_ref().filter(|it| moves && it.site.role == Role::Active)?.consumer;
        let is_paused = config::paused_until(source).is_some();
        let text = if self.is_shared && self.plan() == Some(PromotionPlan::Prove) && !is_paused {
            "is still active at the source; run 'rhio demote NAME' there, or else pause it"
        } else if source.is_attached() {
            "is still active at the source, with a connected application; stop that application"
        } else {
            return None;
        };
        Some(wait(text.to_owned()))
    }

    /// The blocker of a source's consumer whose name is taken here by another source's.
    fn name_clash(&self) -> Option<Blocker> {
        self.outcome.source.as_ref().filter(|source| source.site.role != Role::Copy)?;
        Some(refuse(format!("cannot move, because {}; leave it out of one 'consumers' list", self.reason())))
    }

    fn reason(&self) -> &str {
        self.outcome.reason.as_deref().unwrap_or("its backlog is still being compared")
    }

    /// The blocker of a consumer that needs a proof. `Diverged` means that neither site takes the other's position.
    fn unproven(&self, candidate: &PromotionCandidate, dry_run: bool) -> Option<Blocker> {
        let in_flight = self.outcome.source.as_ref().map_or(0, |source| source.consumer.ack_pending);
        if candidate.relation() == SiteRelation::Diverged {
            let is_idle = !dry_run && in_flight == 0 && self.local.is_some_and(|local| local.ack_pending == 0);
            return (!is_idle || !self.proof.is_some_and(BacklogDifference::holds))
                .then(|| refuse(diverged(candidate, self.proof)));
        }
        let Some(proof) = self.final_proof() else {
            return Some(wait(format!("is not ready ({}); try again, or use --force", self.reason())));
        };
        Some(match proof {
            BacklogDifference { skipped: count @ 1.., .. } => refuse(format!(
                "would skip {} pending at the source and missing here; check this stream's \
                 limits, and let the application process them at the source, or use --force",
                counted(count, "message")
            )),
            _ if in_flight > 0 && !dry_run => wait(format!(
                "has unacknowledged messages at the source ({in_flight}); let the application acknowledge them, or use \
                 --force; to have them redelivered, first cancel the move with 'rhio promote NAME' there"
            )),
            BacklogDifference { first_removed: Some(seq), replayed: count, .. } if self.outcome.reason.is_none() => {
                wait(format!(
                    "would deliver {} that the source has removed or processed; delete the removed ones here, starting \
                     at sequence {seq}, or use --force",
                    counted(count, "message")
                ))
            }
            BacklogDifference { replayed: count @ 1.., .. } => wait(match &self.outcome.reason {
                Some(reason) => {
                    format!(
                        "would replay {}, because {reason}; use --force, which also delivers that message",
                        counted(count, "message")
                    )
                }
                None => format!(
                    "would replay {}; let the application finish its backlog at the source, or use --force",
                    counted(count, "message")
                ),
            }),
            _ => return None,
        })
    }

    fn unsupported(&self, dry_run: bool) -> Option<Blocker> {
        let problem = format!("cannot follow, because {}", self.reason());
        if !self.outcome.starts_at_end {
            return Some(refuse(format!("{problem}; leave it out of 'consumers', or use --consumer or --force")));
        }
        let backlog = self.outcome.source.as_ref().map_or(0, |source| source.consumer.backlog());
        match self.local.map_or(0, ConsumerSnapshot::backlog) {
            _ if backlog > 0 => Some(wait(format!(
                "{problem}, so it would skip {}; let the application finish its backlog at the \
                 source, or use --force",
                counted(backlog, "pending message")
            ))),
            // A dry run also warns of what a forced promotion would lose later, so an empty backlog does not pass it.
            0 if dry_run => Some(refuse(format!("{problem}; a forced move would skip its backlog"))),
            0 => None,
            stale => {
                Some(refuse(format!("{problem}, and would replay {} here; delete it here", counted(stale, "message"))))
            }
        }
    }

    /// The blocker of a following consumer that exists at only one site. `is_copy` means that its position came from
    /// the source, and not from a local application.
    fn unpaired(&self, dry_run: bool) -> Option<Blocker> {
        let Some(local) = self.local else { return Some(wait(format!("is not ready ({}); try again", self.reason()))) };
        (dry_run || (self.outcome.is_copy && local.backlog() > 0)).then(|| {
            refuse(format!(
                "is not reported by the source, so its {} pending messages cannot be compared; delete it here if it is \
                 no longer used, or use --force",
                local.backlog()
            ))
        })
    }

    /// What the operator has to know about a consumer that is not moved, or not moved exactly.
    pub fn note(&self, mode: PromotionMode) -> Option<String> {
        let Outcome { name, role, source, candidate, has_other_owner, starts_at_end, .. } = self.outcome;
        let note = match (self.plan(), candidate) {
            _ if *has_other_owner || self.action(mode) == Action::Create => return None,
            (Some(_), Some(candidate)) if mode.is_forced() && candidate.local.role == Role::Active => {
                forced_active(candidate)
            }
            (Some(PromotionPlan::RefuseForced), _) => ALREADY_FORCED,
            (Some(PromotionPlan::Keep), _) if *role == ConsumerRole::Promoted => "is already promoted",
            (Some(PromotionPlan::Keep), _) => "is already active here",
            (Some(_), Some(candidate)) if mode.is_forced() && candidate.relation() == SiteRelation::Diverged => {
                "keeps this site's position, which the source does not follow"
            }
            (None, _)
                if *role == ConsumerRole::Unsupported && mode.is_forced() && self.local.is_some() && *starts_at_end =>
            {
                "keeps this site's position, so it may repeat or skip messages"
            }
            (None, _) if *role == ConsumerRole::Unsupported && mode.is_forced() => {
                "cannot follow, so it may repeat or skip messages; create it here at the right position before its \
                 application starts"
            }
            (None, _) if source.is_none() && self.is_paused() => {
                "is not reported by the source and keeps its last position; delete it here if it is no longer used"
            }
            (None, _) if source.is_none() => "is already active here, and the source does not report it",
            _ => return None,
        };
        Some(format!("consumer '{name}' {note}"))
    }
}

const ALREADY_FORCED: &str = "is already active here since a forced promotion, so it does not take the source's position; \
                              if its application has been running here, there is nothing to do";

fn refuse(text: String) -> Blocker {
    Blocker { text, is_final: true }
}

fn wait(text: String) -> Blocker {
    Blocker { text, is_final: false }
}

fn diverged(candidate: &PromotionCandidate, proof: Option<BacklogDifference>) -> String {
    let PromotionCandidate { local, source, .. } = *candidate;
    let cost = match proof.filter(|proof| !proof.holds()) {
        Some(BacklogDifference { skipped, replayed, .. }) => {
            format!(", which would skip {} and replay {replayed}", counted(skipped, "message"))
        }
        None => String::new(),
    };
    let can_yield = source.role == Role::Demoted && !source.is_drill() && (local.is_drill() || source.succeeds(local));
    let remedy = if local.role == Role::Active && can_yield {
        "to take the source's position, run 'rhio demote NAME' here and promote again; to keep this one, use --force"
    } else {
        CONFLICT_REMEDY
    };
    let state = if local.role == Role::Active { "is already active here with" } else { "has" };
    format!("{state} a position of its own{cost}; {remedy}")
}

fn forced_active(candidate: &PromotionCandidate) -> &'static str {
    match candidate.relation() {
        SiteRelation::Leads if candidate.is_source_current => "is already active here",
        _ if candidate.forced_kind().is_some() => {
            "is already active here and keeps its own position, so it may repeat or skip messages; the source gives up \
             its position and follows"
        }
        _ => {
            "is already active here and keeps its own position, so it may repeat or skip messages; to take the source's, \
             run 'rhio demote NAME' here and promote again"
        }
    }
}

/// Notes about the source's consumers that stay active beside this site's.
pub fn source_notes(checks: &[ConsumerCheck<'_>], mode: PromotionMode) -> Vec<String> {
    let mut notes = Vec::new();
    let mut active = Vec::new();
    for check in checks.iter().filter(|check| check.plan().is_some()) {
        let Outcome { name, source: Some(source), candidate: Some(candidate), .. } = check.outcome else { continue };
        if source.site.role != Role::Active {
            continue;
        }
        notes.extend(config::pause_warning(&source.consumer).filter(|_| check.is_paused()));
        if source.consumer.waiting > 0 {
            notes.push(format!("an application was still pulling from consumer '{name}' at the source"));
        }
        active.extend(candidate.is_source_current.then_some(name.as_str()));
    }
    let remedy = if mode.is_forced() {
        "to end a drill, run 'rhio demote NAME' here; if their applications are gone for good, run 'rhio demote NAME' there and \
         repeat this command"
    } else {
        "run 'rhio demote NAME' there, or keep their applications stopped"
    };
    if !active.is_empty() {
        notes.insert(0, format!("the source's consumers are still active ('{}'); {remedy}", active.join("', '")));
    }
    notes
}
