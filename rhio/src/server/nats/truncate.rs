//! Shortens replies that exceed the NATS server's `max_payload`. HTTP and the tunnel serve them in full. No IO.

use rhio_api::model::folding::{MAX_LISTED, fold};
use rhio_api::model::{MatchState, NodeStatus, Outcome};

/// Applied one after another, until the status fits.
pub const STATUS_STEPS: [fn(&mut NodeStatus); 3] = [drop_obstacles, fold_entries, fold_matches];
/// At least as many as a job's message lists.
const MAX_ERRORS: usize = 50;

/// Their counts remain.
fn drop_obstacles(status: &mut NodeStatus) {
    status.publications.iter_mut().for_each(|entry| entry.errors.obstacles.clear());
    status.subscriptions.iter_mut().for_each(|entry| entry.errors.obstacles.clear());
}

fn fold_entries(status: &mut NodeStatus) {
    status.is_truncated = true;
    status.publications = fold(&status.publications).into_iter().cloned().collect();
    status.subscriptions = fold(&status.subscriptions).into_iter().cloned().collect();
    status.subscribers.iter_mut().for_each(|subscriber| subscriber.lagging.truncate(1));
    status.peers.iter_mut().for_each(|peer| peer.holds.truncate(MAX_LISTED));
}

fn fold_matches(status: &mut NodeStatus) {
    for pattern in &mut status.patterns {
        let kept = MatchState::ALL.into_iter().flat_map(|state| pattern.in_state(state).take(MAX_LISTED));
        pattern.matches = kept.cloned().collect();
    }
}

/// Drops a job's results. Its state and message remain.
pub fn job(outcome: &mut Outcome) {
    let Outcome::Job(job) = outcome else { return };
    job.is_truncated = true;
    job.moves.clear();
    job.verifications.clear();
    job.pruned.clear();
    job.restored.clear();
    job.errors.truncate(MAX_ERRORS);
}
