//! Features that depend on the server's version. `scripts/nats-matrix` runs these on each one.

mod release {
    use common::admin::{holds, send};
    use common::failover::{app, runbook};
    use common::{SOON, finish, start, stream};
    use testkit::{Cluster, eventually};

    #[tokio::test]
    #[ignore = "for the NATS version matrix: make test-release"]
    async fn consumers_need_nats_2_14_but_create_and_verify_do_not() {
        let (mut a, mut b) = tokio::join!(Cluster::new("a"), Cluster::new("b"));
        runbook::set_up(&mut a, &mut b).await;
        app::declare(&a).await;
        send(&a, 0..3).await;
        start(&mut a, &mut b).await;
        holds(&b, 0..3).await;
        runbook::job(&b.rhio, "verify orders").await;

        if b.client().await.is_server_compatible(2, 14, 0) {
            runbook::wait_for_role(&b.rhio, "following", Some(1)).await;
        } else {
            eventually!(SOON, "the status to name the required version", {
                let status = b.rhio.get("/api/v1/status").await.body;
                if status.contains("nats-lacks-feature") && status.contains("2.14") { Ok(()) } else { Err(status) }
            });
            assert!(stream(&b, "S").await.consumer_info("billing").await.is_err());
        }
        finish(a, b).await;
    }
}
