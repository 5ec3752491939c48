//! The current version continues a site move that 0.6 has begun.

use std::path::{Path, PathBuf};
use std::time::Duration;

use common::admin::api;
use common::formats::{fixture, store};
use common::{SOON, finish, start};
use serde_json::{Value, json};
use testkit::{Cluster, NatsOptions, eventually};

use super::crashes::WARNINGS;
use super::sites::{
    add_consumer, both_ways, identical_within, kept_streams, role_is, send, stored, use_leaf_ports, work,
};

pub const COMMIT: &str = "c9770d0b";

/// How far a move from `a` to `b` has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// `a` is demoted, and `b` still has mirrors.
    Demoted,
    /// `b` has crashed in its promotion.
    Promoting,
    /// `b` was promoted by force. `a` is its standby, and has kept three messages that `b` never had.
    Kept,
}

async fn sites(binary: Option<&Path>) -> (Cluster, Cluster) {
    let site = async |name, seed| {
        let nats = NatsOptions::new().leaf_listener();
        let mut site = Cluster::with(name, nats, |rhio| store::identity(rhio, seed, binary)).await;
        use_leaf_ports(&mut site);
        site.rhio.allow_events(WARNINGS);
        site
    };
    let (mut a, mut b) = tokio::join!(site("a", 1), site("b", 2));
    both_ways(&mut a, &mut b);
    (a, b)
}

async fn pending(site: &Cluster, stream: &str, consumer: &str) -> Value {
    let request = format!("$JS.API.CONSUMER.INFO.{stream}.{consumer}");
    let response = site.client().await.request(request, "".into()).await.unwrap();
    serde_json::from_slice::<Value>(&response.payload).unwrap()["num_pending"].take()
}

/// Waits until the standby has the primary's messages, and its consumers have this many left.
async fn follows(standby: &Cluster, primary: &Cluster, messages: u64, jobs: u64) {
    for (stream, consumer, left) in [("S", "billing", messages), ("Q", "workers", jobs)] {
        // A server that starts before its node repeats a mirror's request after 30 s.
        identical_within(3 * SOON, &primary.client().await, &standby.client().await, stream).await;
        eventually!(SOON, format!("the position of {consumer}"), pending(standby, stream, consumer).await == left);
    }
    role_is(standby, "standby").await;
}

async fn kept_messages(site: &Cluster) -> Vec<usize> {
    let mut counts = Vec::new();
    for name in kept_streams(site).await {
        counts.extend(stored(&site.client().await, &name).await.map(|messages| messages.len()));
    }
    counts
}

impl Stage {
    fn folder(self, fixture: &Path) -> PathBuf {
        fixture.join(format!("mirrors-{self:?}").to_lowercase())
    }

    /// The first half, with a released `binary`.
    pub async fn record(self, binary: &Path, fixture: &Path) {
        let (mut a, mut b) = sites(Some(binary)).await;
        let client = a.client().await;
        a.create_stream("S", &["s"]).await;
        a.create_stream_with("Q", &["q"], json!({"retention": "workqueue"})).await;
        for (stream, subject, consumer) in [("S", "s", "billing"), ("Q", "q", "workers")] {
            add_consumer(&client, stream, consumer).await;
            send(&client, subject, 0..10).await;
            work(&client, stream, consumer, 4, |_| false).await;
        }
        start(&mut a, &mut b).await;
        follows(&b, &a, 6, 6).await;
        match self {
            Self::Demoted => drop(a.rhio.cli_ok(&["demote", "--all"]).await),
            Self::Promoting => {
                a.rhio.cli_ok(&["demote", "--all"]).await;
                b.rhio.terminate().await;
                b.rhio.set_env("RHIO_FAILPOINTS", "move-stream-opened:1");
                b.start().await;
                eventually!(SOON, "the crash", {
                    let _ = tokio::time::timeout(Duration::from_secs(3), b.rhio.cli(&["promote", "--all"])).await;
                    b.rhio.wait_exit(Duration::from_secs(1)).await
                });
            }
            Self::Kept => {
                a.rhio.terminate().await;
                send(&client, "s", 100..103).await;
                b.rhio.cli_ok(&["promote", "--all", "--force"]).await;
                a.rhio.allow_event("sites-both-active");
                b.rhio.allow_event("sites-both-active");
                a.start().await;
                role_is(&a, "conflict").await;
                a.rhio.cli_ok(&["demote", "--all"]).await;
                follows(&a, &b, 6, 6).await;
                eventually!(SOON, "one kept stream", kept_messages(&a).await == [3]);
            }
        }
        for site in [&mut a, &mut b] {
            if site.rhio.is_running() {
                site.rhio.terminate().await;
            }
        }
        for site in [&mut a, &mut b] {
            store::save(site, &self.folder(fixture)).await;
        }
    }

    /// The second half, with the current version. It ends the move, and moves back.
    pub async fn resume(self, fixture: &Path) {
        let (mut a, mut b) = sites(None).await;
        let folder = self.folder(fixture);
        tokio::join!(store::restore(&mut a, &folder), store::restore(&mut b, &folder));
        start(&mut a, &mut b).await;
        if self == Self::Demoted {
            role_is(&a, "demoted").await;
        }
        if self != Self::Kept {
            b.rhio.cli_ok(&["promote", "--all"]).await;
        }
        role_is(&b, "active").await;
        let client = b.client().await;
        send(&client, "s", 10..12).await;
        work(&client, "Q", "workers", 2, |_| false).await;
        follows(&a, &b, 8, 4).await;
        let kept: &[usize] = if self == Self::Kept { &[3] } else { &[] };
        eventually!(SOON, format!("kept streams with {kept:?} messages"), kept_messages(&a).await == kept);

        b.rhio.cli_ok(&["demote", "--all"]).await;
        a.rhio.cli_ok(&["promote", "--all"]).await;
        let client = a.client().await;
        assert_eq!(api(&client, "STREAM.INFO.S", Value::Null).await["state"]["messages"], 12);
        send(&client, "s", 12..13).await;
        follows(&b, &a, 9, 4).await;
        finish(a, b).await;
    }
}

#[tokio::test]
async fn a_demoted_site_hands_over_to_its_mirrors() {
    Stage::Demoted.resume(&fixture(COMMIT)).await;
}

#[tokio::test]
async fn an_interrupted_promotion_is_finished() {
    Stage::Promoting.resume(&fixture(COMMIT)).await;
}

#[tokio::test]
async fn mirrors_continue_and_a_kept_stream_stays() {
    Stage::Kept.resume(&fixture(COMMIT)).await;
}
