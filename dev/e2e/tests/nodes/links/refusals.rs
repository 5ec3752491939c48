//! What a metered link carries while the destination refuses messages.

use std::time::Duration;

use common::{update_stream, waits_with};
use serde_json::json;
use testkit::wan::{Line, Wan};
use testkit::{Cluster, NatsOptions};

use super::{SOON, introduce};

const COUNT: u64 = 40;
const SIZE: u64 = 50_000;
/// Covers the immediate retry, and delayed acknowledgements and receipts.
const SETTLE: Duration = Duration::from_secs(8);

#[derive(Clone, Copy, Debug)]
enum Refusal {
    StreamFull,
    AccountFull,
    Permission,
    Subject,
    NoConsumer,
}

/// A server whose account has this much storage, and denies rhio this subject.
fn server(max_file: u64, denied: &str) -> NatsOptions {
    NatsOptions::new().config(&format!(
        "no_auth_user: app\naccounts {{ A {{ jetstream: {{ max_mem: -1, max_file: {max_file} }}, users: [\n\
         {{ user: app, password: app }}\n\
         {{ user: rhio, password: rhio, permissions: {{ publish: {{ deny: [\"{denied}\"] }} }} }}\n] }} }}"
    ))
}

impl Refusal {
    fn code(self) -> &'static str {
        match self {
            Self::StreamFull => "stream-full-bytes",
            Self::AccountFull => "nats-storage-full",
            Self::Permission => "nats-permission",
            Self::Subject => "stream-does-not-capture",
            Self::NoConsumer => "stream-without-consumers",
        }
    }

    async fn pair(self, wan: &Wan) -> (Cluster, Cluster) {
        let denied = if matches!(self, Self::Permission) { "s.x" } else { "other" };
        let max_file = if matches!(self, Self::AccountFull) { 3_000_000 } else { 1 << 30 };
        let site = wan.site(1);
        let b = Cluster::with("b", server(max_file, denied).at(site), |rhio| rhio.at(site));
        let (a, b) = tokio::join!(Cluster::at("a", wan.site(0)), b);
        let (a, mut b) = introduce(a, b).await;
        b.rhio.allow_event(self.code());
        b.rhio.rewrite_config(|config| {
            config.nats_lines.push_str("  credentials: { username: rhio, password: rhio }\n");
            config.nats_lines.push_str("  state: { storage: memory }\n");
            config.extra = "network: { metered: true }".to_owned();
        });
        match self {
            Self::StreamFull => update_stream(&b, "S", json!({"max_bytes": 300_000, "discard": "new"})).await,
            Self::AccountFull => {
                b.create_stream("FILLER", &["filler"]).await;
                b.publisher(&["filler"]).await.size(100_000).publish(27).await;
            }
            Self::Permission => {}
            Self::Subject => update_stream(&b, "S", json!({"subjects": ["s.other"]})).await,
            Self::NoConsumer => {
                for (cluster, retention) in [(&a, "workqueue"), (&b, "interest")] {
                    common::delete_stream(cluster, "S").await;
                    cluster.create_stream_with("S", &["s.>"], json!({"retention": retention})).await;
                }
            }
        }
        (a, b)
    }

    async fn end(self, b: &mut Cluster, wan: &Wan) {
        match self {
            Self::StreamFull => update_stream(b, "S", json!({"max_bytes": -1})).await,
            Self::AccountFull => common::delete_stream(b, "FILLER").await,
            Self::Permission => b.nats.reload(|_| server(1 << 30, "other").at(wan.site(1))),
            Self::Subject => update_stream(b, "S", json!({"subjects": ["s.>"]})).await,
            Self::NoConsumer => {
                let name = Some("app".to_owned());
                let config = async_nats::jetstream::consumer::pull::Config { durable_name: name, ..Default::default() };
                common::stream(b, "S").await.create_consumer(config).await.unwrap();
            }
        }
    }

    /// Asserts that the link is idle for `period`, and that every message arrives once and in order afterwards.
    async fn run(self, period: Duration) {
        let wan = Wan::new(2);
        wan.set_all(Line::new(10, 50_000_000));
        let (mut a, mut b) = self.pair(&wan).await;
        let mut publisher = a.publisher(&["s.x"]).await.size(SIZE as usize);
        publisher.publish(COUNT).await;
        common::start(&mut a, &mut b).await;
        waits_with(&b, self.code(), "").await;
        let sent = || wan.carried(0, 1).sent_bytes + wan.carried(1, 0).sent_bytes;
        // Elapsed time is the subject.
        tokio::time::sleep(SETTLE).await;
        let before = sent();
        tokio::time::sleep(period).await;
        let waiting = sent() - before;
        println!("{self:?}: {before} bytes, then {waiting} in {period:?}");
        assert!(before < 3 * COUNT * SIZE, "{self:?}: {before} bytes");
        assert!(waiting < 1500 + 20 * period.as_secs(), "{self:?}: {waiting} bytes in {period:?}");

        self.end(&mut b, &wan).await;
        testkit::eventually!(SOON, "every message", b.stream_len("S").await >= COUNT);
        let arrived = common::records(&b, "S").await;
        let published = publisher.acknowledged.iter().map(|record| &record.payload);
        assert!(arrived.iter().map(|record| &record.payload).eq(published), "{self:?}: each once and in order");
        common::finish(a, b).await;
    }
}

#[tokio::test]
#[ignore = "needs root: make test-all"]
async fn nothing_is_fetched_until_a_refusal_ends() {
    use Refusal::{AccountFull, NoConsumer, Permission, StreamFull, Subject};
    let cases = [StreamFull, AccountFull, Permission, Subject, NoConsumer];
    futures_util::future::join_all(cases.map(|case| Box::pin(case.run(Duration::from_secs(12))))).await;
}

mod release {
    use super::*;

    #[tokio::test]
    #[ignore = "slow, and needs root: make test-release"]
    async fn a_full_stream_leaves_the_link_idle_for_minutes() {
        Refusal::StreamFull.run(Duration::from_secs(150)).await;
    }
}
