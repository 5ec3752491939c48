//! Derives a finished job's state, and the text that the CLI prints, from its results. No IO.
//!
//! A job has one result per subscription: the JetStream consumers that `promote` or `demote` moved between sites, the
//! differences that `verify` found between source and destination, or the KV keys that `resync --prune` removed.

use rhio_api::model::{
    Comparison, ConsumerRole, Difference, DifferenceKind, Job, JobState, Move, MovedConsumer, Pruned, Restored,
    Verification,
};
use rhio_core::text::visible;
use rhio_replication::status::text::{counted, with_stream};

use super::{JobKind, JobPart};
use crate::commands::replies::MAX_LISTED;

/// A summary has the details of this many results, and this many errors.
const MAX_DETAILED: usize = 5;
/// The most lines of one result in a summary.
const MAX_DETAIL_LINES: usize = 5;

/// Sets `state` and `message` from the results. The message ends with the errors, one on each line.
pub fn conclude(kind: &JobKind, job: Job, parts: &[JobPart], notes: &[String]) -> Job {
    let job = with_streams(job, parts);
    let has_succeeded = job.errors.is_empty()
        && job.verifications.iter().all(|one| one.result == Comparison::Equal)
        && job.restored.iter().all(|one| one.missing == 0)
        && !job.moves.iter().any(|one| fails_readiness_check(kind, one) || promotes_nothing(kind, one));
    let shown = for_display(job.clone(), parts);
    let is_large = parts.len() > MAX_LISTED;
    let mut lines = if is_large { summary(kind, shown, parts.len()) } else { results(kind, &shown).concat() };
    lines.extend(notes.iter().map(|note| format!("note: {note}")));
    let listed = if is_large { MAX_DETAILED } else { usize::MAX };
    lines.extend(job.errors.iter().take(listed).map(|error| format!("error: {error}")));
    if job.errors.len() > listed {
        lines.push(format!("error: and {} more; --json lists all", job.errors.len() - listed));
    }
    // A key with a line break must not forge a line.
    let message = lines.iter().map(|line| visible(line.as_bytes())).collect::<Vec<_>>().join("\n");
    Job { state: if has_succeeded { JobState::Succeeded } else { JobState::Failed }, message, ..job }
}

/// Completes the commands in remedies. An error starts with its part's title, which ends with the stream of a pattern.
fn with_streams(mut job: Job, parts: &[JobPart]) -> Job {
    for Move { stream, notes, consumers, .. } in &mut job.moves {
        let reasons = consumers.iter_mut().filter_map(|consumer| consumer.reason.as_mut());
        notes.iter_mut().chain(reasons).for_each(|text| *text = with_stream(text, stream));
    }
    for error in &mut job.errors {
        let part = parts.iter().find(|part| error.strip_prefix(&part.title).is_some_and(|rest| rest.starts_with(": ")));
        if let Some(name) = part.and_then(|part| part.title.rsplit(':').next()) {
            *error = with_stream(error, name);
        }
    }
    job
}

/// Replaces the ids of unnamed subscriptions with their titles.
fn for_display(mut job: Job, parts: &[JobPart]) -> Job {
    let moved = job.moves.iter_mut().map(|one| &mut one.subscription);
    let verified = job.verifications.iter_mut().map(|one| &mut one.subscription);
    let restored = job.restored.iter_mut().map(|one| &mut one.subscription);
    for name in moved.chain(verified).chain(restored).chain(job.pruned.iter_mut().map(|one| &mut one.subscription)) {
        if let Some(part) = parts.iter().find(|part| part.id == *name) {
            name.clone_from(&part.title);
        }
    }
    job
}

/// The lines of each result.
fn results(kind: &JobKind, job: &Job) -> Vec<Vec<String>> {
    let moves = job.moves.iter().map(|one| move_lines(kind, one));
    let scans = job.verifications.iter().map(verification_lines).chain(job.pruned.iter().map(prune_lines));
    moves.chain(scans).chain(job.restored.iter().map(restore_lines)).collect()
}

/// The totals of a job on `total` subscriptions, and its worst results.
fn summary(kind: &JobKind, mut job: Job, total: usize) -> Vec<String> {
    let mut lines = vec![totals(kind, &job, total)];
    let is_incomplete = |moved: &Move| {
        fails_readiness_check(kind, moved) || moved.consumers.iter().any(|one| !is_moved(one) || one.skipped > Some(0))
    };
    job.moves.retain(|one| is_incomplete(one) || !one.notes.is_empty());
    job.moves.sort_by_key(|one| (!fails_readiness_check(kind, one), !is_incomplete(one), one.consumers.is_empty()));
    job.verifications.retain(|one| one.result != Comparison::Equal || !one.notes.is_empty());
    job.verifications.sort_by_key(|one| (one.result == Comparison::Equal, one.result == Comparison::Unknown));
    job.pruned.retain(|one| one.removed > 0 || !one.notes.is_empty());
    let notable = results(kind, &job);
    for result in notable.iter().take(MAX_DETAILED) {
        lines.extend(result.iter().take(MAX_DETAIL_LINES).cloned());
        lines.extend((result.len() > MAX_DETAIL_LINES).then(|| "  …".to_owned()));
    }
    if notable.len() > MAX_DETAILED {
        lines.push(format!("and {} more with findings; --json lists all", notable.len() - MAX_DETAILED));
    }
    lines
}

fn totals(kind: &JobKind, job: &Job, total: usize) -> String {
    match kind {
        JobKind::Verify { .. } => {
            let equal = job.verifications.iter().filter(|one| one.result == Comparison::Equal).count();
            let compared: u64 = job.verifications.iter().map(|one| one.compared).sum();
            format!("{equal} of {total} subscriptions are equal ({compared} compared)")
        }
        JobKind::Restore(_) => format!("{} of {total} subscriptions are restored", job.restored.len()),
        JobKind::Prune => {
            let keys = counted(job.pruned.iter().map(|one| one.removed).sum(), "key");
            format!("{} of {total} subscriptions: removed {keys} that the source no longer has", job.pruned.len())
        }
        JobKind::Promote { .. } | JobKind::Demote { .. } => {
            let done = || job.moves.iter().filter(|one| !fails_readiness_check(kind, one));
            let moved =
                || done().flat_map(|one| &one.consumers).filter(|one| is_moved(one) && !is_already_active(kind, one));
            let consumers = counted(moved().count() as u64, "consumer");
            let what = match done().filter(|one| one.mirror).count() as u64 {
                0 => consumers,
                streams => format!("{} and {consumers}", counted(streams, "stream")),
            };
            let mut facts = vec![format!("{} of {total} subscriptions: {} {what}", done().count(), verb(kind))];
            let unknown = moved().filter(|one| one.replayed.is_some() && one.skipped.is_none()).count();
            facts.extend(tally(&[
                (moved().filter_map(|one| one.replayed).sum(), "messages may be replayed"),
                (moved().filter_map(|one| one.skipped).sum(), "skipped"),
                (unknown as u64, "with an unknown skipped count"),
            ]));
            facts.join("; ")
        }
    }
}

fn verb(kind: &JobKind) -> &'static str {
    match kind {
        JobKind::Demote { .. } => "demoted",
        JobKind::Promote { dry_run: true, .. } => "would promote",
        _ => "promoted",
    }
}

fn fails_readiness_check(kind: &JobKind, moved: &Move) -> bool {
    matches!(kind, JobKind::Promote { dry_run: true, force: false, .. }) && !moved.ready
}

/// Whether a forced promotion found only consumers that rhio cannot copy between sites (`Unsupported`).
fn promotes_nothing(kind: &JobKind, moved: &Move) -> bool {
    let is_unsupported = |consumer: &MovedConsumer| consumer.role == ConsumerRole::Unsupported;
    matches!(kind, JobKind::Promote { force: true, .. })
        && !moved.mirror
        && !moved.consumers.is_empty()
        && moved.consumers.iter().all(is_unsupported)
}

fn notes(notes: &[String]) -> impl Iterator<Item = String> {
    notes.iter().map(|note| format!("  note: {note}"))
}

fn omitted_line(total: u64, listed: usize) -> Option<String> {
    let more = total.saturating_sub(listed as u64);
    (more > 0).then(|| format!("  and {more} more"))
}

fn is_moved(consumer: &MovedConsumer) -> bool {
    matches!(consumer.role, ConsumerRole::Following | ConsumerRole::Promoted)
}

/// Whether a dry run has found a consumer that a promotion would leave as it is. Such a one has no `replayed`.
pub fn is_already_active(kind: &JobKind, consumer: &MovedConsumer) -> bool {
    matches!(kind, JobKind::Promote { dry_run: true, .. })
        && consumer.role == ConsumerRole::Promoted
        && consumer.replayed.is_none()
}

fn move_lines(kind: &JobKind, moved: &Move) -> Vec<String> {
    let verb = verb(kind);
    let count = counted(
        moved.consumers.iter().filter(|one| is_moved(one) && !is_already_active(kind, one)).count() as u64,
        "consumer",
    );
    let Move { subscription, stream, .. } = moved;
    let mut lines = vec![if fails_readiness_check(kind, moved) {
        format!("{subscription}: the standby is not ready to take over stream '{stream}'")
    } else if moved.mirror {
        let end = moved.last_sequence.map(|last| format!(" at sequence {last}")).unwrap_or_default();
        format!("{subscription}: {verb} stream '{stream}'{end}, with {count}")
    } else {
        format!("{subscription}: {verb} {count} of stream '{stream}'")
    }];
    lines.extend(moved.consumers.iter().map(|consumer| consumer_line(kind, consumer)));
    lines.extend(notes(&moved.notes));
    lines
}

fn consumer_line(kind: &JobKind, consumer: &MovedConsumer) -> String {
    let is_demotion = matches!(kind, JobKind::Demote { .. });
    let position = match consumer.next_sequence {
        _ if !is_moved(consumer) => format!("not moved ({})", consumer.role.as_str()),
        Some(sequence) if is_demotion => format!("paused at sequence {sequence}"),
        Some(sequence) => format!("continues at sequence {sequence}"),
        None => consumer.role.as_str().to_owned(),
    };
    let replayed = consumer.replayed.map(|count| match (count, consumer.age_seconds) {
        (0, _) => "none replayed".to_owned(),
        (_, Some(age)) => format!("up to {count} replayed (position is {age}s old)"),
        (_, None) => format!("up to {count} replayed"),
    });
    let skipped = match consumer.skipped {
        _ if is_demotion => None,
        Some(0) => Some("none skipped".to_owned()),
        Some(count) => Some(format!("{count} skipped")),
        None => (is_moved(consumer) && replayed.is_some()).then(|| "skipped count unknown".to_owned()),
    };
    let pending = consumer.pending.map(|count| format!("{count} pending"));
    let counts: Vec<_> = [pending, replayed, skipped].into_iter().flatten().collect();
    let mut facts = vec![position, counts.join(", "), consumer.reason.clone().unwrap_or_default()];
    facts.retain(|fact| !fact.is_empty());
    format!("  {}: {}", consumer.name, facts.join("; "))
}

fn tally(counts: &[(u64, &str)]) -> Vec<String> {
    counts.iter().filter(|(count, _)| *count > 0).map(|(count, label)| format!("{count} {label}")).collect()
}

fn verification_lines(found: &Verification) -> Vec<String> {
    let Verification { subscription, compared, reason, .. } = found;
    let kinds = [
        (found.missing, "missing"),
        (found.extra, "extra"),
        (found.altered, "altered"),
        (found.out_of_order, "out of order"),
    ];
    let mut lines = vec![match found.result {
        Comparison::Equal => format!("{subscription}: equal ({compared} compared)"),
        Comparison::Unknown => format!("{subscription}: unknown: {}", reason.as_deref().unwrap_or_default()),
        Comparison::Different => {
            format!("{subscription}: different ({compared} compared): {}", tally(&kinds).join(", "))
        }
    }];
    lines.extend(found.differences.iter().map(difference_line));
    lines.extend(omitted_line(found.difference_count(), found.differences.len()));
    if let (Comparison::Different, Some(reason)) = (found.result, reason) {
        lines.push(format!("  note: the comparison is incomplete: {reason}"));
    }
    let allowed =
        tally(&[(found.in_flight, "in flight"), (found.excused, "explained by retention, filters or other writers")]);
    lines.extend(notes(&allowed).chain(notes(&found.notes)));
    lines
}

fn difference_line(difference: &Difference) -> String {
    let kind = match difference.kind {
        DifferenceKind::Missing => "missing",
        DifferenceKind::Extra => "extra",
        DifferenceKind::Altered => "altered",
        DifferenceKind::OutOfOrder => "out of order",
    };
    let facts = [
        difference.name.clone(),
        difference.source_sequence.map(|sequence| format!("source sequence {sequence}")),
        difference.local_sequence.map(|sequence| format!("local sequence {sequence}")),
    ];
    format!("  {kind}  {}", facts.into_iter().flatten().collect::<Vec<_>>().join("  "))
}

fn restore_lines(restored: &Restored) -> Vec<String> {
    let Restored { subscription, last_change, missing, missing_objects, .. } = restored;
    let verb = if restored.dry_run { "would restore" } else { "restored" };
    let mut facts = vec![format!("{subscription}: {verb} {} as of {last_change}", counted(restored.objects, "object"))];
    facts.extend(tally(&[(restored.existing, "already there"), (*missing, "missing")]));
    let unnamed = missing.saturating_sub(missing_objects.len() as u64);
    let named = missing_objects.iter().map(|it| format!("  missing '{}': {}", it.key, it.reason));
    [facts.join("; ")].into_iter().chain(named).chain((unnamed > 0).then(|| format!("  and {unnamed} more"))).collect()
}

fn prune_lines(pruned: &Pruned) -> Vec<String> {
    let removed = counted(pruned.removed, "key");
    let kept = if pruned.kept > 0 { format!("; kept {}", pruned.kept) } else { String::new() };
    let mut lines = vec![format!("{}: removed {removed} that the source no longer has{kept}", pruned.subscription)];
    lines.extend(pruned.keys.iter().map(|key| format!("  {key}")));
    lines.extend(omitted_line(pruned.removed, pruned.keys.len()));
    lines.extend(notes(&pruned.notes));
    lines
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn promotion(dry_run: bool, force: bool) -> JobKind {
        JobKind::Promote { consumer: None, dry_run, force, timeout: Duration::ZERO }
    }

    #[test]
    fn a_dry_run_fails_unless_the_standby_is_ready() {
        for (force, ready, state, headline) in [
            (false, false, JobState::Failed, "orders: the standby is not ready to take over stream 'S'"),
            (false, true, JobState::Succeeded, "orders: would promote 1 consumer of stream 'S'"),
            (true, false, JobState::Succeeded, "orders: would promote 1 consumer of stream 'S'"),
        ] {
            let moved = Move {
                subscription: "orders".to_owned(),
                stream: "S".to_owned(),
                dry_run: true,
                drained: !ready,
                ready,
                consumers: vec![MovedConsumer::default()],
                ..Move::default()
            };
            let job = conclude(&promotion(true, force), Job { moves: vec![moved], ..Job::default() }, &[], &[]);
            assert_eq!((job.state, job.message.lines().next()), (state, Some(headline)));
        }
    }

    #[test]
    fn a_promotion_reports_what_it_skips() {
        let line = |kind: &JobKind, replayed, skipped| {
            let consumer = MovedConsumer {
                name: "billing".to_owned(),
                next_sequence: Some(4),
                pending: Some(17),
                replayed,
                skipped,
                ..MovedConsumer::default()
            };
            consumer_line(kind, &consumer)
        };
        for (replayed, skipped, counts) in [
            (Some(0), Some(0), "17 pending, none replayed, none skipped"),
            (Some(2), Some(3), "17 pending, up to 2 replayed, 3 skipped"),
            (Some(2), None, "17 pending, up to 2 replayed, skipped count unknown"),
            (None, None, "17 pending"),
        ] {
            let expected = format!("  billing: continues at sequence 4; {counts}");
            assert_eq!(line(&promotion(false, true), replayed, skipped), expected);
        }
        let demoted = line(&JobKind::Demote { consumer: None }, None, Some(0));
        assert_eq!(demoted, "  billing: paused at sequence 4; 17 pending");
    }

    #[test]
    fn differences_are_bounded_and_cannot_forge_a_line() {
        let mut found = Verification::new("docs".to_owned(), false);
        for _ in 0..30 {
            found.record(Difference { name: Some("a\ndocs: equal".to_owned()), ..Difference::default() });
        }
        let job = conclude(
            &JobKind::Verify { deep: false },
            Job { verifications: vec![found.finish(None)], ..Job::default() },
            &[],
            &[],
        );
        let lines: Vec<_> = job.message.lines().collect();
        assert_eq!((job.state, lines.len()), (JobState::Failed, 27));
        assert_eq!((lines[0], lines[26]), ("docs: different (0 compared): 30 missing", "  and 5 more"));
    }
}
