//! Deletes that wait for their table's commits.

use super::pipelines::{names, ordered, restart};
use super::*;

const FIRST: &str = "t/_delta_log/1.json";
const SECOND: &str = "t/_delta_log/2.json";
const HINT: &str = "t/metadata/version-hint.text";

/// A plan that has stored `t/old` and `u/old` and then received `entries`, and its log.
fn behind(mut plan: TransferPlan, entries: &[CatalogEntry]) -> (TransferPlan, Vec<CatalogEntry>) {
    let mut log = vec![put("t/old", 100), put("u/old", 101)];
    receive(&mut plan, &log);
    work(&mut plan, 0);
    receive(&mut plan, entries);
    log.extend_from_slice(entries);
    (plan, log)
}

/// Asserts that the tasks of exactly these keys are due together, and completes them.
#[track_caller]
fn step(plan: &mut TransferPlan, expected: &[&str]) {
    let tasks: Vec<_> = std::iter::from_fn(|| plan.next(QUIET)).collect();
    assert_eq!(names(&tasks), expected);
    assert_eq!(plan.next_due(), None);
    tasks.iter().for_each(|task| done(plan, task.key().as_str(), task.entry()));
}

#[test]
fn a_delete_waits_only_for_the_earlier_commits_of_its_table() {
    // With content 100, the new file is a rename of the old one.
    for content in [1, 100] {
        let entries = [put("t/new", content), put(FIRST, 2), delete("t/old"), delete("u/old"), put(SECOND, 3)];
        let (mut plan, _) = behind(ordered(), &entries);
        step(&mut plan, &["t/new", "u/old"]);
        step(&mut plan, &[FIRST]);
        step(&mut plan, &["t/old", SECOND]);
    }
}

#[test]
fn a_key_that_a_new_epoch_omits_waits_for_its_commits() {
    let mut plan = TransferPlan::next_epoch(behind(ordered(), &[]).0);
    receive(&mut plan, &[put(FIRST, 2), CatalogEntry::Complete]);
    step(&mut plan, &[FIRST, "u/old"]);
    step(&mut plan, &["t/old"]);
    assert!(!plan.needs_older());
}

#[test]
fn a_delete_waits_for_the_successor_of_a_skipped_commit_also_after_a_restart() {
    for (successor, entries) in [
        (SECOND, vec![put(FIRST, 1), delete("t/old"), put(SECOND, 2), delete(FIRST)]),
        (HINT, vec![put(HINT, 1), delete("t/old"), put(HINT, 2)]),
    ] {
        let (plan, log) = behind(ordered(), &entries);
        for mut plan in [restart(&plan, ordered(), &log), plan] {
            step(&mut plan, &[successor]);
            step(&mut plan, &["t/old"]);
        }
    }
}

#[test]
fn a_commit_that_keeps_being_rewritten_starves_no_delete() {
    let (mut plan, _) = behind(ordered(), &[put(HINT, 1), delete("t/old")]);
    let (_, entry, _) = next_put(&mut plan, QUIET);
    receive(&mut plan, &[put(HINT, 2)]);
    assert_eq!(plan.next(QUIET), None);
    done(&mut plan, HINT, entry);
    step(&mut plan, &["t/old", HINT]);
}

#[test]
fn a_delete_that_frees_a_nested_key_or_space_does_not_wait() {
    let (mut plan, _) = behind(ordered(), &[put("t/old/part", 1), put(FIRST, 2), delete("t/old")]);
    step(&mut plan, &["t/old/part", "t/old"]);

    let (mut plan, _) = behind(ordered(), &[put("t/new", 1), put(FIRST, 2), delete("t/old")]);
    let (_, entry, _) = next_put(&mut plan, QUIET);
    assert_eq!(plan.next(QUIET), None);
    plan.refuse(&key("t/new"), entry, Refusal::Full, QUIET);
    assert_eq!(names(&work(&mut plan, QUIET)), ["t/old"]);
}

#[test]
fn a_commit_that_moves_behind_a_success_marker_releases_its_deletes() {
    let plan = follow().with_markers(CommitMarkers::matching(|key| matches!(key, "t/DONE" | "t/_SUCCESS")));
    let (mut plan, _) = behind(plan, &[put("t/DONE", 1), delete("t/old"), put("t/_SUCCESS", 2)]);
    plan.set_backlog(Backlog::Changes);
    assert_eq!(plan.next(QUIET), None);
    plan.set_backlog(Backlog::None);
    assert_eq!(names(&work(&mut plan, QUIET)), ["t/old", "t/_SUCCESS", "t/DONE"]);
}

/// Version N of the table is the file `t/N` and a commit with content N. Each version vacuums the one before.
fn compaction(version: u8, commit: fn(u8) -> String, expires_commits: bool) -> Vec<CatalogEntry> {
    let (new, old) = (format!("t/{version}"), format!("t/{}", version - 1));
    let mut entries = vec![put(&new, 100 + version), put(&commit(version), version), delete(&old)];
    entries.extend(expires_commits.then(|| delete(&commit(version - 1))));
    entries
}

#[test]
fn in_random_schedules_a_file_is_deleted_only_after_a_newer_commit_is_stored() {
    for seed in 0..600 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let commit: fn(u8) -> String =
            if seed % 3 == 2 { |_| HINT.to_owned() } else { |version| format!("t/_delta_log/{version}.json") };
        let (mut plan, mut log, mut tasks) = (ordered(), Vec::new(), Vec::<Task>::new());
        let (mut written, mut stored, mut now) = (0u8, 0u8, 0);
        for _ in 0..120 {
            now += QUIET;
            match rng.u8(..16) {
                0 => {
                    written += 1;
                    log.extend(compaction(written, commit, seed % 3 == 1));
                }
                1 => (plan, tasks) = (restart(&plan, ordered(), &log), Vec::new()),
                2..=8 if !tasks.is_empty() => {
                    let task = tasks.swap_remove(rng.usize(..tasks.len()));
                    if rng.u8(..5) == 0 || plan.is_released(task.key()) == Some(false) {
                        plan.fail(task.key(), task.entry(), now);
                        continue;
                    }
                    if let Task::Store { key, put, .. } = &task
                        && plan.is_marker(key)
                    {
                        stored = stored.max(put.hash.as_bytes()[0]);
                    }
                    plan.settle(task.key(), task.entry(), Outcome::Done, now);
                }
                _ => tasks.extend(plan.next(now)),
            }
            let is_early =
                |task: &Task| matches!(task, Task::Remove { hash, .. } if hash.as_bytes()[0] % 100 >= stored);
            assert!(!tasks.iter().any(is_early), "seed {seed}: {tasks:?} at version {stored}");
            plan.receive(0, &log, now);
            plan.confirm_deletes();
        }
        tasks.iter().for_each(|task| plan.fail(task.key(), task.entry(), now));
        work(&mut plan, now + MAX_BACKOFF_MS);
        assert_eq!((plan.lag(), plan.next_due()), (Lag::default(), None), "seed {seed}");
    }
}
