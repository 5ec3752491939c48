//! Followed and promoted consumers across a change of leader.

mod release {
    use common::admin::send;
    use common::failover::app::App;
    use common::failover::runbook::{self, wait_for_role};
    use common::ha::{self, Fault};
    use testkit::Cluster;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "waits for a lease to expire: make test-release"]
    async fn a_new_leader_leaves_a_promoted_consumer_alone() {
        let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
        runbook::set_up(&mut a, &mut b).await;
        let mut b = ha::site(b, 2, &mut a).await;
        let (_, leader) = tokio::join!(a.start(), b.start());
        let at_a = App::start(&a).await;
        send(&a, 0..5).await;
        wait_for_role(&b.replicas[leader], "following", Some(6)).await;
        // A standby replica forwards the command and its polls.
        runbook::job(&b.replicas[b.standby().await], "promote orders --force").await;

        // The source's consumer moves on, so a leader that still followed it would skip these.
        send(&a, 5..8).await;
        at_a.wait_for_count(8).await;
        at_a.stop().await;
        let (_, leader) = b.fail_over(Fault::Kill).await;
        wait_for_role(&b.replicas[leader], "promoted", None).await;

        send(&a, 8..9).await;
        let at_b = App::start(&b).await;
        at_b.wait_for(&"8".into()).await;
        assert_eq!(at_b.stop().await, ["5", "6", "7", "8"]);
        tokio::join!(a.rhio.finish(), b.finish());
    }
}
