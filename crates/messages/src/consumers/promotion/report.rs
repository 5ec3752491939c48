//! Builds the report of `rhio promote`, which hands paused copies of the source site's consumers to local applications.
//!
//! For each consumer it gives the next sequence, the backlog, and how many messages may be replayed or skipped. The
//! promotion activates a consumer, creates it at the end of the stream, or leaves it as it is (`Action`). A `proof` is
//! the result of comparing a consumer's backlog at both sites.

use rhio_api::model::{ConsumerRole, Move, MovedConsumer};
use rhio_messages_proto::consumers::promotion::PromotionMode;
use rhio_messages_proto::consumers::roles::SiteRelation;
use rhio_nats::consumers::ConsumerSnapshot;
use rhio_replication::status::text::counted;
use tokio::time::Instant;

use super::proof;
use super::verdict::{self, Action, ConsumerCheck};
use crate::consumer_state::{RoundCache, age};
use crate::consumers::destination::Destination;
use crate::consumers::round::SCAN_BUDGET;
use crate::describe;

const UNREPLICATED: &str = "the source has messages that are not replicated yet; they count as skipped, but are \
                            delivered when they arrive, even if they were acknowledged there";

pub struct Reporter<'a> {
    pub destination: &'a Destination<'a>,
    pub cache: &'a RoundCache,
    /// False if the source is unreachable, so that the snapshot in `cache` is old.
    pub source_replied: bool,
    pub dry_run: bool,
    pub mode: PromotionMode,
}

impl Reporter<'_> {
    /// Replaces the report's consumers and notes.
    pub async fn fill(&self, report: &mut Move, checks: &[ConsumerCheck<'_>]) {
        report.notes = checks.iter().filter_map(|check| check.note(self.mode)).collect();
        // These warn of consumers that are still active at the source, which is normal during a readiness check.
        if self.mode.is_forced() || !self.dry_run {
            report.notes.extend(verdict::source_notes(checks, self.mode));
        }
        report.consumers = checks.iter().map(|check| self.consumer(check)).collect();
        if !self.mode.is_forced() {
            return;
        }
        if !self.cache.streams().iter().all(|stream| describe::is_applied(self.destination.subscription, stream)) {
            report.notes.push(UNREPLICATED.to_owned());
        }
        let deadline = Instant::now() + SCAN_BUDGET;
        for (check, moved) in checks.iter().zip(&mut report.consumers) {
            report.notes.extend(self.lost_backlog(check, moved, deadline).await);
        }
    }

    fn consumer(&self, check: &ConsumerCheck<'_>) -> MovedConsumer {
        let ConsumerCheck { outcome, local, proof, .. } = check;
        let action = check.action(self.mode);
        let role = match outcome.role {
            _ if action != Action::Leave => ConsumerRole::Promoted,
            // It was meant to be a copy, but could not be created.
            ConsumerRole::Following => ConsumerRole::Unsupported,
            role => role,
        };
        let mut moved = MovedConsumer { name: outcome.name.clone(), role, ..MovedConsumer::default() };
        if action == Action::Create {
            let next_sequence = Some(self.destination.stream.extent().last + 1);
            return MovedConsumer { next_sequence, pending: Some(0), replayed: Some(0), skipped: Some(0), ..moved };
        }
        moved.next_sequence = local.map(ConsumerSnapshot::position);
        moved.pending = local.map(ConsumerSnapshot::backlog);
        moved.reason.clone_from(&outcome.reason);
        // The position is as old as the snapshot only if rhio has just moved the copy to it (it has a `cursor`).
        moved.age_seconds = outcome.cursor.as_ref().and(self.cache.snapshot.as_ref()).map(|it| age(it.time));
        // A consumer has a `plan` if this subscription manages it and it exists at both sites.
        if action != Action::Leave || (self.mode.is_forced() && check.plan().is_some()) {
            // It `Leads` if the source's consumer is paused and follows this one. The whole backlog may be replayed,
            // unless the source has just confirmed that relation, or an unforced promotion has compared the backlogs.
            let leads = outcome.relation() == Some(SiteRelation::Leads);
            let is_exact =
                (leads && self.source_replied) || (!self.mode.is_forced() && !self.dry_run && proof.is_some());
            moved.replayed = if is_exact { Some(0) } else { moved.pending };
            moved.skipped = if leads { Some(0) } else { proof.map(|proof| proof.skipped) };
        }
        moved
    }

    /// A note on where the backlog of an unsupported consumer starts, so that the operator can read it by hand. If the
    /// forced promotion creates the consumer at the end, `moved` counts that backlog as skipped.
    async fn lost_backlog(
        &self,
        check: &ConsumerCheck<'_>,
        moved: &mut MovedConsumer,
        deadline: Instant,
    ) -> Option<String> {
        let source = check.outcome.source.as_ref().filter(|_| check.outcome.role == ConsumerRole::Unsupported)?;
        let found =
            Box::pin(proof::find_backlog(self.destination, self.cache, source, self.source_replied, deadline)).await;
        let found = found.ok().flatten();
        let count = source.consumer.backlog().max(found.map_or(0, |(_, count)| count));
        let start = found.map_or_else(|| "an unknown sequence".to_owned(), |(first, _)| format!("sequence {first}"));
        moved.skipped = (check.action(PromotionMode::Forced) == Action::Create).then_some(count);
        (count > 0).then(|| {
            format!(
                "the backlog of consumer '{}' has {}, and starts here at {start}",
                moved.name,
                counted(count, "message")
            )
        })
    }
}
