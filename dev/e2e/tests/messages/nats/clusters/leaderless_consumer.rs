//! Site failover while the server of a consumer is down, so that its position is unknown.

mod release {
    use async_nats::jetstream::consumer::pull;
    use common::admin::api;
    use common::failover::runbook;
    use common::{expect_elections, start, stream};
    use serde_json::Value;
    use testkit::{Cluster, eventually};

    use super::super::support::{SETTLED, STREAMS, three};

    /// Repeats a command until it names the cause, because elections can fail it first. It must never succeed.
    async fn fails(site: &Cluster, command: &str, cause: &str) {
        let arguments: Vec<_> = command.split_whitespace().chain(["--json"]).collect();
        eventually!(2 * SETTLED, format!("'{command}' to name the cause"), {
            let output = site.rhio.cli(&arguments).await;
            assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
            let text = String::from_utf8_lossy(&output.stdout).into_owned();
            if text.contains(cause) { Ok(()) } else { Err(text) }
        });
    }

    /// Two sites. The primary's consumer has one replica, on a server that is stopped.
    async fn sites() -> (Cluster, Cluster) {
        let (mut a, mut b) = tokio::join!(three("a"), Cluster::new("b"));
        runbook::set_up(&mut a, &mut b).await;
        expect_elections(&mut b);
        common::admin::send(&a, 0..1).await;
        let config = pull::Config {
            durable_name: Some("billing".into()),
            filter_subject: "s.unused".into(),
            num_replicas: 1,
            ..Default::default()
        };
        stream(&a, "S").await.create_consumer(config).await.unwrap();
        // An election takes up to 9 s, and more than one may be due.
        common::expect_stalls(&mut b);
        start(&mut a, &mut b).await;
        runbook::wait_for_role(&b.rhio, "following", None).await;
        common::admin::holds(&b, 0..1).await;
        runbook::job(&b.rhio, "verify orders").await;

        let client = a.client().await;
        let info = api(&client, "CONSUMER.INFO.S.billing", Value::Null).await;
        let server = info["cluster"]["leader"].as_str().unwrap().rsplit('-').next().unwrap().parse().unwrap();
        a.until_replicated(&client, &STREAMS).await;
        a.server(server).stop().await;
        (a, b)
    }

    #[tokio::test]
    #[ignore = "waits for NATS to time out: make test-release"]
    async fn no_command_succeeds_without_the_consumers_position() {
        let (a, b) = sites().await;
        fails(&b, "verify orders", "backlogs were not compared: consumer 'billing' has no leader").await;
        fails(&b, "promote orders --timeout 5s", "'billing' has no leader at the source").await;
        fails(&a, "demote orders", "'billing' has no leader and was not paused").await;
    }
}
