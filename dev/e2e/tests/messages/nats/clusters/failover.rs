//! The runbook `docs/operations/consumer-failover.md` between two sites with three servers each.

mod release {
    use common::failover::drills;

    use crate::nats::clusters::support::three;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn planned_moves_skip_and_repeat_nothing() {
        let (a, b) = tokio::join!(three("a"), three("b"));
        Box::pin(drills::planned(a, b)).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs NATS clusters: make test-release"]
    async fn a_forced_move_skips_nothing_and_the_application_moves_back() {
        let (a, b) = tokio::join!(three("a"), three("b"));
        Box::pin(drills::primary_killed(a, b)).await;
    }
}
