//! The lease: elections, handovers, and what a new leader inherits.

use std::time::{Duration, Instant};

use async_nats::{Client, jetstream};
use common::admin::{api, holds, send};
use common::ha::{FAILOVER, Fault, Site, assert_replicated, flows, site, sites};
use common::{SOON, delete_stream, pair, replicating_pair};
use serde_json::json;
use testkit::{Cluster, NatsOptions, Rhio, Subscribe, eventually};

/// Longer than a standby waits for a renewal.
const LONGER_THAN_THE_LEASE: Duration = Duration::from_secs(11);

/// The sequence of the last renewal, and how many renewals are stored.
async fn renewals(site: &Site, client: &Client) -> (u64, u64) {
    let subject = format!("$RHIO.{}.lease", site.rhio.public_key());
    let last = api(client, "STREAM.MSG.GET.RHIO", json!({ "last_by_subj": subject })).await;
    let info = api(client, "STREAM.INFO.RHIO", json!({ "subjects_filter": subject })).await;
    (last["message"]["seq"].as_u64().unwrap(), info["state"]["subjects"][&subject].as_u64().unwrap_or(0))
}

async fn wait_for_renewals(site: &Site, count: usize) {
    let client = site.client().await;
    let mut seen = Vec::new();
    eventually!(FAILOVER, format!("{count} renewals"), {
        seen.push(renewals(site, &client).await.0);
        seen.dedup();
        seen.len() > count
    });
}

#[tokio::test]
async fn replicas_that_start_together_elect_one_leader_and_hand_over_on_sigterm() {
    let (a, mut b) = replicating_pair().await;
    let mut a = site(a, 3, &mut b).await;
    tokio::join!(a.start(), b.start());
    let load = a.publisher(&["s.x"]).await.run(20);
    flows(&load, &b, "S").await;
    let (client, mut most) = (a.client().await, 0);
    eventually!(FAILOVER, "old renewals to be purged", {
        let (_, stored) = renewals(&a, &client).await;
        most = stored.max(most);
        most > stored + 3
    });
    assert_eq!(a.elections(), 1);

    for elections in [2, 3] {
        let started = Instant::now();
        let (old, _) = a.fail_over(Fault::Terminate).await;
        flows(&load, &b, "S").await;
        println!("handover: {:?}", started.elapsed());
        assert!(a.replicas[old].has_event("leadership_released"));
        a.replicas[old].recover().await;
        assert!(a.replicas[old].is_standby());
        assert_eq!(a.elections(), elections);
    }
    assert_replicated(load, &a, &b).await;
    tokio::join!(a.finish(), b.rhio.finish());
}

/// Switches to a user with the permissions that `1b73891` documents. The test's own clients keep all rights.
async fn restrict(cluster: &mut Cluster) {
    let key = cluster.rhio.public_key();
    let accounts = format!(
        r#"accounts {{ A {{ jetstream: enabled, users: [{{ user: test, password: test }},
        {{ user: rhio, password: secret, permissions: {{
            publish: {{ allow: [
                "$JS.API.STREAM.INFO.*", "$JS.API.STREAM.CREATE.RHIO", "$JS.API.STREAM.UPDATE.RHIO",
                "$JS.API.STREAM.PURGE.RHIO", "$JS.API.STREAM.MSG.GET.*", "$JS.API.STREAM.MSG.DELETE.S", "$JS.API.DIRECT.GET.S",
                "$JS.API.CONSUMER.CREATE.>", "$JS.API.CONSUMER.MSG.NEXT.*.*", "$JS.API.CONSUMER.INFO.*.*",
                "$JS.API.CONSUMER.DELETE.*.*", "$JS.ACK.>", "$RHIO.{key}.>", "_INBOX.>",
                "s.>", "rhio.events.object", "rhio.events.blob", "$SYS.REQ.USER.INFO", "rhio.resync", "rhio.status" ] }}
            subscribe: {{ allow: ["_INBOX.>", "rhio.import", "rhio.deletes", "rhio.resync", "rhio.status", "$SRV.>"] }}
        }} }}] }} }}
        no_auth_user: test"#
    );
    cluster.nats.configure(|options| options.config(&accounts));
    cluster.nats.restart().await;
    cluster.create_stream("S", &["s.>"]).await;
    cluster.rhio.config.nats_lines = "  credentials: { username: rhio, password: secret }\n".into();
}

async fn cut_off_and_rejoin(site: &mut Site) -> usize {
    let (old, new) = site.fail_over(Fault::Cut).await;
    let logged_at = async |replica: usize, code: &str| {
        let line = site.replicas[replica].wait_for_event(code, SOON).await;
        line.json["timestamp"].as_str().unwrap().to_owned()
    };
    let (lost, elected) = (logged_at(old, "leadership_lost").await, logged_at(new, "leader_elected").await);
    assert!(lost < elected, "the leader stepped down at {lost}, and its successor started at {elected}");
    old
}

#[tokio::test]
async fn a_cut_off_leader_steps_down_first_and_rejoins_with_the_released_nats_permissions() {
    let (mut a, mut b) = replicating_pair().await;
    tokio::join!(restrict(&mut a), restrict(&mut b));
    [&mut a, &mut b].into_iter().for_each(|site| site.rhio.allow_event("nats-permission"));
    let (mut a, mut b) = sites((a, b), 2).await;
    tokio::join!(a.start(), b.start());
    let load = a.publisher(&["s.x"]).await.run(20);
    flows(&load, &b, "S").await;

    let started = Instant::now();
    let cut = tokio::join!(cut_off_and_rejoin(&mut a), cut_off_and_rejoin(&mut b));
    flows(&load, &b, "S").await;
    println!("failover of both sites: {:?}", started.elapsed());
    for (site, old) in [(&mut a, cut.0), (&mut b, cut.1)] {
        site.replicas[old].recover().await;
        eventually!(FAILOVER, "the standby to be ready", site.replicas[old].get("/readyz").await.status == 200);
        assert_eq!((site.standby().await, site.elections()), (old, 2));
        // The same process leads again.
        assert_eq!(site.fail_over(Fault::Terminate).await.1, old);
    }
    flows(&load, &b, "S").await;
    assert_replicated(load, &a, &b).await;
    for site in [&a, &b] {
        let log = std::fs::read_to_string(site.nats.log_path()).unwrap();
        // The subjects of newer commands are optional.
        let denied = |line: &&str| line.contains("Violation") && !line.contains("Subject \"rhio.");
        assert_eq!(log.lines().find(denied), None);
    }
    tokio::join!(a.finish(), b.finish());
}

#[tokio::test]
async fn a_single_replica_survives_a_nats_restart_and_an_outage_longer_than_the_lease() {
    let (mut a, mut b) = sites(replicating_pair().await, 1).await;
    tokio::join!(a.start(), b.start());
    send(&a, 0..10).await;
    holds(&b, 0..10).await;

    tokio::join!(a.cluster.nats.restart(), b.cluster.nats.restart());
    send(&a, 10..20).await;
    holds(&b, 0..20).await;

    let outage = async |site: &mut Site| {
        site.leader().await;
        site.cluster.nats.stop().await;
        eventually!(SOON, "the lease to expire", site.replicas[0].is_standby());
        assert_eq!(site.replicas[0].get("/livez").await.status, 200);
        site.cluster.nats.restart().await;
        site.leader().await;
    };
    tokio::join!(outage(&mut a), outage(&mut b));
    send(&a, 20..30).await;
    holds(&b, 0..30).await;
    tokio::join!(a.finish(), b.finish());
}

#[tokio::test]
async fn the_leader_resumes_after_an_outage_longer_than_the_lease() {
    let (a, mut b) = replicating_pair().await;
    let mut a = site(a, 3, &mut b).await;
    let (leader, _) = tokio::join!(a.start(), b.start());
    wait_for_renewals(&a, 2).await;

    a.cluster.nats.pause();
    a.replicas[leader].wait_for_event("leadership_lost", FAILOVER).await;
    // A request later, the standbys' wait has ended too.
    a.replicas[leader].wait_for_event("lease_unavailable", FAILOVER).await;
    a.cluster.nats.resume();
    assert_eq!(a.leader().await, leader);
    send(&a, 0..10).await;
    holds(&b, 0..10).await;
    tokio::join!(a.finish(), b.rhio.finish());
}

/// Creates the state stream with a limit, and with a subject for [`fill`].
async fn limit_state(cluster: &Cluster) {
    let state = format!("$RHIO.{}.>", cluster.rhio.public_key());
    let settings = json!({ "max_bytes": 256 << 10, "discard": "new", "allow_direct": true });
    cluster.create_stream_with("RHIO", &[&state, "f"], settings).await;
}

/// Fills the state stream until it refuses an empty message.
async fn fill(client: &Client) {
    let context = jetstream::new(client.clone());
    for size in [16 << 10, 512, 0] {
        while context.publish("f", vec![0; size].into()).await.unwrap().await.is_ok() {}
    }
}

/// Takes any space that is freed, for longer than the lease.
async fn keep_full(client: &Client) {
    let started = Instant::now();
    eventually!(FAILOVER, "a lease period to pass", {
        fill(client).await;
        started.elapsed() > LONGER_THAN_THE_LEASE
    });
}

async fn full_state_stream(is_full_at_first: bool) {
    let (a, mut b) = replicating_pair().await;
    limit_state(&a).await;
    let mut a = site(a, 2, &mut b).await;
    for replica in &mut a.replicas {
        replica.allow_text("maximum bytes exceeded");
        replica.allow_events(["lease_unrecorded", "state-full"]);
    }
    let client = a.client().await;
    if is_full_at_first {
        fill(&client).await;
    }
    tokio::join!(a.start(), b.start());
    send(&a, 0..10).await;
    keep_full(&client).await;
    assert_eq!(a.elections(), 1);

    let (old, _) = a.fail_over(Fault::Kill).await;
    fill(&client).await;
    a.replicas[old].recover().await;
    a.fail_over(Fault::Terminate).await;
    assert_eq!(a.elections(), 3);

    api(&client, "STREAM.PURGE.RHIO", json!({ "filter": "f" })).await;
    send(&a, 10..20).await;
    holds(&b, 0..20).await;
    assert_eq!(a.elections(), 3);
    tokio::join!(a.finish(), b.rhio.finish());
}

#[tokio::test]
async fn the_lease_works_when_the_state_stream_fills_up() {
    full_state_stream(false).await;
}

#[tokio::test]
async fn the_lease_works_when_the_state_stream_was_full_before_the_first_election() {
    full_state_stream(true).await;
}

#[tokio::test]
async fn one_leader_remains_after_the_state_stream_is_deleted() {
    let (mut a, mut b) = sites(replicating_pair().await, 2).await;
    for replica in a.replicas.iter_mut().chain(&mut b.replicas) {
        replica.allow_events([
            "log_entries_recovered",
            "log_recovered",
            "state_stream_recreated",
            "subscriber_log_mismatch",
        ]);
    }
    tokio::join!(a.start(), b.start());
    send(&a, 0..10).await;
    holds(&b, 0..10).await;

    let delete = async |site: &Site| {
        delete_stream(site, "RHIO").await;
        wait_for_renewals(site, 2).await;
        site.standby().await;
    };
    tokio::join!(delete(&a), delete(&b));
    send(&a, 10..20).await;
    holds(&b, 0..20).await;
    tokio::join!(a.fail_over(Fault::Terminate), b.fail_over(Fault::Terminate));
    send(&a, 20..30).await;
    holds(&b, 0..30).await;
    tokio::join!(a.finish(), b.finish());
}

fn server_with_password(password: &str) -> NatsOptions {
    let users = format!("[{{ user: test, password: test }}, {{ user: rhio, password: {password} }}]");
    NatsOptions::new().config(&format!("accounts {{ A {{ jetstream: enabled, users: {users} }} }}\nno_auth_user: test"))
}

#[tokio::test]
async fn rotated_credentials_cause_no_failover_and_a_standby_keeps_its_reloaded_configuration() {
    let (mut a, mut b) =
        tokio::join!(Cluster::new("a"), Cluster::with("b", server_with_password("first"), |rhio| rhio));
    for cluster in [&a, &b] {
        cluster.create_stream("S", &["s.>"]).await;
        cluster.create_stream("T", &["t.>"]).await;
    }
    testkit::link(&mut a, &mut b);
    a.publish("s.>", "S");
    a.publish("t.>", "T");
    b.subscribe("s.>", "S", &a);
    let password = b.rhio.folder().join("password");
    std::fs::write(&password, "first").unwrap();
    b.rhio.config.nats_lines = format!("  credentials: {{ username: rhio, password_file: {} }}\n", json!(password));
    b.rhio.allow_events(["config_reload_pending", "nats_login_failed", "nats-credentials"]);
    let mut b = site(b, 2, &mut a).await;
    tokio::join!(a.start(), b.start());
    let load = a.publisher(&["s.x"]).await.run(20);
    flows(&load, &b, "S").await;

    b.cluster.nats.reload(|_| server_with_password("second"));
    std::fs::write(password.with_extension("new"), "second").unwrap();
    std::fs::rename(password.with_extension("new"), &password).unwrap();
    for replica in &b.replicas {
        replica.wait_for_event("nats_credentials_rotated", SOON).await;
    }
    wait_for_renewals(&b, 9).await;
    flows(&load, &b, "S").await;
    assert_eq!(b.elections(), 1);

    let standby = b.standby().await;
    let (standby, public_key) = (&mut b.replicas[standby], a.rhio.public_key());
    let mark = standby.log_mark();
    standby.rewrite_config(|config| config.subscribe.push(Subscribe::new("t.>", "T", public_key)));
    standby.reload();
    standby.wait_for_event_after(mark, "config_reloaded", SOON).await;
    let differs =
        async |replica: &Rhio| replica.get("/health").await.json().to_string().contains("replica-config-differs");
    eventually!(SOON, "the standby to report the difference", differs(standby).await);
    common::publish(&a, "t.x", &[], "added").await;
    flows(&load, &b, "S").await;
    assert_eq!(b.stream_len("T").await, 0, "a standby writes nothing");
    let (_, leader) = b.fail_over(Fault::Terminate).await;
    common::wait_for_records(&b, "T", 1).await;
    assert!(!differs(&b.replicas[leader]).await);
    assert_replicated(load, &a, &b).await;
    tokio::join!(a.rhio.finish(), b.finish());
}

#[tokio::test]
async fn joined_peers_and_pauses_survive_a_failover() {
    let (mut a, mut b) = pair().await;
    a.publish("s.>", "S");
    a.rhio.config.nodes.clear();
    b.rhio.config.nodes.clear();
    b.rhio.config.extra = "subscribe:\n  nats_subjects: [{ subject: 's.>', stream: S, node: berlin }]\n".into();
    b.rhio.allow_event("peer-not-joined");
    let (mut a, mut b) = tokio::join!(Site::new(a, 2), Site::new(b, 2));
    // The standbys start before the join and the pause, so they must read both when they take over.
    let (inviter, joiner) = tokio::join!(a.start(), b.start());
    let [first, second] = [0, 1].map(|index| a.replicas[index].endpoint());
    let plain = a.replicas[inviter].cli(&["invite", "--name", "hamburg"]).await;
    assert!(String::from_utf8_lossy(&plain.stderr).contains("only the current leader's addresses"), "{plain:?}");
    let invite = ["invite", "--name", "hamburg", "--endpoint", &first, "--endpoint", &second];
    let token = a.replicas[inviter].cli_ok(&invite).await;
    b.replicas[joiner].cli_ok(&["join", token.trim(), "--name", "berlin"]).await;
    send(&a, 0..10).await;
    common::wait_for_records(&b, "S", 10).await;
    b.replicas[joiner].cli_ok(&["pause", "S"]).await;

    let (_, (_, leader)) = tokio::join!(a.fail_over(Fault::Terminate), b.fail_over(Fault::Terminate));
    send(&a, 10..30).await;
    eventually!(FAILOVER, "a paused subscription that lags", {
        let entry = b.replicas[leader].get("/api/v1/subscriptions").await.json()[0].clone();
        if entry["paused"] == true && entry["lag"]["messages"] == 20 { Ok(()) } else { Err(entry.to_string()) }
    });
    assert_eq!(b.stream_len("S").await, 10);
    b.replicas[leader].cli_ok(&["resume", "S"]).await;
    holds(&b, 0..30).await;
    tokio::join!(a.finish(), b.finish());
}

#[tokio::test]
async fn a_replica_stays_standby_while_a_process_without_ha_has_its_key() {
    common::ha::upgrade_to_replicas(replicating_pair().await).await;
}
