//! The state of a standby's bucket indexes, and whether its readiness waits for them.
//!
//! A rolling update stops the leader as soon as the new process is ready, and that process may have started with an empty
//! disk. So it is unready until it has tried once to build each index. A failure does not block the update.

use std::time::Duration;

use parking_lot::Mutex;
use rhio_api::model::StandbyIndexes;
use rhio_router::FollowerReport;
use tokio::sync::watch;
use tokio::time::Instant;

/// How long readiness waits at most. A Deployment's default progress deadline is twice as long.
const MAX_DELAY: Duration = Duration::from_secs(5 * 60);
/// How long a rollout waits at most for a new process to become a standby or the leader.
const MAX_START: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub struct IndexStatus {
    started: Instant,
    state: Mutex<State>,
}

impl Default for IndexStatus {
    fn default() -> Self {
        Self { started: Instant::now(), state: Mutex::default() }
    }
}

#[derive(Debug, Default)]
struct State {
    report: Option<watch::Receiver<FollowerReport>>,
    /// When readiness stops waiting. It is never extended, so a former leader stays ready.
    deadline: Option<Instant>,
}

impl IndexStatus {
    /// Shows the report of a follower that has just started.
    pub fn attach(&self, report: watch::Receiver<FollowerReport>) {
        let mut state = self.state.lock();
        state.report = Some(report);
        state.deadline.get_or_insert_with(|| Instant::now() + MAX_DELAY);
    }

    /// The follower has stopped.
    pub fn detach(&self) {
        *self.state.lock() = State { report: None, deadline: Some(Instant::now()) };
    }

    /// `None` on the leader.
    pub fn get(&self) -> Option<StandbyIndexes> {
        self.state.lock().report.as_ref().map(|report| report.borrow().indexes.clone())
    }

    pub fn delays_readiness(&self, now: Instant) -> bool {
        let state = self.state.lock();
        let is_building = state.report.as_ref().is_some_and(|report| report.borrow().is_first_round);
        is_building && state.deadline.is_some_and(|deadline| now < deadline)
    }

    /// Why a rollout that ignores the health checks has to wait. That includes the start, before the follower runs.
    pub fn delays_rollout(&self, now: Instant) -> Option<&'static str> {
        let has_role = self.state.lock().deadline.is_some();
        if has_role {
            self.delays_readiness(now).then_some("building the bucket indexes")
        } else {
            (now < self.started + MAX_START).then_some("connecting to NATS")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readiness_waits_only_for_the_first_round_of_a_process_and_not_for_ever() {
        let report = watch::Sender::new(FollowerReport { is_first_round: true, ..FollowerReport::default() });
        let status = IndexStatus::default();
        assert!(!status.delays_readiness(Instant::now()), "without a follower");
        status.attach(report.subscribe());
        assert!(status.delays_readiness(Instant::now()));
        assert!(!status.delays_readiness(Instant::now() + MAX_DELAY));
        report.send_modify(|report| report.is_first_round = false);
        assert!(!status.delays_readiness(Instant::now()));

        status.detach();
        report.send_modify(|report| report.is_first_round = true);
        status.attach(report.subscribe());
        assert!(!status.delays_readiness(Instant::now()), "a former leader");
    }

    #[test]
    fn a_rollout_waits_from_the_start_of_a_process_and_not_for_ever() {
        let report = watch::Sender::new(FollowerReport { is_first_round: true, ..FollowerReport::default() });
        let status = IndexStatus::default();
        let waits = |later| status.delays_rollout(Instant::now() + later).is_some();
        assert!(waits(Duration::ZERO));
        assert!(!waits(MAX_START), "without NATS");
        status.attach(report.subscribe());
        assert!(waits(MAX_START));
        assert!(!waits(MAX_DELAY));
        status.detach();
        assert!(!waits(Duration::ZERO), "the leader");
    }
}
