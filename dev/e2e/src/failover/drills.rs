//! Moves to the standby and back under load, on sites with any number of NATS servers.

use bytes::Bytes;
use serde_json::Value;
use testkit::checker::Running;
use testkit::{Cluster, eventually};

use super::app::App;
use super::runbook::{self, wait_for_role};
use crate::{SOON, admin, records};

const PER_SECOND: u32 = 200;
/// How many messages the application processes at a site, at least.
const WARM_UP: usize = 100;
/// How many messages are left unprocessed by a planned move, or unreplicated by a crash, at least.
const BACKLOG: u64 = 20;

/// A drill and two planned moves, with a restart between them. The application must process each message once and in order.
pub async fn planned(mut a: Cluster, mut b: Cluster) {
    let workload = prepare(&mut a, &mut b).await;
    runbook::run("Check the standby", &a.rhio, &b.rhio).await;
    runbook::job(&b.rhio, "verify orders").await;
    runbook::run("Drill", &a.rhio, &b.rhio).await;
    let mut processed = move_planned(workload, &a, &b).await;

    b.rhio.restart().await;
    wait_for_role(&b.rhio, "promoted", None).await;
    processed.extend(move_back(Workload::start(&b).await, &a, &b).await);

    assert_same(&processed, &payloads(&a).await);
    assert_same(&processed, &payloads(&b).await);
    crate::finish(a, b).await;
}

/// A forced move after the primary is killed, its return, and a planned move back.
pub async fn primary_killed(mut a: Cluster, mut b: Cluster) {
    for site in [&mut a, &mut b] {
        crate::expect_elections(site);
        // A killed cluster has to elect its leaders again, and both sites may be active until the runbook has run.
        site.rhio.allow_events([
            "background_task_failed",
            "consumers-behind",
            "consumers-both-active",
            "consumers-not-active",
        ]);
        if site.servers() > 1 {
            crate::expect_stalls(site);
        }
    }
    let workload = prepare(&mut a, &mut b).await;
    let (before, unreplicated) = kill(workload, &mut a).await;

    let job = runbook::run("The primary is lost", &a.rhio, &b.rhio).await;
    let replicated = payloads(&b).await;
    assert!(!replicated.contains(&unreplicated));
    let (passed, pending) = replicated.split_at(reported(&job, "next_sequence") as usize - 1);
    assert!(passed.len() >= WARM_UP, "the position was lost: {job}");
    assert!(before.starts_with(passed), "unprocessed messages were skipped: {job}");
    let repeats = pending.iter().filter(|payload| before.contains(payload)).count();
    assert!(repeats as u64 <= reported(&job, "replayed"), "{repeats} messages are replayed: {job}");

    let workload = Workload::start(&b).await;
    recover(&mut a).await;
    workload.app.wait_for(&unreplicated).await;
    wait_for_role(&a.rhio, "local", None).await;
    runbook::run("The primary returns", &a.rhio, &b.rhio).await;
    wait_for_role(&a.rhio, "following", Some(replicated.len() as u64 + 1)).await;
    let after = move_back(workload, &a, &b).await;

    // Neither the primary's return nor the move back skipped or repeated a message.
    assert_same(&after, &payloads(&b).await[passed.len()..]);
    crate::finish(a, b).await;
}

/// The producer and the application at one site.
struct Workload {
    producer: Running,
    app: App,
}

impl Workload {
    async fn start(site: &Cluster) -> Self {
        let app = App::start(site).await;
        let producer = site.publisher(&["s.a", "s.b"]).await.size(0).run(PER_SECOND);
        app.wait_for_count(WARM_UP).await;
        Self { producer, app }
    }
}

/// Starts both sites and the workload, and waits until the standby follows.
async fn prepare(primary: &mut Cluster, standby: &mut Cluster) -> Workload {
    runbook::set_up(primary, standby).await;
    crate::start(primary, standby).await;
    let workload = Workload::start(primary).await;
    wait_for_role(&standby.rhio, "following", Some(WARM_UP as u64 + 1)).await;
    assert_eq!(admin::info(standby, "S").await["config"]["num_replicas"], standby.servers());
    workload
}

/// Stops the producer after [`BACKLOG`] more messages. Returns the last payload.
async fn stop_after_backlog(producer: Running) -> Bytes {
    let sent = producer.sent();
    eventually!(SOON, "a backlog", producer.sent() > sent + BACKLOG);
    producer.stop().await.acknowledged.pop().expect("a stored message").payload
}

/// Stops the workload with a backlog and moves its consumer. Returns what the application had processed.
async fn move_planned(workload: Workload, from: &Cluster, to: &Cluster) -> Vec<Bytes> {
    let processed = workload.app.stop().await;
    stop_after_backlog(workload.producer).await;
    let job = runbook::run("Planned move", &from.rhio, &to.rhio).await;
    assert_eq!(reported(&job, "replayed"), 0, "{job}");
    assert!(reported(&job, "pending") >= BACKLOG, "{job}");
    processed
}

/// Moves from `b` to `a`, drains the stream there, and verifies both copies. Returns what was processed at both sites.
async fn move_back(workload: Workload, a: &Cluster, b: &Cluster) -> Vec<Bytes> {
    let mut processed = move_planned(workload, b, a).await;
    let Workload { producer, app } = Workload::start(a).await;
    app.wait_for(&stop_after_backlog(producer).await).await;
    processed.extend(app.stop().await);
    wait_for_role(&b.rhio, "following", Some(a.stream_len("S").await + 1)).await;
    for site in [a, b] {
        runbook::job(&site.rhio, "verify orders --deep").await;
    }
    processed
}

/// Kills a site, rhio first, so that some messages stay behind. Returns the processed payloads, and the last unreplicated one.
async fn kill(workload: Workload, site: &mut Cluster) -> (Vec<Bytes>, Bytes) {
    site.rhio.kill();
    let processed = workload.app.kill().await;
    let unreplicated = stop_after_backlog(workload.producer).await;
    (0..site.servers()).for_each(|index| site.server(index).kill());
    (processed, unreplicated)
}

async fn recover(site: &mut Cluster) {
    for index in 0..site.servers() {
        site.server(index).restart().await;
    }
    if site.servers() > 1 {
        site.until_replicated(&site.client().await, &["S", "RHIO"]).await;
    }
    site.start().await;
}

/// A number that `promote` reported for the application's consumer.
fn reported(job: &Value, field: &str) -> u64 {
    job["moves"][0]["consumers"][0][field].as_u64().unwrap_or_else(|| panic!("no {field} in {job}"))
}

async fn payloads(site: &Cluster) -> Vec<Bytes> {
    records(site, "S").await.into_iter().map(|record| record.payload).collect()
}

/// Names the first difference instead of printing thousands of payloads.
#[track_caller]
pub fn assert_same(processed: &[Bytes], stored: &[Bytes]) {
    for index in 0..processed.len().max(stored.len()) {
        assert_eq!(processed.get(index), stored.get(index), "processed and stored messages at index {index}");
    }
}
