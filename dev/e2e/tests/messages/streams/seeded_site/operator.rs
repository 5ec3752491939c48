//! Configures and moves a site as the production guide and the runbook say, and acts on refusals.

use std::time::{Duration, Instant};

use common::SOON;
use serde_json::{Value, json};
use testkit::{Cluster, eventually};

use super::client::Client;
use super::history::Servers;
use super::plan::{Class, Fate, Plan, Standby};

/// A refusal can take the whole timeout, so the operator starts with a short one, and doubles it while replication lags.
const FIRST_TIMEOUT: Duration = Duration::from_secs(5);
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
const TIMED_OUT: &str = "not promoted within";
const HELD: &str = ": removals are held";
const ONLY_AT_STANDBY: &str = "is not reported by the source";

/// The production guide's entries, without the overrides for a cluster.
pub fn configure(site: &mut Cluster, peer: &Cluster, plan: &Plan) {
    let refused = plan.items.iter().filter(|item| item.fate == Fate::Refused);
    let exclude: Vec<_> = refused.map(|item| item.stream()).collect();
    let name = peer.rhio.name();
    let mut published = json!({ "match": "*", "allow": [name], "consumers": ["*"] });
    let mut subscribed = json!({ "name": "all", "node": name, "match": "*", "consumers": ["*"] });
    if plan.standby == Standby::Mirrors {
        published["mirror"] = true.into();
        subscribed["mirror"] = true.into();
    } else {
        subscribed["strict_order"] = true.into();
    }
    if !exclude.is_empty() {
        published["exclude"] = json!(exclude);
        subscribed["exclude"] = json!(exclude);
    }
    let sections = json!({ "publish": { "streams": [published] }, "subscribe": { "streams": [subscribed] } });
    common::entries::configure(site, &[peer], &sections);
}

/// Returns the errors of a command that fails, one on each line. Only the JSON output lists all of them.
async fn run(site: &Cluster, arguments: &[&str]) -> Result<(), String> {
    let started = Instant::now();
    let output = site.rhio.cli(&[arguments, &["--json"][..]].concat()).await;
    let job: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let errors =
        job["errors"].as_array().into_iter().flatten().filter_map(Value::as_str).collect::<Vec<_>>().join("\n");
    println!("{}$ rhio {}  # {:.1?}\n{errors}", site.rhio.name(), arguments.join(" "), started.elapsed());
    assert_eq!(output.status.code(), Some(i32::from(!errors.is_empty())), "rhio {arguments:?}: {output:?}");
    if errors.is_empty() { Ok(()) } else { Err(errors) }
}

pub async fn planned_move(from: &Cluster, to: &Cluster, timeout: Duration) -> Result<(), String> {
    run(from, &["demote", "--all"]).await?;
    run(to, &["promote", "--all", "--timeout", &format!("{}s", timeout.as_secs())]).await
}

pub async fn await_ready(standby: &Cluster) {
    eventually!(3 * SOON, "a ready standby", run(standby, &["promote", "--all", "--dry-run"]).await);
}

/// Runs each command at the wrong site or time, cancels a move, and forces one while the primary runs.
pub async fn make_mistakes(active: &Cluster, standby: &Cluster) {
    await_ready(standby).await;
    assert!(run(standby, &["promote", "--all", "--timeout", "1s"]).await.is_err(), "both sites are active");
    for (site, command) in [(standby, "demote"), (active, "promote"), (active, "demote"), (active, "promote")] {
        assert_eq!(run(site, &[command, "--all"]).await, Ok(()), "{command} at {}", site.rhio.name());
    }
    await_ready(standby).await;
    assert_eq!(run(standby, &["promote", "--all", "--force"]).await, Ok(()));
    assert_eq!(run(standby, &["demote", "--all"]).await, Ok(()));
    await_ready(standby).await;
}

/// Repeats the move, each time without the unusual items that the refusal has named. Returns the broken promises.
/// No ordinary item is ever given up, so a lasting refusal of one fails the test.
pub async fn move_what_can_move(
    primary: &mut Cluster,
    standby: &mut Cluster,
    plan: &mut Plan,
    servers: &Servers,
) -> Vec<String> {
    let mut failures = Vec::new();
    let mut timeout = FIRST_TIMEOUT;
    while let Err(refusal) = planned_move(primary, standby, timeout).await {
        let active = active_consumers(plan, &servers.standby).await;
        if !active.is_empty() {
            failures.push(format!("a refused move has activated {active:?}"));
        }
        let held: Vec<_> = refusal.lines().filter_map(|line| Some(line.split_once(HELD)?.0)).collect();
        for name in &held {
            standby.rhio.cli_ok(&["confirm-deletes", name]).await;
        }
        if !held.is_empty() {
            continue;
        }
        delete_leftover_copies(plan, &refusal, &servers.standby).await;
        // A timeout says nothing about its item while ordinary ones time out too.
        let is_lagging = refusal.lines().any(|line| names_only_ordinary_items(plan, line));
        let may_pass = |line: &str| match plan.standby {
            Standby::Copies => is_lagging,
            Standby::Mirrors => !line.contains("unacknowledged"),
        };
        let causes: Vec<_> = refusal.lines().filter(|line| !(line.contains(TIMED_OUT) && may_pass(line))).collect();
        if give_up_named(plan, &causes.join("\n"), servers).await {
            reload(primary, standby, plan).await;
            reload(standby, primary, plan).await;
        } else {
            assert!(timeout < SOON, "the refusal names nothing unusual that is left:\n{refusal}\n{failures:#?}");
            timeout *= 2;
        }
    }
    if plan.standby == Standby::Copies {
        pause_again(plan, &servers.standby).await;
    }
    failures
}

fn names(text: &str, word: &str) -> bool {
    text.split(|character: char| !character.is_alphanumeric()).any(|found| found == word)
}

fn names_only_ordinary_items(plan: &Plan, line: &str) -> bool {
    let mut named = Vec::new();
    for item in &plan.items {
        let consumers = item.consumers.iter().filter(|consumer| names(line, &consumer.name));
        named.extend(consumers.flat_map(|consumer| [consumer.class, item.class]));
        named.extend(names(line, &item.id).then_some(item.class));
    }
    !named.is_empty() && named.iter().all(|class| *class == Class::Ordinary)
}

/// Marks the named unusual streams for `exclude`, and deletes the named unusual consumers. Returns whether there were any.
async fn give_up_named(plan: &mut Plan, refusal: &str, servers: &Servers) -> bool {
    let mut has_acted = false;
    for item in plan.items.iter_mut().filter(|item| item.fate != Fate::Refused) {
        let stream = item.stream().to_owned();
        if item.class != Class::Ordinary && names(refusal, &item.id) {
            item.fate = Fate::Refused;
            has_acted = true;
        }
        for consumer in &mut item.consumers {
            if consumer.class != Class::Ordinary && consumer.fate != Fate::Refused && names(refusal, &consumer.name) {
                for client in [&servers.primary, &servers.standby, &servers.reference] {
                    client.api(&format!("CONSUMER.DELETE.{stream}.{}", consumer.name), &Value::Null).await;
                }
                consumer.fate = Fate::Refused;
                has_acted = true;
            }
        }
    }
    has_acted
}

/// A round that started before a consumer was deleted at both sites creates its copy again. The refusal then says to
/// delete that.
async fn delete_leftover_copies(plan: &Plan, refusal: &str, standby: &Client) {
    for item in &plan.items {
        for consumer in item.consumers.iter().filter(|consumer| consumer.fate == Fate::Refused) {
            if refusal.lines().any(|line| line.contains(ONLY_AT_STANDBY) && names(line, &consumer.name)) {
                standby.api(&format!("CONSUMER.DELETE.{}.{}", item.stream(), consumer.name), &Value::Null).await;
            }
        }
    }
}

async fn reload(site: &mut Cluster, peer: &Cluster, plan: &Plan) {
    let mark = site.rhio.log_mark();
    let before = site.rhio.config.extra.clone();
    configure(site, peer, plan);
    if site.rhio.config.extra != before {
        site.rhio.reload();
        site.rhio.wait_for_event_after(mark, "config_reloaded", SOON).await;
    }
}

/// The runbook's step for a consumer that the operator had paused.
async fn pause_again(plan: &Plan, client: &Client) {
    for item in plan.items.iter().filter(|item| item.fate == Fate::Used) {
        for consumer in item.used_consumers().filter(|consumer| consumer.config.get("pause_until").is_some()) {
            let request = json!({ "pause_until": consumer.config["pause_until"] });
            client.api(&format!("CONSUMER.PAUSE.{}.{}", item.stream(), consumer.name), &request).await;
        }
    }
}

/// The consumers that exist at this site and are not paused.
pub async fn active_consumers(plan: &Plan, client: &Client) -> Vec<String> {
    let mut active = Vec::new();
    for item in &plan.items {
        for consumer in &item.consumers {
            if client.consumer_info(item.stream(), &consumer.name).await.is_some_and(|info| info["paused"] != true) {
                active.push(consumer.name.clone());
            }
        }
    }
    active
}
